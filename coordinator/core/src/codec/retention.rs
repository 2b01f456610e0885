//! Encodes retention policies, label changes, pruning, holds and pending changes, in log entries
//! and in the state.

use proto_types::{LogIndex, LogTime, Sequence};

use super::DecodeError;
use super::commands::WireHold;
use super::convert::{FieldLocation, WireEntry, WireValue};
use crate::command::{
    HoldBackup, RemoveBackups, RequestChange, SetChangeDelay, SetLabels, SetPolicies,
};
use crate::model::{
    ActivePolicies, ChangeDelay, Hold, HoldKey, PendingChange, PendingChangeRow, PolicySelector,
    PolicySelectorTerm, PolicyTimeZone, ProtectionSettings, RetentionPolicies,
    RetentionPolicyDefinition, RetentionRule, RetentionRuleSet, RetentionState, SequenceRange,
};

const DATA_NAME: &str = "policy";

wire_messages! {
    message WirePolicy for RetentionPolicyDefinition {
        string name = 1;
        list<WireTerm> clusters = 2;
        repeated<uint64> keep = 3;
        // The policy file line of each value in `keep`.
        repeated<uint32> lines = 4;
        message<WireProtection> protection = 5;
    }

    message WireTerm for String => PolicySelectorTerm {
        #[key] string key = 1;
        repeated<string> values = 2;
        bool is_negated = 3;
    }

    message WireSelector for Vec<(String, PolicySelectorTerm)> {
        #[value] list<WireTerm> terms = 1;
    }

    message WireLabels for SetLabels {
        bytes cluster = 1;
        map<string, string> set = 2;
        repeated<string> remove = 3;
        map<string, string> checked = 4;
    }

    message WireRemoveBackups for RemoveBackups {
        bytes cluster = 1;
        repeated<uint64> runs = 2;
        repeated<uint64> verified = 3;
    }

    message WireSetDelay for SetChangeDelay {
        uint64 delay_ms = 1;
        bool floor = 2;
    }

    message WireDelay for ChangeDelay {
        uint64 delay_ms = 1;
        bool has_floor = 2;
    }

    message WirePendingRow for LogIndex => PendingChangeRow as "pending change" {
        #[key] uint64 change_id = 1;
        message<WirePendingChange> what = 2;
        string requested_by = 3;
        uint64 requested = 4;
        optional<string> approved_by = 5;
        uint64 due = 6;
    }
}

wire_wrappers! {
    SetPolicies.policies as WirePolicies;
    RequestChange.what as WirePendingChange;
    PolicySelector.0 as Vec<WireTerm>;
}

wire_structs! {
    message WirePolicies {
        string file = 1;
        string zone = 2;
        // The time, in seconds, from which each entry of `offsets` applies.
        repeated<sint64> changes = 3;
        repeated<sint32> offsets = 4;
        list<WirePolicy> list = 5;
    }

    message WireProtection {
        string schedule = 1;
        uint64 rpo_seconds = 2;
        uint64 drill_seconds = 3;
        // The policy file line of each of the fields above.
        repeated<uint32> lines = 4;
    }

    message WireRetention {
        message<WirePolicies> policies = 1;
        string by = 2;
        uint64 since = 3;
        uint64 demoted = 4;
        bool knows_founder = 5;
        // Sorted by change ID.
        list<WirePendingRow> withdrawn = 6;
        // By policy name. Empty below level 8.
        map<string, uint64> drills_since = 7;
    }

    message WirePendingChange {
        uint32 kind = 1;
        bytes cluster = 2;
        uint64 delay_ms = 3;
        message<WirePolicies> policies = 4;
        map<string, string> labels = 5;
    }

    message WireHoldRow {
        message<WireHold> backup = 1;
        string by = 2;
        uint64 since = 3;
        bool is_releasable = 4;
    }
}

wire_kinds! {
    PendingChange as WirePendingChange in "pending change";
    1 => DeleteCluster { cluster: cluster },
    2 => ShortenDelay { delay_ms: delay_ms },
    3 => SetPolicies { policies: policies },
    4 => SetLabels { cluster: cluster, labels: labels },
    _ => invalid,
}

// The values in this order: last, within (seconds), hourly, daily, weekly, monthly, yearly.
wire_value!(
    RetentionRuleSet as Vec<u64>,
    |keep| RetentionRule::ALL.map(|rule| keep.get(rule)).to_vec(),
    |at, wire| {
        at.require(wire.len() == RetentionRule::ALL.len())?;
        let values = RetentionRule::ALL.into_iter().zip(wire);
        Ok(values.fold(Self::default(), |keep, (rule, value)| keep.with(rule, value)))
    }
);

// Inclusive ranges, as consecutive pairs of first and last sequence number.
wire_value!(
    Vec<SequenceRange> as Vec<u64>,
    |runs| runs.iter().flat_map(|run| [run.first.get(), run.last.get()]).collect(),
    |at, wire| {
        let runs = wire.chunks(2).map(|run| at.array(run).map(|run| run.map(Sequence::new)));
        runs.map(|run| run.map(|[first, last]| SequenceRange { first, last })).collect()
    }
);

// The settings must be absent if the policy sets only retention.
wire_value!(
    ProtectionSettings as Option<WireProtection>,
    |settings| (!settings.is_empty()).then(|| WireProtection {
        schedule: settings.schedule.clone(),
        rpo_seconds: settings.rpo_seconds,
        drill_seconds: settings.drill_seconds,
        lines: settings.lines.to_vec(),
    }),
    |at, wire| {
        let Some(WireProtection { schedule, rpo_seconds, drill_seconds, lines }) = wire else {
            return Ok(Self::default());
        };
        let settings = Self { schedule, rpo_seconds, drill_seconds, lines: at.decode(lines)? };
        at.require(!settings.is_empty()).map(|()| settings)
    }
);

wire_value!(
    message RetentionPolicies as WirePolicies,
    |Self { file, zone, list }| {
        let (changes, offsets) = zone.offsets().iter().copied().unzip();
        let (file, zone) = (file.clone(), zone.name().to_owned());
        WirePolicies { file, zone, changes, offsets, list: list.to_wire() }
    },
    |_, wire| {
        let at = FieldLocation(DATA_NAME, "policies");
        at.require(wire.changes.len() == wire.offsets.len())?;
        let offsets = wire.changes.into_iter().zip(wire.offsets).collect();
        let zone = at.present(PolicyTimeZone::from_stored(wire.zone, offsets))?;
        Ok(Self { file: wire.file, zone, list: at.decode(wire.list)? })
    }
);

wire_value!(
    RetentionState as WireRetention,
    |row| {
        let in_force = row.in_force.as_ref();
        let drills_since = in_force.into_iter().flat_map(|in_force| &in_force.drills_since);
        WireRetention {
            policies: in_force.map(|in_force| in_force.policies.to_wire()),
            by: in_force.map(|in_force| in_force.by.clone()).unwrap_or_default(),
            since: in_force.map(|in_force| in_force.since).to_wire(),
            drills_since: drills_since.map(|(name, at)| (name.clone(), at.to_wire())).collect(),
            demoted: row.demoted.to_wire(),
            knows_founder: row.knows_founder,
            withdrawn: row
                .withdrawn
                .iter()
                .map(|(change_id, row)| row.to_entry(change_id))
                .collect(),
        }
    },
    |_, wire| {
        let (at, fields) = (FieldLocation(DATA_NAME, "row"), wire.clone());
        let policies: Option<_> = at.decode(fields.policies)?;
        let drills_since = fields.drills_since.into_iter();
        let drills_since =
            drills_since.map(|(name, ms)| (name, LogTime::from_millis(ms))).collect();
        let (by, since) = (fields.by, at.decode(fields.since)?);
        let withdrawn: Vec<(LogIndex, PendingChangeRow)> = at.decode(fields.withdrawn)?;
        let row = Self {
            in_force: policies.map(|policies| ActivePolicies { policies, by, since, drills_since }),
            demoted: at.decode(fields.demoted)?,
            knows_founder: fields.knows_founder,
            withdrawn: withdrawn.into_iter().collect(),
        };
        // The default value is never written.
        at.require(row != Self::default())?;
        at.canonical(row, &wire)
    }
);

impl WireEntry<HoldKey, WireHoldRow> for Hold {
    fn to_entry(&self, &(cluster, sequence, _): &HoldKey) -> WireHoldRow {
        let backup = HoldBackup { cluster, sequence, until: self.until }.to_wire();
        let (by, is_releasable) = (self.by.clone(), self.is_releasable);
        WireHoldRow { backup, by, since: self.since.to_wire(), is_releasable }
    }

    fn from_entry(_: FieldLocation, wire: WireHoldRow) -> Result<(HoldKey, Self), DecodeError> {
        let at = FieldLocation("hold row", "point");
        let HoldBackup { cluster, sequence, until } = at.decode(wire.backup)?;
        let (since, is_releasable) = (at.decode(wire.since)?, wire.is_releasable);
        let hold = Self { until, by: wire.by, since, is_releasable };
        Ok((hold.key(cluster, sequence), hold))
    }
}
