//! Lists who can decrypt which clusters, and which agents are behind.

use std::collections::BTreeMap;

use backup::text::escape::plain;
use proto::v1;
use proto_types::KeyFingerprint;
use proto_types::access::ClusterSet;
use serde::Serialize;

use super::UserKeyView;
use super::agents::{AgentState, ClusterStatus, PendingCluster};
use super::review::AccessReviewView;
use super::signers::SignersView;
use super::users::UserView;
use crate::keyring::access_log::Tolerance;
use crate::selector::Selector;
use crate::{Client, Error, Result};

/// One user's grant.
#[derive(Debug, Serialize)]
pub struct GrantView {
    pub user: String,
    pub fingerprint: KeyFingerprint,
    /// False if the user was revoked or has registered another key. The grant is still in effect.
    pub is_current_key: bool,
    /// Whether the user has registered another key, to which a signer can move the grant.
    pub has_new_key: bool,
    /// The selectors that chose the clusters. An empty one matches all clusters.
    pub selectors: Vec<String>,
    /// The signed clusters.
    pub clusters: Vec<String>,
    /// The signed clusters whose keys the user has not received.
    pub without_keys: Vec<String>,
    /// The clusters that match a selector or have a new signing key, and are not signed yet.
    pub unsigned: Vec<String>,
    /// The signed clusters that are outside the user's cluster limit.
    pub outside_limit: Vec<String>,
    /// Whether an SSO user has not signed in for 90 days.
    pub is_inactive: bool,
}

impl GrantView {
    /// Returns whether the user's login allows the grant, so that it may grow.
    pub fn matches_user(&self) -> bool {
        self.is_current_key && !self.is_inactive && self.outside_limit.is_empty()
    }
}

/// The verified contents of the access log.
#[derive(Debug, Serialize)]
pub struct AccessListView {
    pub signers: Vec<UserKeyView>,
    /// The signers who were revoked, or are no longer admins of all clusters.
    pub former_admins: Vec<String>,
    pub grants: Vec<GrantView>,
    /// The clusters whose agents have not acknowledged the latest change.
    pub pending: Vec<PendingCluster>,
    /// Set while an admin must review access.
    pub review: Option<AccessReviewView>,
}

pub(super) fn matches_any(selectors: &[String], labels: &BTreeMap<String, String>) -> bool {
    parse(selectors).iter().any(|selector| selector.matches(|key| labels.get(key)))
}

fn parse(selectors: &[String]) -> Vec<Selector> {
    let parse = |text: &String| match text.is_empty() {
        true => Some(Selector::default()),
        false => Selector::parse("selector", std::slice::from_ref(text)).ok(),
    };
    selectors.iter().filter_map(parse).collect()
}

/// Returns a test for whether a cluster's labels are within a user's cluster limit.
pub(super) fn limit_of(user: Option<&v1::UserKey>) -> impl Fn(&ClusterStatus) -> bool + use<> {
    let limit = parse(user.map(|it| it.cluster_limit.clone()).as_slice());
    move |cluster| limit.iter().all(|limit| limit.matches(|key| cluster.labels.get(key)))
}

/// Returns the names of the clusters in `set` that are outside a user's cluster limit.
pub(super) fn outside_limit(
    set: &ClusterSet,
    user: Option<&v1::UserKey>,
    clusters: &[ClusterStatus],
) -> Vec<String> {
    let is_allowed = limit_of(user);
    let outside =
        clusters.iter().filter(|it| !set.leaves_of(it.leaf.id).is_empty() && !is_allowed(it));
    outside.map(|cluster| cluster.leaf.name.clone()).collect()
}

/// Returns the clusters that a user's grant should have a leaf for, but does not.
pub(super) fn unsigned<'a>(
    set: &ClusterSet,
    (user, selectors): (Option<&v1::UserKey>, &[String]),
    clusters: &'a [ClusterStatus],
) -> Vec<&'a ClusterStatus> {
    let selectors = parse(selectors);
    let is_unsigned = |cluster: &&ClusterStatus| match set.leaves_of(cluster.leaf.id) {
        [] => selectors.iter().any(|selector| selector.matches(|key| cluster.labels.get(key))),
        signed => !signed.contains(&cluster.leaf),
    };
    let is_allowed = limit_of(user);
    clusters.iter().filter(is_unsigned).filter(|cluster| is_allowed(cluster)).collect()
}

impl Client {
    /// Lists the grants for one cluster, or for those that match `selector`.
    #[proto::boxed]
    pub async fn list_access(
        &self,
        cluster: Option<&str>,
        selector: &Selector,
    ) -> Result<AccessListView> {
        let (view, rollback) = self.inspect_access(cluster, selector).await?;
        rollback.map_or(Ok(view), Err)
    }

    /// Like [`Self::list_access`], but also lists a log that lacks entries which this machine has
    /// verified, and returns that error with the list.
    #[proto::boxed]
    pub async fn inspect_access(
        &self,
        cluster: Option<&str>,
        selector: &Selector,
    ) -> Result<(AccessListView, Option<Error>)> {
        self.inspect_access_with(cluster, selector, Tolerance::LostEntries).await
    }

    /// Lists the access of a recovered fleet, and returns whether its log must be replaced. It is `None`
    /// for a fleet that has neither a log nor a review.
    #[proto::boxed]
    pub async fn inspect_recovered_access(&self) -> Result<Option<(AccessListView, bool)>> {
        let has_log = backup::keys::access::FetchedLog::fetch(self, None, "").await?.head.is_some();
        if !has_log && self.require_reviewed().await.is_ok() {
            return Ok(None);
        }
        let all = Selector::default();
        let quiet = self.with_session(self.session().with_observer(std::sync::Arc::new(())));
        // After a repeated rotation, only the retired key has signed the log.
        if has_log && !quiet.access_log("", Tolerance::Rollback).await?.is_endorsed(self.fleet()) {
            return Ok(Some((
                quiet.inspect_access_with(None, &all, Tolerance::Rollback).await?.0,
                true,
            )));
        }
        let (view, rollback) = self.inspect_access(None, &all).await?;
        let is_rejected = view.pending.iter().any(|it| it.state == AgentState::Diverged);
        Ok(Some((view, is_rejected || rollback.is_some())))
    }

    async fn inspect_access_with(
        &self,
        cluster: Option<&str>,
        selector: &Selector,
        tolerance: Tolerance,
    ) -> Result<(AccessListView, Option<Error>)> {
        let (users, mut clusters) = self.cluster_statuses(cluster.unwrap_or_default()).await?;
        clusters.retain(|cluster| selector.matches(|key| cluster.labels.get(key)));
        if clusters.is_empty() {
            selector.select(Vec::new())?;
        }
        let log = self.access_log("", tolerance).await?;
        let (sets, pins) = (self.granted_sets(&log, &clusters).await?, self.heads()?);
        let is_filtered = cluster.is_some() || !selector.is_empty();
        let mut grants = Vec::new();
        for (user, grant) in &log.state.grants {
            let (Some(set), fingerprint) = (sets.get(&grant.clusters), grant.key.fingerprint())
            else {
                continue;
            };
            let name = |cluster: &ClusterStatus| cluster.leaf.name.clone();
            let signed = clusters.iter().filter(|it| !set.leaves_of(it.leaf.id).is_empty());
            let registered = users.iter().find(|it| it.user == *user);
            let is_same_key = registered.map(|it| it.public_key == grant.key.to_vec());
            let view = GrantView {
                user: user.clone(),
                fingerprint,
                is_current_key: is_same_key == Some(true),
                has_new_key: is_same_key == Some(false),
                selectors: grant.selectors.clone(),
                clusters: signed.clone().map(name).collect(),
                without_keys: signed
                    .filter(|it| !it.holders.contains(&fingerprint))
                    .map(name)
                    .collect(),
                outside_limit: outside_limit(set, registered, &clusters),
                is_inactive: registered.is_some_and(|it| it.inactive),
                unsigned: unsigned(set, (registered, &grant.selectors), &clusters)
                    .into_iter()
                    .map(name)
                    .collect(),
            };
            if !is_filtered || !view.clusters.is_empty() || !view.unsigned.is_empty() {
                grants.push(view);
            }
        }
        let pending = |cluster: &ClusterStatus| {
            let signed = sets.values().flat_map(|set| set.leaves_of(cluster.leaf.id));
            let state =
                cluster.agent_state((self.fleet(), &log, log.state.head?.index), &pins, signed);
            (state != AgentState::Applied)
                .then(|| PendingCluster { cluster: cluster.leaf.name.clone(), state })
        };
        let pending = clusters.iter().filter_map(pending).collect();
        let (signers, review) =
            (SignersView::of(&log).signers, self.access_review(&clusters).await?);
        let is_former_admin = |user: &UserView| match user.state {
            "enrolled" => !["", "admin"].contains(&&*user.role) || !user.cluster_limit.is_empty(),
            state => state == "revoked",
        };
        let former = self.list_users(false).await?.into_iter().filter(is_former_admin);
        let former_admins =
            former.map(|it| it.name).filter(|it| log.state.signers.contains_key(it)).collect();
        Ok((AccessListView { signers, former_admins, grants, pending, review }, log.rollback))
    }

    /// Returns the users whose grants have a selector that matches a new cluster with these labels.
    #[proto::boxed]
    pub async fn grants_matching(&self, labels: &BTreeMap<String, String>) -> Result<Vec<String>> {
        let grants =
            self.access_log_if_any().await?.map(|log| log.state.grants).unwrap_or_default();
        let matching = grants.iter().filter(|(_, grant)| matches_any(&grant.selectors, labels));
        Ok(matching.map(|(user, _)| user.clone()).collect())
    }

    /// Returns the next step before this user can restore with a personal key, if one is left.
    #[proto::boxed]
    pub async fn missing_for_restore(&self) -> Result<Option<String>> {
        let Some(log) = self.access_log_if_any().await? else {
            let step = "personal keys are not set up; an admin runs `strongroom access init --shares`, \
                        and can then grant access";
            return Ok(Some(step.to_owned()));
        };
        let (user, own) =
            (self.user_name()?, self.session.personal_key_file()?.map(|it| it.public()));
        let signers = plain(&Vec::from_iter(log.state.signers.keys().cloned()).join(", "));
        let ask = format!(
            "run `strongroom access fingerprint`, and ask a signer ({signers}) to run `strongroom \
             access grant {} --cluster NAME` with the result",
            plain(&user)
        );
        Ok(match log.state.grants.get(&user) {
            Some(grant) if own == Some(grant.key) => None,
            Some(_) => Some(format!(
                "your grant is for a key that this machine does not have; copy personal.key from \
                 your other machine. If it is lost, {ask}"
            )),
            None if own.is_some() && log.state.signers.get(&user) == own.as_ref() => Some(format!(
                "you have no grant; run `strongroom access grant {} --all` once a cluster is enrolled",
                plain(&user)
            )),
            None => Some(format!("you have no grant; {ask}")),
        })
    }

    /// Returns whether this machine has a signer's key.
    #[proto::boxed]
    pub async fn is_signer(&self) -> Result<bool> {
        let (log, own) = (self.access_log_if_any().await?, self.session.personal_key_file()?);
        Ok(log
            .zip(own)
            .is_some_and(|(log, own)| log.state.signers.values().any(|it| *it == own.public())))
    }

    /// Returns whether a user has a grant or is a signer.
    #[proto::boxed]
    pub async fn has_access(&self, user: &str) -> Result<bool> {
        let log = self.access_log_if_any().await?;
        Ok(log.is_some_and(|it| {
            it.state.grants.contains_key(user) || it.state.signers.contains_key(user)
        }))
    }
}
