//! Queries on the active retention policies, on policy and label changes that are still waiting to
//! take effect, and on whether a change would keep fewer backups.

use proto_types::{ClusterId, LogIndex, LogTime};

use crate::model::{
    ActivePolicies, Cluster, Labels, PendingChange, RetentionPlan, RetentionPolicies,
};
use crate::state::State;

impl State {
    /// Returns the active policies, with the admin who applied them.
    pub const fn active_policies(&self) -> Option<&ActivePolicies> {
        self.retention.in_force.as_ref()
    }

    /// Returns the active policies.
    pub fn policies(&self) -> Option<&RetentionPolicies> {
        self.active_policies().map(|in_force| &*in_force.policies)
    }

    /// Returns whether the fleet is new enough for a coordinator to set its initial policies.
    pub fn accepts_initial_policies(&self) -> bool {
        self.active_policies().is_none()
            && self.backups.is_empty()
            && self.fleet().is_some_and(|fleet| fleet.generation == 0)
    }

    /// Returns the pending policies, with the ID of their change.
    pub fn pending_policies(&self) -> Option<(LogIndex, &RetentionPolicies)> {
        self.pending_changes().find_map(|(change_id, row)| match &row.what {
            PendingChange::SetPolicies { policies } => Some((change_id, &**policies)),
            _ => None,
        })
    }

    /// Returns a cluster's pending labels, with the ID of their change.
    pub fn pending_labels(&self, of: &ClusterId) -> Option<(LogIndex, &Labels)> {
        self.pending_changes().find_map(|(change_id, row)| match &row.what {
            PendingChange::SetLabels { cluster, labels } if cluster == of => {
                Some((change_id, labels))
            }
            _ => None,
        })
    }

    /// Returns whether a cluster would keep fewer backups under `policies`, with its current or
    /// pending labels.
    pub fn policies_keep_less(&self, policies: &RetentionPolicies, cluster: &Cluster) -> bool {
        self.all_labels(cluster).any(|labels| {
            RetentionPlan::of(Some(policies), labels)
                .keeps_less_than(&RetentionPlan::of(self.policies(), labels))
        })
    }

    /// Returns whether a cluster would keep fewer backups with `labels`, under the active or
    /// pending policies.
    pub fn labels_keep_less(&self, labels: &Labels, cluster: &Cluster) -> bool {
        self.all_policies().any(|policies| {
            RetentionPlan::of(policies, labels)
                .keeps_less_than(&RetentionPlan::of(policies, &cluster.labels))
        })
    }

    /// Returns every retention plan that applies to a cluster: the active one, those of pending
    /// changes and those of recently withdrawn changes.
    pub(crate) fn plans<'a>(
        &'a self,
        cluster: &'a Cluster,
        now: LogTime,
    ) -> impl Iterator<Item = RetentionPlan<'a>> {
        let lately = self.retention.withdrawn.values().filter(move |row| row.due > now);
        let lately = lately.filter_map(|row| self.plan_by(&row.what, cluster));
        let all = self.all_policies().flat_map(move |policies| {
            self.all_labels(cluster).map(move |labels| RetentionPlan::of(policies, labels))
        });
        all.chain(lately)
    }

    /// Returns the plan that a cluster would have under this change alone, or `None` if the change
    /// does not concern its retention.
    pub(crate) fn plan_by<'a>(
        &'a self,
        change: &'a PendingChange,
        of: &Cluster,
    ) -> Option<RetentionPlan<'a>> {
        match change {
            PendingChange::SetPolicies { policies } => {
                Some(RetentionPlan::of(Some(policies), &of.labels))
            }
            PendingChange::SetLabels { cluster, labels } if *cluster == of.id => {
                Some(RetentionPlan::of(self.policies(), labels))
            }
            _ => None,
        }
    }

    pub(crate) fn all_policies(&self) -> impl Iterator<Item = Option<&RetentionPolicies>> {
        let waiting = self.pending_policies().map(|(_, policies)| Some(policies));
        std::iter::once(self.policies()).chain(waiting)
    }

    pub(crate) fn all_labels<'a>(
        &'a self,
        cluster: &'a Cluster,
    ) -> impl Iterator<Item = &'a Labels> {
        let waiting = self.pending_labels(&cluster.id).map(|(_, labels)| labels);
        std::iter::once(&cluster.labels).chain(waiting)
    }
}
