//! The `Access` gRPC service, which stores personal public keys, signed grants and encrypted read
//! keys. `apply` validates every write, and agents and users verify everything that they read.

use std::sync::Arc;

use bytes::Bytes;
use coordinator_core::{
    AccessSubject, AppendAccessEntry, Cluster, Command, KeyEnvelope, KeyPackage, Outcome,
    PublishReadKeys, RegisterPersonalKey, ShareReadKeys, State,
};
use proto::identity::Role;
use proto::v1::access_server::Access;
use proto::{ApiError, v1};
use proto_types::access::{PersonalPublicKey, SignedEntry};
use proto_types::{AccessHash, Code, Epoch, KeyFingerprint, LogTime};
use tonic::Request;

use super::request::adapter::grpc_service;
use super::request::cluster_limit;
use super::request::convert::{self, bytes_of, invalid};
use super::request::pagination::{PageSortKey, Paginator};
use super::request::selection::{self, ClusterFilter};
use super::{ServiceContext, unexpected, unknown_cluster_error};
use crate::auth::{access_review, grant_findings};

/// A response ends with the entry that takes the size of its entries over this limit.
const ENTRIES_BYTES_MAX: usize = 1 << 20;

pub(crate) struct AccessService(pub(crate) ServiceContext);

grpc_service!(Access for AccessService {
    fn register_personal_key(v1::RegisterPersonalKeyRequest)
        -> v1::RegisterPersonalKeyResponse as "RegisterPersonalKey", Filtered;
    fn get_access_log(v1::GetAccessLogRequest)
        -> v1::GetAccessLogResponse as "GetAccessLog", Filtered;
    fn get_cluster_set(v1::GetClusterSetRequest) -> v1::GetClusterSetResponse as "GetClusterSet";
    fn append_access_entry(v1::AppendAccessEntryRequest)
        -> v1::AppendAccessEntryResponse as "AppendAccessEntry";
    fn publish_read_keys(v1::PublishReadKeysRequest)
        -> v1::PublishReadKeysResponse as "PublishReadKeys";
    fn share_read_keys(v1::ShareReadKeysRequest)
        -> v1::ShareReadKeysResponse as "ShareReadKeys", Filtered;
    fn list_access(v1::ListAccessRequest) -> v1::ListAccessResponse as "ListAccess", Filtered;
});

/// Returns the hash of the access log's last entry, which is empty if there is no log.
pub(super) fn head_hash(state: &State) -> Bytes {
    state.access_log().head.map(|head| bytes_of(head.hash.as_bytes())).unwrap_or_default()
}

fn parse_package(message: &v1::KeyPackage) -> Result<KeyPackage, ApiError> {
    let envelopes = message.envelopes.iter().map(|envelope| {
        let reader = KeyFingerprint::from_slice(&envelope.reader).ok()?;
        Some(KeyEnvelope { reader, ciphertext: envelope.ciphertext[..].try_into().ok()? })
    });
    let envelopes = envelopes.collect::<Option<_>>().ok_or_else(|| {
        invalid("package.envelopes: expected a reader of 32 bytes and a ciphertext of 80 bytes")
    })?;
    Ok(KeyPackage { keys: message.keys[..].into(), envelopes })
}

fn package_message(package: &KeyPackage) -> v1::KeyPackage {
    let envelopes = package.envelopes.iter().map(|envelope| v1::KeyEnvelope {
        reader: bytes_of(envelope.reader.as_bytes()),
        ciphertext: bytes_of(&envelope.ciphertext),
    });
    v1::KeyPackage { keys: bytes_of(&package.keys), envelopes: envelopes.collect() }
}

/// Returns the registered keys. A limited user gets their own, and those of the users whom the
/// access log names anyway.
fn user_keys(state: &State, now: LogTime) -> Vec<v1::UserKey> {
    let (log, caller) = (state.access_log(), cluster_limit::current_user());
    let is_unlimited = cluster_limit::current(state).is_none();
    let visible = state.personal_keys().filter(|(user, _)| {
        is_unlimited
            || caller.as_ref() == Some(user)
            || log.grants.contains_key(*user)
            || log.signers.contains_key(*user)
    });
    visible
        .map(|(user, key)| v1::UserKey {
            user: user.clone(),
            public_key: key.to_vec().into(),
            cluster_limit: if is_unlimited {
                cluster_limit::text(state, user)
            } else {
                String::new()
            },
            inactive: grant_findings::is_inactive(state, user, now),
        })
        .collect()
}

impl AccessService {
    /// Returns a state that a quorum has confirmed.
    async fn state(&self) -> Result<Arc<State>, ApiError> {
        Ok(self.0.view(false).await?.state)
    }

    async fn write(&self, id: Option<v1::WriteId>, command: Command) -> Result<(), ApiError> {
        match self.0.write(id.as_ref(), command).await? {
            Outcome::AccessRecorded { .. } => Ok(()),
            outcome => Err(unexpected(&outcome)),
        }
    }

    async fn register_personal_key(
        &self,
        request: Request<v1::RegisterPersonalKeyRequest>,
    ) -> Result<v1::RegisterPersonalKeyResponse, ApiError> {
        self.0.caller(&request)?.require_user("register a personal key", Role::Viewer)?;
        let message = request.into_inner();
        let key = PersonalPublicKey::from_slice(&message.public_key)
            .map_err(|_| invalid("public_key: expected 64 bytes"))?;
        self.write(message.write_id, Command::RegisterPersonalKey(RegisterPersonalKey { key }))
            .await?;
        let user = cluster_limit::current_user().unwrap_or_default();
        Ok(v1::RegisterPersonalKeyResponse { user })
    }

    async fn get_access_log(
        &self,
        request: Request<v1::GetAccessLogRequest>,
    ) -> Result<v1::GetAccessLogResponse, ApiError> {
        let (caller, message) = (self.0.caller(&request)?, request.get_ref());
        if caller.restricted_to().is_none() {
            caller.require_user("read the access log", Role::Viewer)?;
        }
        let state = self.state().await?;
        let cluster = match (caller.restricted_to(), &*message.cluster) {
            (Some(own), _) => {
                Some(state.cluster(&own).ok_or_else(|| unknown_cluster_error(&state))?)
            }
            (None, "") => None,
            (None, named) => Some(selection::cluster(&state, named)?),
        };
        let after = AccessHash::from_slice(&message.after_hash).unwrap_or(AccessHash::ZERO);
        let mut response =
            v1::GetAccessLogResponse { head_hash: head_hash(&state), ..Default::default() };
        let mut bytes = 0;
        for entry in state.access_entries_after(message.after_index, after) {
            if bytes > ENTRIES_BYTES_MAX {
                return Ok(response);
            }
            bytes += entry.len();
            response.entries.push(Bytes::from_owner(entry.clone()));
        }
        if let Some(Cluster { id, .. }) = cluster {
            response.proofs = state.membership_proofs(*id).map(|it| it.to_vec().into()).collect();
            if let Some(user) = cluster_limit::current_user() {
                response.packages =
                    state.key_packages(id, &user).iter().map(package_message).collect();
            }
        }
        Ok(response)
    }

    async fn get_cluster_set(
        &self,
        request: Request<v1::GetClusterSetRequest>,
    ) -> Result<v1::GetClusterSetResponse, ApiError> {
        self.0.caller(&request)?.require_user("list the clusters of a grant", Role::Viewer)?;
        let state = self.state().await?;
        let root = AccessHash::from_slice(&request.get_ref().root)
            .map_err(|_| invalid("root: expected 32 bytes"))?;
        let set = state.cluster_set(&root).ok_or_else(|| {
            let what = "no current grant has this set of clusters; read the access log again";
            ApiError::new(Code::NothingMatches, what)
        })?;
        Ok(v1::GetClusterSetResponse { set: set.to_vec().into() })
    }

    async fn append_access_entry(
        &self,
        request: Request<v1::AppendAccessEntryRequest>,
    ) -> Result<v1::AppendAccessEntryResponse, ApiError> {
        self.0.caller(&request)?.require_user("change the grants or signers", Role::Admin)?;
        let v1::AppendAccessEntryRequest { write_id, entry, set } = request.into_inner();
        let state = self.0.view(false).await?.state;
        let sender = cluster_limit::current_user().unwrap_or_default();
        // `apply` refuses an entry that cannot be decoded.
        let signed = SignedEntry::decode(&entry).ok();
        let decoded = signed.as_ref().map(SignedEntry::entry);
        let is_review_due = access_review::reason(&state).is_some();
        if is_review_due
            && decoded.is_some_and(|it| access_review::adds_access(&state, it, &set, &sender))
        {
            return Err(access_review::refusal("add access"));
        }
        let command = AppendAccessEntry { entry: entry.into(), set: set.into() };
        self.write(write_id, Command::AppendAccessEntry(command)).await?;
        self.0.bundle_manager.write_access_record(AccessSubject::Log).await;
        // A reset leaves no grant or signer to review.
        if is_review_due && decoded.is_some_and(|it| it.index == 1) {
            self.0.write(None, access_review::finding().clear()).await?;
        }
        Ok(v1::AppendAccessEntryResponse {})
    }

    async fn publish_read_keys(
        &self,
        request: Request<v1::PublishReadKeysRequest>,
    ) -> Result<v1::PublishReadKeysResponse, ApiError> {
        let cluster = self.0.caller(&request)?.agent()?;
        let message = request.into_inner();
        let command = PublishReadKeys {
            cluster,
            epoch: Epoch::new(message.epoch),
            lineage: message.lineage,
            package: message.package.as_ref().map(parse_package).transpose()?,
            acknowledgement: message.acknowledgement.into(),
        };
        self.write(message.write_id, Command::PublishReadKeys(command)).await?;
        // The agent's next backup needs these keys, and is in the catalog as soon as it is committed.
        if message.package.is_some() {
            self.0.bundle_manager.write_access_record(AccessSubject::Keys(cluster)).await;
        }
        Ok(v1::PublishReadKeysResponse {})
    }

    async fn share_read_keys(
        &self,
        request: Request<v1::ShareReadKeysRequest>,
    ) -> Result<v1::ShareReadKeysResponse, ApiError> {
        self.0.caller(&request)?.require_user("share a cluster's read keys", Role::Viewer)?;
        let message = request.into_inner();
        let cluster = selection::cluster(&*self.state().await?, &message.cluster)?.id;
        if access_review::reason(&self.0.raft.local().state).is_some() {
            return Err(access_review::refusal("pass on keys"));
        }
        let KeyPackage { keys, envelopes } = parse_package(&message.package.unwrap_or_default())?;
        let [envelope] = envelopes[..] else {
            return Err(invalid("package.envelopes: expected exactly one"));
        };
        let command = ShareReadKeys { cluster, keys, envelope };
        self.write(message.write_id, Command::ShareReadKeys(command)).await?;
        self.0.bundle_manager.write_access_record(AccessSubject::Keys(cluster)).await;
        Ok(v1::ShareReadKeysResponse {})
    }

    async fn list_access(
        &self,
        request: Request<v1::ListAccessRequest>,
    ) -> Result<v1::ListAccessResponse, ApiError> {
        self.0.caller(&request)?.require_user("list personal keys and readers", Role::Viewer)?;
        let (message, state) = (request.get_ref(), &*self.state().await?);
        let filter = ClusterFilter::of(state, &message.cluster, &[])?;
        let rows = filter.clusters(state).take_while(|_| !message.users_only);
        let rows = rows.map(|row| (PageSortKey::default().id(row.id.as_bytes()), row));
        let paginator = Paginator::new(message.page_size, &message.page_token, &message.cluster)?;
        let page = paginator.paginate(rows, |row| v1::ClusterAccess {
            cluster: Some(convert::cluster(state, row)),
            acknowledgement: bytes_of(state.access_acknowledgement(&row.id)),
            holders: state.key_holders(&row.id).iter().map(|it| bytes_of(it.as_bytes())).collect(),
            online: !self.0.agent_status(state, row).1,
            supported: !row.has_outdated_agent(),
            rejects_log: access_review::is_log_rejected(state, row.id),
        });
        // A cluster limit hides the finding, and its message may name another cluster.
        let is_due = access_review::reason(&self.0.raft.local().state).is_some();
        let now = self.0.raft.log_time_now().await;
        let hidden = is_due.then_some("the coordinators may have lost revocations");
        Ok(v1::ListAccessResponse {
            users: if message.page_token.is_empty() { user_keys(state, now) } else { Vec::new() },
            clusters: page.rows,
            next_page_token: page.next_token,
            review_reason: access_review::reason(state).or(hidden).unwrap_or_default().to_owned(),
        })
    }
}
