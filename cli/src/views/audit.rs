//! Audit log entries in their printed and exported form.
//!
//! Exports are verified from these fields, so every exported field must be part of the entry's hash
//! or derived from hashed data.

use client::access::audit::entry::EntryView;
use client::datetime;
use jiff::tz::TimeZone;
use proto_types::LogTime;

use crate::output::{TextTable, is_wide};

/// Renders audit entries as a table.
pub fn entry_rows(entries: &[EntryView], zone: &TimeZone) -> String {
    let mut rows =
        TextTable::new(&["NUMBER", "TIME", "ACTOR", "VIA", "ACTION", "SUBJECT", "OUTCOME"])
            .wide_only(&["VIA"]);
    for entry in entries {
        rows.push([
            entry.number.to_string(),
            datetime::local(LogTime::from_millis(entry.time_ms), zone),
            entry.actor_label(),
            format!("node {}", entry.actor.via_node_id),
            entry.act.clone(),
            entry.subject_label(zone, is_wide()),
            entry.result(),
        ]);
    }
    rows.render()
}

#[cfg(test)]
mod tests {
    use coordinator::audit::{Actor, AuditEntry, AuditSender, AuditSubject, UserRole};
    use proto_types::{LogIndex, NodeId, Sequence};

    use super::*;

    fn sample() -> EntryView {
        let entry = AuditEntry {
            number: 7,
            time: LogTime::from_millis(1_700_000_000_123),
            index: LogIndex::new(40),
            sender: AuditSender {
                actor: Actor::User { name: "ann".to_owned(), role: UserRole::Viewer },
                certificate: Some([0xce; 32]),
                via: NodeId::new(2),
            },
            act: "get-status".to_owned(),
            subject: AuditSubject {
                sequence: Some(Sequence::new(4)),
                ..AuditSubject::text("text")
            },
            refusal: "PERMISSION_DENIED".to_owned(),
            count: 3,
        };
        EntryView::of_entry(&entry, [9; 32])
    }

    #[test]
    fn audit_entry_round_trips_and_rejects_inconsistent_fields() {
        let view = sample();
        let entry = view.entry().expect("the view is a valid entry");
        assert_eq!(EntryView::of_entry(&entry, [9; 32]), view);
        let text = serde_json::to_string(&view).unwrap();
        assert_eq!(serde_json::from_str::<EntryView>(&text).unwrap(), view);
        // Each change makes a field invalid or inconsistent with the hashed fields.
        let spoilt: [fn(&mut EntryView); 7] = [
            |view| view.time = "2026-11-21T14:05:30.000Z".to_owned(),
            |view| view.outcome = "accepted".to_owned(),
            |view| view.actor.cluster = Some("harbour".to_owned()),
            |view| view.subject.cluster = Some("harbour".to_owned()),
            |view| view.actor.kind = "king".to_owned(),
            |view| view.actor.role = None,
            |view| view.code = Some(String::new()),
        ];
        for (at, spoil) in spoilt.into_iter().enumerate() {
            let mut bad = sample();
            spoil(&mut bad);
            assert_eq!(bad.entry(), None, "{at}");
        }
    }

    #[test]
    fn audit_rows_show_actor_action_and_outcome() {
        let text = entry_rows(&[sample()], &TimeZone::UTC);
        let line = text.lines().nth(1).unwrap();
        for part in ["7 ", "2023-11-14 22:13:20", "viewer ann", "get-status", "@4 text"] {
            assert!(line.contains(part), "{part}: {line}");
        }
        assert!(line.ends_with("refused PERMISSION_DENIED 3 times"), "{line}");
    }
}
