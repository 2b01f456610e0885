//! Converts protection verdicts to and from API messages.

use proto_types::LogTime;
use proto_types::verdict::{Reason, SourceFreshness, Verdict};

use crate::v1;

impl From<Verdict> for v1::ProtectionVerdict {
    fn from(verdict: Verdict) -> Self {
        let reasons = verdict.reasons.into_iter().map(|reason| v1::ProtectionReason {
            kind: reason.kind,
            message: reason.message,
            help: reason.help,
            source: reason.source.unwrap_or_default(),
            finding: reason.finding.unwrap_or_default(),
        });
        Self { protected: verdict.protected, reasons: reasons.collect() }
    }
}

impl From<v1::ProtectionVerdict> for Verdict {
    fn from(message: v1::ProtectionVerdict) -> Self {
        let reasons = message.reasons.into_iter().map(|reason| Reason {
            kind: reason.kind,
            message: reason.message,
            help: reason.help,
            source: Some(reason.source).filter(|source| !source.is_empty()),
            finding: Some(reason.finding).filter(|finding| !finding.is_empty()),
        });
        Self { protected: message.protected, reasons: reasons.collect() }
    }
}

impl From<SourceFreshness> for v1::SourceFreshness {
    fn from(freshness: SourceFreshness) -> Self {
        Self {
            source: freshness.source,
            last_complete_ms: freshness.last_good.map_or(0, LogTime::as_millis),
            age_ms: freshness.age_ms,
            rpo_missed: freshness.is_rpo_missed,
        }
    }
}
