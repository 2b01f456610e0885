//! Plans, signs and awaits grants and revocations.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use backup::keys::pin_store::KnownHeads;
use backup::text::escape::plain;
use bundle::SigningKey;
use proto::v1;
use proto_types::access::{
    AccessChange, ClusterLeaf, ClusterPrefix, ClusterSet, Grantee, LEAVES_MAX,
};
use proto_types::{AccessHash, ClusterId, Code};
use serde::Serialize;

use super::agents::{ClusterStatus, PendingCluster, leaf_of, pinned_key};
use super::list::{matches_any, outside_limit, unsigned};
use super::wait::AccessWait;
use super::{AccessKeys, AccessListView, LoadedRecoveryKey, UserKey};
use crate::keyring::access_log::{AccessLog, Tolerance};
use crate::name_list::first_names;
use crate::selector::{Selector, unknown_cluster};
use crate::{Client, Error, Result};

/// Number of users per entry, which keeps it within its size limit.
const USERS_PER_ENTRY: usize = 64;

/// The clusters of a grant or revocation.
#[derive(Debug, Clone)]
pub enum ClusterChoice {
    Named(Vec<String>),
    /// The empty selector matches all clusters.
    Matching(Selector),
}

impl ClusterChoice {
    fn select(&self, mut clusters: Vec<v1::Cluster>) -> Result<Vec<v1::Cluster>> {
        match self {
            Self::Matching(selector) => selector.select(clusters),
            Self::Named(names) => {
                clusters.retain(|cluster| names.contains(&cluster.name));
                let unknown = names.iter().find(|name| clusters.iter().all(|it| it.name != **name));
                unknown.map_or(Ok(clusters), |name| Err(unknown_cluster(name)))
            }
        }
    }
}

/// The change to one user's access.
pub struct PlannedGrant {
    pub key: UserKey,
    selectors: Vec<String>,
    pub(super) before: ClusterSet,
    pub(super) after: ClusterSet,
    /// The clusters for which the user is to have keys afterwards.
    pub(super) awaited: BTreeSet<ClusterId>,
    /// Whether the signer chose those clusters by name.
    pub(super) is_named: bool,
}

impl PlannedGrant {
    /// Returns the names of the clusters that the signer is about to add, sorted.
    pub fn added(&self) -> Vec<String> {
        let is_new = |leaf: &&ClusterLeaf| !self.before.leaves_of(leaf.id).contains(leaf);
        names(self.after.leaves().iter().filter(is_new))
    }

    fn replaces_key(&self, log: &AccessLog) -> bool {
        log.state.grants.get(&self.key.user).is_some_and(|it| it.key != self.key.key)
    }

    /// Returns the clusters that the user's previous key no longer decrypts.
    fn revoked<'a>(&'a self, log: &AccessLog) -> impl Iterator<Item = &'a ClusterLeaf> + use<'a> {
        let replaces_key = self.replaces_key(log);
        let leaves = self.before.leaves().iter();
        leaves.filter(move |leaf| replaces_key || self.after.leaves_of(leaf.id).is_empty())
    }

    fn is_change(&self, log: &AccessLog) -> bool {
        match log.state.grants.get(&self.key.user) {
            Some(it) => {
                self.before != self.after
                    || (it.key, &it.selectors) != (self.key.key, &self.selectors)
            }
            None => !self.after.leaves().is_empty(),
        }
    }
}

fn names<'a>(leaves: impl Iterator<Item = &'a ClusterLeaf>) -> Vec<String> {
    leaves.map(|leaf| leaf.name.clone()).collect::<BTreeSet<_>>().into_iter().collect()
}

/// Changes that are not signed yet.
pub struct AccessPlan {
    pub grants: Vec<PlannedGrant>,
    /// A signer who loses that role together with their access.
    removed_signer: Option<String>,
    log: AccessLog,
}

/// The result of a grant, a revocation or a sync.
#[derive(Debug, Default, Serialize)]
pub struct AccessChangeView {
    /// The clusters that were added, by user. For a new key, these are all of the user's clusters.
    pub granted: BTreeMap<String, Vec<String>>,
    /// The clusters that were removed, or whose reader's key was replaced, by user.
    pub revoked: BTreeMap<String, Vec<String>>,
    /// The users whose grant moved to a new key. For them, `revoked` refers to the previous key.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub replaced_keys: BTreeSet<String>,
    pub removed_signer: Option<String>,
    /// The clusters whose keys this command passed on, because no agent could.
    pub shared: BTreeSet<String>,
    /// The clusters for which the change is not in effect. `None` if the command did not wait.
    pub pending: Option<Vec<PendingCluster>>,
}

/// Checks a leaf against this machine's pins. A replaced signing key must be pinned, because the
/// coordinators could otherwise add a key of their own.
fn check_leaf(
    client: &Client,
    pins: &KnownHeads,
    sets: &BTreeMap<AccessHash, ClusterSet>,
    leaf: &ClusterLeaf,
) -> Result<()> {
    pins.check_name(client.fleet(), &leaf.name, leaf.id).map_err(Error::from)?;
    let signed: Vec<_> = sets.values().flat_map(|set| set.leaves_of(leaf.id)).collect();
    let is_trusted = match pinned_key(pins, leaf.id) {
        Some(pinned) => pinned == leaf.signing_key,
        None => signed.is_empty() || signed.contains(&leaf),
    };
    if is_trusted {
        return Ok(());
    }
    let name = plain(&leaf.name);
    Err(Error::new(Code::BadSignature, format!("the signing key of {name} is not the one that was pinned or granted"))
        .with_remedy(format!(
            "run `strongroom cluster pin {name}` with a kubeconfig for the cluster, or with the --fingerprint that `strongroom agent keys` prints on the agent's host"
        )))
}

impl Client {
    async fn current_set(&self, log: &AccessLog, user: &str) -> Result<(ClusterSet, Vec<String>)> {
        match log.state.grants.get(user) {
            Some(grant) => Ok((self.cluster_set(grant.clusters).await?, grant.selectors.clone())),
            None => Ok(Default::default()),
        }
    }

    /// Plans to add clusters to a user's grant.
    #[proto::boxed]
    pub async fn plan_grant(
        &self,
        user: &str,
        choice: &ClusterChoice,
        keys: &AccessKeys,
    ) -> Result<AccessPlan> {
        let log = self.log_for_granting().await?;
        keys.author(&log)?;
        let key = self.user_key(&log, user).await?;
        if log.state.signers.get(user).is_some_and(|signer| *signer != key.key) {
            let user = plain(user);
            self.observer().warn(&format!(
                "the previous key of {user} can still sign grants; replace it with `strongroom \
                 access signer add {user}`"
            ));
        }
        let (before, mut selectors) = self.current_set(&log, user).await?;
        let chosen = choice.select(self.clusters(false).await?)?;
        let leaves = chosen.iter().map(leaf_of).collect::<Result<Vec<_>>>()?;
        if leaves.is_empty() {
            return Err(Error::new(Code::NothingMatches, "no clusters are enrolled")
                .with_remedy("enroll one with `strongroom cluster enroll NAME`"));
        }
        let (sets, pins) = (self.granted_sets(&log, &[]).await?, self.heads()?);
        for leaf in &leaves {
            check_leaf(self, &pins, &sets, leaf)?;
        }
        if let ClusterChoice::Matching(selector) = choice
            && !selectors.contains(&selector.to_string())
        {
            selectors.push(selector.to_string());
        }
        let awaited = leaves.iter().map(|leaf| leaf.id).collect();
        let after = ClusterSet::new(before.leaves().iter().cloned().chain(leaves));
        let is_named = matches!(choice, ClusterChoice::Named(_));
        let (users, clusters) = self.cluster_statuses("").await?;
        let outside = outside_limit(&after, users.iter().find(|it| it.user == user), &clusters);
        if !outside.is_empty() {
            self.observer().warn(&plain(&format!(
                "the cluster limit of {user} excludes {}, but the grant decrypts their backups in the bucket",
                first_names(&outside)
            )));
        }
        let grants = vec![PlannedGrant { key, selectors, before, after, awaited, is_named }];
        Ok(AccessPlan { grants, removed_signer: None, log })
    }

    /// Plans to remove clusters from a user's grant. Without a choice, it removes all of them and
    /// the signer role, with which the user could restore their own access.
    #[proto::boxed]
    pub async fn plan_revocation(
        &self,
        user: &str,
        choice: Option<&ClusterChoice>,
    ) -> Result<AccessPlan> {
        let log = self.log_for_revoking().await?;
        let (before, mut selectors) = self.current_set(&log, user).await?;
        let mut after = ClusterSet::default();
        if let Some(choice) = choice {
            let chosen = choice.select(self.clusters(false).await?)?;
            let ids =
                chosen.iter().map(|it| Ok(leaf_of(it)?.id)).collect::<Result<BTreeSet<_>>>()?;
            // Compare the signed names too, because the coordinators choose the IDs.
            let names: BTreeSet<&String> = chosen.iter().map(|cluster| &cluster.name).collect();
            let stays =
                |leaf: &&ClusterLeaf| !ids.contains(&leaf.id) && !names.contains(&leaf.name);
            after = ClusterSet::new(before.leaves().iter().filter(stays).cloned());
            // `access sync` must not add the clusters again.
            selectors.retain(|selector| {
                let selector = std::slice::from_ref(selector);
                !chosen
                    .iter()
                    .any(|it| matches_any(selector, &it.labels.clone().into_iter().collect()))
            });
        }
        let is_signer = log.state.signers.contains_key(user);
        let removed_signer =
            (is_signer && choice.is_none() && log.state.signers.len() > 1).then(|| user.to_owned());
        if after.root() == before.root() && removed_signer.is_none() {
            let message = format!("{} has no grant for these clusters", plain(user));
            return Err(Error::new(Code::NothingMatches, message)
                .with_remedy("run `strongroom access list` to see the grants"));
        }
        if is_signer && removed_signer.is_none() {
            self.observer().warn(&format!(
                "{} is still a signer, and can grant this access again",
                plain(user)
            ));
        }
        let grant = log.state.grants.get(user).map(|grant| PlannedGrant {
            key: UserKey { user: user.to_owned(), key: grant.key, is_confirmed: true },
            selectors,
            before,
            after,
            awaited: BTreeSet::new(),
            is_named: false,
        });
        Ok(AccessPlan { grants: grant.into_iter().collect(), removed_signer, log })
    }

    /// Plans to sign the clusters that match each grant's selectors, and to pass on missing keys. A
    /// user who cannot sign only does the latter.
    #[proto::boxed]
    pub async fn plan_sync(&self, keys: &AccessKeys) -> Result<AccessPlan> {
        let log = self.log_for_granting().await?;
        let (users, clusters) = self.cluster_statuses("").await?;
        let (sets, pins) = (self.granted_sets(&log, &clusters).await?, self.heads()?);
        let is_complete = sets.iter().all(|(root, set)| set.root() == *root);
        let can_sign = match keys.author(&log) {
            Err(error) if error.code() == Code::PermissionDenied => false,
            author => author.map(|_| is_complete)?,
        };
        // A lost agent may have shared only some keys, and no agent has those of an earlier lineage.
        // The shares provide the others.
        let mut needs_shares = BTreeSet::new();
        for it in &clusters {
            if keys.recovery.is_some()
                && (!it.is_online() || self.has_earlier_lineage(&it.leaf).await?)
            {
                needs_shares.insert(it.leaf.id);
            }
        }
        let (mut grants, mut warnings) = (Vec::new(), BTreeSet::new());
        for (user, grant) in &log.state.grants {
            let before = sets.get(&grant.clusters).cloned().unwrap_or_default();
            let registered =
                users.iter().find(|it| it.user == *user && it.public_key == grant.key.to_vec());
            // The previous key may have been stolen, or the user may have left, so the grant must not grow.
            let problem = match registered {
                None => Some("was revoked or has a new key"),
                Some(it) if it.inactive => Some("has not signed in for 90 days"),
                Some(_) => (!outside_limit(&before, registered, &clusters).is_empty())
                    .then_some("can decrypt clusters outside their limit"),
            };
            if let Some(problem) = problem {
                warnings.insert(format!(
                    "skipping {}, who {problem}; see `strongroom access list`",
                    plain(user)
                ));
                continue;
            }
            let mut leaves = before.leaves().to_vec();
            for ClusterStatus { leaf, .. } in
                unsigned(&before, (registered, &grant.selectors), &clusters)
            {
                let warning = match check_leaf(self, &pins, &sets, leaf) {
                    Ok(()) if can_sign => {
                        leaves.push(leaf.clone());
                        continue;
                    }
                    Ok(()) => "a signer must run this command to sign the new clusters".to_owned(),
                    Err(error) => {
                        format!(
                            "{}; {}",
                            error.cli_message(),
                            error.cli_remedy().unwrap_or_default()
                        )
                    }
                };
                warnings.insert(warning);
            }
            let (after, fingerprint) = (ClusterSet::new(leaves), grant.key.fingerprint());
            let lacks_keys = |it: &&ClusterStatus| {
                let signed = after.leaves_of(it.leaf.id);
                let is_incomplete = !it.holders.contains(&fingerprint)
                    || needs_shares.contains(&it.leaf.id)
                    || keys.recovery.is_some() && signed.len() > 1;
                !signed.is_empty() && (is_incomplete || signed != before.leaves_of(it.leaf.id))
            };
            let awaited = clusters.iter().filter(lacks_keys).map(|it| it.leaf.id).collect();
            let key = UserKey { user: user.clone(), key: grant.key, is_confirmed: true };
            grants.push(PlannedGrant {
                key,
                selectors: grant.selectors.clone(),
                before,
                after,
                awaited,
                is_named: false,
            });
        }
        warnings.iter().for_each(|warning| self.observer().warn(warning));
        Ok(AccessPlan { grants, removed_signer: None, log })
    }

    /// Replaces an access log that has lost entries with a new one that has the `reviewed` signers and
    /// grants, except those that no longer match their user. Returns the plan that signs the grants.
    #[proto::boxed]
    pub async fn restart_access_log(
        &self,
        reviewed: &AccessListView,
        recovery: &LoadedRecoveryKey,
    ) -> Result<AccessPlan> {
        self.require_reviewed().await?;
        let quiet = self.with_session(self.session().with_observer(std::sync::Arc::new(())));
        let mut log = quiet.access_log("", Tolerance::Rollback).await?;
        recovery.check(log.recovery.fingerprint(), "the fleet")?;
        let (mut grants, (_, clusters)) = (Vec::new(), self.cluster_statuses("").await?);
        for view in reviewed.grants.iter().filter(|it| it.matches_user()) {
            let grant = log
                .state
                .grants
                .get(&view.user)
                .filter(|it| it.key.fingerprint() == view.fingerprint);
            let Some(grant) = grant else { continue };
            let is_reviewed = |leaf: &ClusterLeaf| view.clusters.contains(&leaf.name);
            let set = self.cluster_set(grant.clusters).await?;
            let after = ClusterSet::new(set.leaves().iter().filter(|it| is_reviewed(it)).cloned());
            let awaited =
                clusters.iter().filter(|it| is_reviewed(&it.leaf)).map(|it| it.leaf.id).collect();
            let key = UserKey { user: view.user.clone(), key: grant.key, is_confirmed: true };
            let (selectors, before) = (grant.selectors.clone(), ClusterSet::default());
            grants.push(PlannedGrant { key, selectors, before, after, awaited, is_named: false });
        }
        let mut signers = log.state.signers.clone();
        signers.retain(|user, key| {
            !reviewed.former_admins.contains(user)
                && reviewed
                    .signers
                    .iter()
                    .any(|it| it.user == *user && it.fingerprint == key.fingerprint())
        });
        if signers.is_empty() {
            signers.extend([self.own_key().await?]);
        }
        log.reset();
        self.set_signers(&mut log, &recovery.secret().signing_key(), signers).await?;
        Ok(AccessPlan { grants, removed_signer: None, log })
    }

    /// Adds a cluster's new signing key to the grants that have an earlier one, and waits until the
    /// agent has shared its keys. The new key must be pinned. `keys` is called only if a grant needs
    /// to be renewed.
    pub async fn renew_grants(
        &self,
        cluster: &str,
        keys: impl FnOnce() -> Result<AccessKeys>,
        wait: Duration,
    ) -> Result<AccessChangeView> {
        let named = ClusterChoice::Named(vec![cluster.to_owned()]);
        let clusters = named.select(self.clusters(false).await?)?;
        let leaf = leaf_of(clusters.first().ok_or_else(|| unknown_cluster(cluster))?)?;
        // This only decides whether there is work. The plan verifies the log.
        let fetched = backup::keys::access::FetchedLog::fetch(self, None, cluster).await?;
        let is_current = |root: AccessHash| fetched.leaves_in(root).any(|it| *it == leaf);
        if fetched.proofs.iter().all(|(root, _)| is_current(*root)) {
            return Ok(AccessChangeView::default());
        }
        let keys = keys()?;
        keys.author(&self.log_for_granting().await?)
            .map_err(|error| error.with_remedy("have a signer run the same command"))?;
        let mut plan = self.plan_sync(&keys).await?;
        // Any other addition needs the signer's confirmation.
        plan.grants.retain(|grant| !grant.before.leaves_of(leaf.id).is_empty());
        for grant in &mut plan.grants {
            let leaves = grant.before.leaves().iter().chain(grant.after.leaves_of(leaf.id));
            grant.after = ClusterSet::new(leaves.cloned());
            grant.awaited.retain(|id| *id == leaf.id);
        }
        self.apply_access_plan(plan, &keys, Some(wait)).await
    }

    /// Signs a plan. With `wait`, also waits for the agents, and passes on the keys of clusters that
    /// have none.
    #[proto::boxed]
    pub async fn apply_access_plan(
        &self,
        plan: AccessPlan,
        keys: &AccessKeys,
        wait: Option<Duration>,
    ) -> Result<AccessChangeView> {
        let AccessPlan { grants, removed_signer, mut log, .. } = plan;
        let (mut view, mut rotating) = (AccessChangeView::default(), BTreeSet::new());
        let changes: Vec<&PlannedGrant> = grants.iter().filter(|it| it.is_change(&log)).collect();
        for grant in &changes {
            grant.key.require_confirmed()?;
            let (user, revoked) = (&grant.key.user, names(grant.revoked(&log)));
            let added = if grant.replaces_key(&log) {
                view.replaced_keys.insert(user.clone());
                names(grant.after.leaves().iter())
            } else {
                grant.added()
            };
            view.granted.extend((!added.is_empty()).then(|| (user.clone(), added)));
            view.revoked.extend((!revoked.is_empty()).then(|| (user.clone(), revoked)));
            rotating.extend(grant.revoked(&log).map(|leaf| leaf.id));
        }
        if !changes.is_empty() || removed_signer.is_some() {
            let author = keys.author(&log)?;
            self.sign_grants(&mut log, &author, &changes).await?;
            if let Some(user) = &removed_signer {
                let mut signers = log.state.signers.clone();
                signers.remove(user);
                self.set_signers(&mut log, &author, signers).await?;
                // Any agent accepts the signer's grants until it has applied the removal.
                let (_, clusters) = self.cluster_statuses("").await?;
                rotating.extend(clusters.iter().map(|cluster| cluster.leaf.id));
            }
            self.warn_if_unrecorded().await;
        }
        view.removed_signer = removed_signer;
        if let (Some(timeout), Some(head)) = (wait, log.state.head) {
            let tolerance = log.rollback.map_or(Tolerance::None, |_| Tolerance::LostEntries);
            let (index, tried, inspected) = (head.index, BTreeMap::new(), BTreeSet::new());
            let mut waiting =
                AccessWait { grants: &grants, rotating, index, tolerance, tried, inspected };
            view.pending = Some(waiting.run(self, keys, timeout).await?);
            view.shared = waiting
                .tried
                .into_iter()
                .filter(|(_, is_shared)| *is_shared)
                .map(|((name, _), _)| name)
                .collect();
        }
        Ok(view)
    }

    /// Appends one entry for each group of users who end up with the same clusters.
    async fn sign_grants(
        &self,
        log: &mut AccessLog,
        author: &SigningKey,
        grants: &[&PlannedGrant],
    ) -> Result<()> {
        let mut by_root: BTreeMap<AccessHash, Vec<&PlannedGrant>> = BTreeMap::new();
        for grant in grants {
            if grant.after.leaves().len() > LEAVES_MAX {
                let message = format!("a user can be granted at most {LEAVES_MAX} clusters");
                return Err(
                    Error::new(Code::LimitReached, message).with_remedy("choose fewer clusters")
                );
            }
            by_root.entry(grant.after.root()).or_default().push(grant);
        }
        for group in by_root.values().flat_map(|group| group.chunks(USERS_PER_ENTRY)) {
            let revoked =
                group.iter().flat_map(|it| it.revoked(log)).map(|leaf| ClusterPrefix::of(leaf.id));
            let revoked = revoked.collect::<BTreeSet<_>>().into_iter().collect();
            let grantee = |it: &&PlannedGrant| Grantee {
                user: it.key.user.clone(),
                key: it.key.key,
                selectors: it.selectors.clone(),
            };
            let (clusters, users) = (group[0].after.root(), group.iter().map(grantee).collect());
            let is_stored =
                clusters.is_zero() || log.state.grants.values().any(|it| it.clusters == clusters);
            let set = if is_stored { Vec::new() } else { group[0].after.to_vec() };
            self.append_access_entry(
                log,
                author,
                AccessChange::Grant { clusters, users, revoked },
                set,
            )
            .await?;
        }
        Ok(())
    }
}
