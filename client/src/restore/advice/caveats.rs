//! Collects the caveats about a restore that concern the backup and the selection, not one target.

use backup::OpenedBackup;
use backup::patterns::Patterns;
use backup::restore::{DanglingLink, RestorePlan};
use bundle::Item;

use super::last_complete::EarlierCompleteBackup;
use crate::Result;
use crate::backup::TrustView;
use crate::restore::selection::missing;
use crate::restore::stops::{self, Stop};
use crate::restore::{HeldBackup, RestoreContext, SourceAge, ages};

/// The caveats that both the plan and the report show.
pub(crate) struct PlanCaveats {
    pub(crate) trust: TrustView,
    /// Flags that match nothing in the backup.
    pub(crate) unmet: Vec<String>,
    pub(crate) dangling: Vec<DanglingLink>,
    /// Set if a restored source is not complete in the backup.
    pub(crate) complete: Option<EarlierCompleteBackup>,
    pub(crate) sources: Vec<SourceAge>,
    /// The selected items that the backup carried over from an earlier one, because it could not read them.
    pub(crate) carried: Vec<Item>,
    pub(crate) held: Vec<HeldBackup>,
    /// Set if the user has to choose before anything is written.
    pub(crate) stop: Option<Stop>,
}

impl PlanCaveats {
    /// Finds the caveats, and warns about unmatched flags and dangling links.
    pub(crate) async fn find(
        context: &RestoreContext<'_>,
        opened: &OpenedBackup,
        plan: &RestorePlan<'_>,
    ) -> Result<Self> {
        let observer = context.session.observer();
        let mut choice = context.options.choice.clone();
        if context.versions.is_some() {
            // The excluded items may be in none of the backups that are restored.
            choice.exclude = Patterns::default();
        }
        let unmet = missing::warn_unmatched(opened, &choice, plan, observer).await?;
        let dangling = missing::warn_dangling(plan, observer);
        let complete = match context.backup.is_file() || context.versions.is_some() {
            true => None,
            false => EarlierCompleteBackup::find(opened, plan.sources(), context.session).await,
        };
        let (sources, gap) = Box::pin(ages::find(context, opened, plan)).await?;
        let carried = ages::carried_over(context, opened, plan).await?;
        let (held, loss) = Box::pin(stops::after_loss(context, opened, plan)).await;
        // The other stops offer backups by name, and a named backup needs no consent.
        let stop = stops::access(context, opened, plan).or(gap).or(loss);
        Ok(Self {
            trust: TrustView::of(opened),
            unmet,
            dangling,
            complete,
            sources,
            carried,
            held,
            stop,
        })
    }

    /// Returns the notes that precede the plan.
    pub(crate) fn notes(&self, context: &RestoreContext<'_>) -> Vec<String> {
        let ages = self.sources.iter().map(|it| it.describe(context.session));
        ages.chain(self.complete_backup_advice(context)).chain(self.trust.summary()).collect()
    }

    /// Names a complete backup, if a restored source is not complete in this one.
    pub(crate) fn complete_backup_advice(&self, context: &RestoreContext<'_>) -> Option<String> {
        self.complete.as_ref().map(|complete| complete.advice(context))
    }
}
