//! Lists, limits, revokes and unblocks users.

use std::collections::{BTreeMap, BTreeSet};

use backup::text::escape::plain;
use proto::v1;
use proto::v1::enrolment_client::EnrolmentClient;
use proto_types::{Code, count};
use serde::Serialize;

use crate::datetime::format_millis;
use crate::selector::Selector;
use crate::{Client, Error, Result};

/// The audit log's action for a new enrollment token.
const CREATE_TOKEN: &str = "create-enrol-token";
const ENROLL: &str = "enrol";
const CREATE_JOIN_TOKEN: &str = "create-join-token";
/// Maximum number of a user's token creations that are read from the audit log.
const AUDITED_TOKENS_MAX: u64 = 100_000;

/// A user whose certificates were revoked.
#[derive(Debug, Serialize)]
pub struct UserRevokedView {
    pub operator: String,
    pub revoked: bool,
    pub was_known: bool,
    /// The tokens that the user created, and that no longer work.
    pub ended_tokens: Vec<EndedToken>,
    /// The valid tokens whose creator is not known, by ID.
    pub unknown_tokens: Vec<String>,
    /// The users who enrolled with the user's tokens, and keep their access.
    pub enrolled_users: Vec<EnrolledUser>,
    /// The coordinators for which the user created a join token. They have the CA key.
    pub joined_coordinators: Vec<String>,
    /// The clusters that enrolled with the user's tokens, or await approval.
    pub enrolled_clusters: Vec<String>,
}

/// A user who enrolled with a revoked user's token.
#[derive(Debug, Serialize)]
pub struct EnrolledUser {
    pub name: String,
    pub role: String,
    pub has_grant: bool,
    pub is_signer: bool,
}

/// A token that ended with its creator's access.
#[derive(Debug, Serialize)]
pub struct EndedToken {
    pub id: String,
    /// The user or the clusters that it would have enrolled.
    pub purpose: String,
}

impl EndedToken {
    fn of(token: &v1::OpenToken) -> Self {
        let purpose = match (token.operator.as_str(), token.cluster.as_str()) {
            ("", "") => count(u64::from(token.left), "new cluster"),
            ("", cluster) => format!("cluster {cluster}"),
            (user, _) => format!("{} {user}", token.role),
        };
        Self { id: hex::encode(&token.token_hash), purpose }
    }
}

/// A user whose cluster limit was set or removed.
#[derive(Debug, Serialize)]
pub struct UserLimitView {
    pub operator: String,
    /// The label selector, or `None` if the user is unlimited.
    pub cluster_limit: Option<String>,
}

/// An SSO user who may log in again and register a new personal key.
#[derive(Debug, Serialize)]
pub struct SsoUserResetView {
    pub operator: String,
    pub reset: bool,
}

/// An enrolled or invited user.
#[derive(Debug, Serialize)]
pub struct UserView {
    pub name: String,
    pub role: String,
    pub state: &'static str,
    pub since: Option<String>,
    pub ends: Option<String>,
    /// The label selector of a limited user.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub cluster_limit: String,
    /// An SSO user's email address or name at the provider.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub sso_identity: String,
    /// The creator of an invited user's token, if known.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub invited_by: String,
}

impl UserView {
    fn of_party(party: &v1::PartyCertificate) -> Self {
        let some = |millis: u64| (millis > 0).then(|| format_millis(millis));
        Self {
            name: party.name.clone(),
            role: party.role.clone(),
            state: if party.revoked { "revoked" } else { "enrolled" },
            since: some(party.since_ms),
            ends: some(party.ends_ms),
            cluster_limit: party.cluster_limit.clone(),
            sso_identity: party.sso_identity.clone(),
            invited_by: String::new(),
        }
    }

    fn of_token(token: &v1::OpenToken) -> Self {
        Self {
            name: token.operator.clone(),
            role: token.role.clone(),
            state: "invited",
            since: None,
            ends: Some(format_millis(token.expires_ms)),
            cluster_limit: token.cluster_limit.clone(),
            sso_identity: String::new(),
            invited_by: token.creator.clone(),
        }
    }
}

/// Returns whether a user of this name appears in the audit log. This identifies users whose certificate
/// was never recorded, such as the first admin of a fleet that the first 0.1 build initialized.
async fn is_in_audit_log(client: &Client, name: &str) -> Result<bool> {
    let request = v1::ListActsRequest { actor: format!("operator {name}"), ..Default::default() };
    Ok(!client.audit_pages(request, 1).await?.is_empty())
}

/// Rejects a name that is neither enrolled nor invited, because a typo would leave the intended
/// user with access.
fn require_known(listed: &v1::ListEnrolmentsResponse, name: &str) -> Result<()> {
    let enrolled = listed.parties.iter().filter(|party| party.kind == "operator");
    let enrolled = enrolled.map(|party| party.name.as_str());
    let invited = listed.tokens.iter().map(|token| token.operator.as_str());
    let known: Vec<&str> = enrolled.chain(invited).filter(|name| !name.is_empty()).collect();
    if known.contains(&name) {
        return Ok(());
    }
    let by_identity = listed.parties.iter().find(|it| !name.is_empty() && it.sso_identity == name);
    let suggestion = by_identity
        .map(|party| party.name.as_str())
        .or_else(|| backup::closest_match(name, known))
        .map(|suggestion| format!("did you mean {}? ", plain(suggestion)));
    let message = format!("user {name:?} not found; nothing was revoked");
    Err(Error::new(Code::NothingMatches, message).with_remedy(format!(
        "{}`strongroom user list` shows the known users; to revoke a certificate that is neither listed nor \
         in the audit log, pass --unlisted",
        suggestion.unwrap_or_default()
    )))
}

impl Client {
    /// Revokes the certificates of a cluster's agents or of a user.
    pub(crate) async fn revoke(&self, cluster: &str, named: &str) -> Result<v1::RevokeResponse> {
        let request = v1::RevokeRequest {
            write_id: Some(self.next_write_id()),
            cluster: cluster.to_owned(),
            operator: named.to_owned(),
            ..Default::default()
        };
        let answer =
            rpc!(self, "revoking the certificates", EnrolmentClient::revoke, request).await?;
        self.warn_if_unrecorded().await;
        Ok(answer)
    }

    /// Returns the name of the SSO user with this email address. Any other name is returned as it is.
    #[proto::boxed]
    pub async fn resolve_user(&self, name: &str) -> Result<String> {
        if !name.contains('@') {
            return Ok(name.to_owned());
        }
        let parties = self.enrollments(false).await?.parties.into_iter();
        let named = parties.filter(|party| party.sso_identity.eq_ignore_ascii_case(name.trim()));
        let (code, problem) = match &named.map(|party| party.name).collect::<Vec<_>>()[..] {
            [only] => return Ok(only.clone()),
            [] => (Code::NothingMatches, "no SSO user has logged in as".to_owned()),
            all => (Code::InvalidArgument, format!("{} all have the address", all.join(", "))),
        };
        Err(Error::new(code, plain(&format!("{problem} {name}; nothing was changed")))
            .with_remedy("pass the name from `strongroom user list`"))
    }

    /// Returns the ID and the purpose of each token that an actor has created, from the audit log.
    async fn audited_tokens(
        &self,
        action: &str,
        actor: String,
    ) -> Result<BTreeMap<String, String>> {
        let request = v1::ListActsRequest { actor, act: action.to_owned(), ..Default::default() };
        let events = self.audit_pages(request, AUDITED_TOKENS_MAX).await?;
        let accepted = events.iter().filter(|event| event.code.is_none());
        let tokens =
            accepted.filter_map(|it| it.subject.text.strip_prefix("token ")?.split_once(" for "));
        Ok(tokens.map(|(id, purpose)| (id.to_owned(), purpose.to_owned())).collect())
    }

    /// Revokes all certificates of a user, and the tokens that the user created. An unknown name is an
    /// error unless `unlisted` is set. The user's grant stays.
    #[proto::boxed]
    pub async fn revoke_login(&self, name: &str, unlisted: bool) -> Result<UserRevokedView> {
        let before = self.enrollments(false).await?;
        if !unlisted
            && let Err(unknown) = require_known(&before, name)
            && !is_in_audit_log(self, name).await?
        {
            return Err(unknown);
        }
        let revoked = self.revoke("", name).await?;
        let view = self.end_tokens_of(name, before.tokens, revoked).await;
        view.map_err(|error| {
            error
                .during("the login is revoked, but the user's tokens may still work")
                .with_remedy("run the command again")
        })
    }

    /// Revokes the tokens of a user that predate feature level 10, which records their creator.
    async fn end_tokens_of(
        &self,
        name: &str,
        mut tokens: Vec<v1::OpenToken>,
        v1::RevokeResponse { was_known, join_tokens, .. }: v1::RevokeResponse,
    ) -> Result<UserRevokedView> {
        let id = |hash: &[u8]| hex::encode(hash);
        let created = self.audited_tokens(CREATE_TOKEN, format!("operator {name}")).await?;
        let mut created: BTreeSet<String> = created.into_keys().collect();
        created.extend(tokens.iter().filter(|it| it.creator == name).map(|it| id(&it.token_hash)));
        let is_theirs = |hash: &[u8]| created.contains(&id(hash));
        let mut unknown = Vec::new();
        for token in self.enrollments(false).await?.tokens {
            match token.token_hash[..].try_into() {
                Ok(hash) if is_theirs(&token.token_hash) => {
                    self.revoke_token(hash).await?;
                    tokens.retain(|it| it.token_hash != token.token_hash);
                    tokens.push(token);
                }
                _ if token.creator.is_empty() => unknown.push(id(&token.token_hash)),
                _ => {}
            }
        }
        if !unknown.is_empty() {
            let audited = self.audited_tokens(CREATE_TOKEN, String::new()).await?;
            unknown.retain(|id| !audited.contains_key(id));
        }
        let after = self.enrollments(false).await?;
        let parties = |kind| after.parties.iter().filter(move |it| it.kind == kind && !it.revoked);
        let audited = self.audited_enrollments().await?;
        let used_their_token = |it: &&v1::PartyCertificate| match it.token_hash.is_empty() {
            true => audited.iter().any(|((kind, name), token)| {
                *kind == it.kind && *name == it.name && created.contains(token)
            }),
            false => is_theirs(&it.token_hash),
        };
        let enrolled = |kind| parties(kind).filter(used_their_token);
        // A log that cannot be verified must not keep the rest from being reported.
        let log =
            self.access_log_if_any().await.ok().flatten().map(|log| log.state).unwrap_or_default();
        let user = |it: &v1::PartyCertificate| EnrolledUser {
            name: it.name.clone(),
            role: it.role.clone(),
            has_grant: log.grants.contains_key(&it.name),
            is_signer: log.signers.contains_key(&it.name),
        };
        let invited = self.audited_tokens(CREATE_JOIN_TOKEN, format!("operator {name}")).await?;
        let joined =
            parties("coordinator").filter(|it| invited.values().any(|name| *name == it.name));
        let join_tokens = join_tokens.iter().map(|token| EndedToken {
            id: id(&token.token_hash),
            purpose: format!("coordinator {}", token.cluster),
        });
        let waiting = after.waiting.iter().filter(|it| !it.rejected && is_theirs(&it.token_hash));
        let ended = tokens.iter().filter(|it| is_theirs(&it.token_hash) || it.operator == name);
        Ok(UserRevokedView {
            operator: name.to_owned(),
            revoked: true,
            was_known,
            ended_tokens: ended.map(EndedToken::of).chain(join_tokens).collect(),
            unknown_tokens: unknown,
            enrolled_users: enrolled("operator").map(user).collect(),
            joined_coordinators: joined.map(|it| it.name.clone()).collect(),
            enrolled_clusters: enrolled("agent")
                .map(|it| it.name.clone())
                .chain(waiting.map(|it| it.name.clone()))
                .collect(),
        })
    }

    /// Describes the unused token and the role that a new token for this user would replace.
    pub(crate) async fn replaced_access(&self, name: &str, role: &str) -> Vec<String> {
        let listed = self.enrollments(false).await.unwrap_or_default();
        let tokens = listed.tokens.iter().filter(|it| it.operator == name).map(|it| {
            format!("{name}'s earlier token, for the role {}, no longer works", plain(&it.role))
        });
        let users = listed.parties.iter().filter(|it| it.kind == "operator" && it.name == name);
        let changed = users.filter(|it| !it.revoked && !it.role.is_empty() && it.role != role);
        let changes = changed.map(|it| {
            format!(
                "{name}'s role changes from {} to {role} when the token is used",
                plain(&it.role)
            )
        });
        tokens.chain(changes).collect()
    }

    /// Returns the ID of the token with which each user or cluster last enrolled, by its kind and name.
    /// The coordinators' state loses that in a recovery, so this reads the audit log.
    async fn audited_enrollments(&self) -> Result<BTreeMap<(&'static str, String), String>> {
        let purposes = self.audited_tokens(CREATE_TOKEN, String::new()).await?;
        let request = v1::ListActsRequest { act: ENROLL.to_owned(), ..Default::default() };
        let events = self.audit_pages(request, AUDITED_TOKENS_MAX).await?;
        let oldest_first = events.into_iter().rev().filter(|event| event.code.is_none());
        let enrollments = oldest_first.filter_map(|event| {
            let token = event.subject.text.strip_prefix("token ")?.to_owned();
            let party = match event.subject.cluster_id {
                Some(_) => ("agent", event.subject.cluster?),
                None => ("operator", purposes.get(&token)?.split_once(' ')?.1.to_owned()),
            };
            Some((party, token))
        });
        Ok(enrollments.collect())
    }

    /// Like [`Self::revoke_login`], but warns if the user still has a grant or is a signer.
    #[proto::boxed]
    pub async fn revoke_user(&self, name: &str, unlisted: bool) -> Result<UserRevokedView> {
        let view = self.revoke_login(name, unlisted).await?;
        // The certificates are already revoked, so a failure to read the grants is not an error.
        let problem = match self.has_access(name).await {
            Ok(false) => None,
            Ok(true) => Some(format!("{name} still has a grant or is a signer")),
            Err(error) => {
                Some(format!("cannot check whether {name} has a grant ({})", error.cli_message()))
            }
        };
        if let Some(problem) = problem {
            self.observer().warn(&format!(
                "{problem}. With read access to the bucket, their personal key can still decrypt \
                 past and new backups, and those reads are not audited; to end that, run \
                 `strongroom access revoke {name}`"
            ));
        }
        Ok(view)
    }

    /// Lets a revoked SSO user log in again, and deletes the user's registered personal key, so that
    /// a new one can be registered. Grants are not changed.
    #[proto::boxed]
    pub async fn reset_sso_user(&self, name: &str) -> Result<SsoUserResetView> {
        if !proto_types::is_sso_user_name(name) {
            return Err(Error::usage(format!("{} is not an SSO user", plain(name))));
        }
        // The request has the form of one for a token, whose secret is discarded.
        let mut token_hash = vec![0; 32];
        self.env().random.fill(&mut token_hash);
        let request = v1::CreateEnrolTokenRequest {
            write_id: Some(self.next_write_id()),
            token_hash: token_hash.into(),
            operator: name.to_owned(),
            role: "viewer".to_owned(),
            again: true,
            count: 1,
            ttl_ms: 60_000,
            ..Default::default()
        };
        let answer = rpc!(self, "resetting the user", EnrolmentClient::create_enrol_token, request);
        let answer = answer.await;
        // The coordinators refuse an unknown name as one that is reserved for SSO.
        if answer.as_ref().is_err_and(|error| error.code() == Code::InvalidArgument)
            && !self.enrollments(false).await?.parties.iter().any(|party| party.name == name)
        {
            let message = format!("user {name:?} not found; nothing was changed");
            return Err(Error::new(Code::NothingMatches, message)
                .with_remedy("run `strongroom user list` to list the users"));
        }
        answer?;
        self.warn_if_unrecorded().await;
        Ok(SsoUserResetView { operator: name.to_owned(), reset: true })
    }

    /// Limits a user to the clusters that `limit` matches, or removes the limit if it is `None`. An
    /// unknown name is an error unless `unlisted` is set.
    #[proto::boxed]
    pub async fn limit_user(
        &self,
        name: &str,
        limit: Option<&Selector>,
        unlisted: bool,
    ) -> Result<UserLimitView> {
        let request = v1::SetClusterLimitRequest {
            write_id: Some(self.next_write_id()),
            user: name.to_owned(),
            selector: limit.map(|limit| limit.terms().to_vec()).unwrap_or_default(),
            remove: limit.is_none(),
            unlisted,
        };
        rpc!(self, "setting the cluster limit", EnrolmentClient::set_cluster_limit, request)
            .await?;
        self.warn_if_unrecorded().await;
        // The limit is already set, so a failure to list the clusters is not an error.
        if let Some(limit) = limit
            && let Err(error) = self.select_clusters(limit, false).await
            && error.code() == Code::NothingMatches
        {
            self.observer().warn(&format!("no cluster matches {limit} yet, so {name} sees none"));
        }
        Ok(UserLimitView {
            operator: name.to_owned(),
            cluster_limit: limit.map(Selector::to_string),
        })
    }

    /// Lists the users, including those who have not enrolled yet.
    #[proto::boxed]
    pub async fn list_users(&self, stale: bool) -> Result<Vec<UserView>> {
        let listed = self.enrollments(stale).await?;
        let parties = listed.parties.iter().filter(|party| party.kind == "operator");
        let invited = listed.tokens.iter().filter(|token| !token.operator.is_empty());
        Ok(parties.map(UserView::of_party).chain(invited.map(UserView::of_token)).collect())
    }
}
