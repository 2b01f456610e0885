//! Audit logging for requests that were refused before they reached the Raft log.
//!
//! The first refusal of a kind is recorded immediately, and repeats are recorded once a minute with
//! a count. Recording happens after the response and never delays a client, so a crash loses the
//! counts that are not yet recorded.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use coordinator_core::limits::AUDIT_REFUSAL_MS;
use coordinator_core::{Actor, AuditSender, AuditSubject, Command, RecordEvent, Request};
use proto::env::Env;
use proto_types::{Code, LogTime, lock};
use tokio::sync::Notify;

use crate::raft::RaftNode;
use crate::telemetry;

/// Maximum number of refusal kinds tracked at once. Each principal with a certificate causes a few.
const KINDS_MAX: usize = 1024;
/// Interval between checks for refusals that are due.
const FLUSH_INTERVAL: Duration = Duration::from_secs(1);

type RefusalKey = (Actor, String, Code);

#[derive(Debug)]
struct RefusalTally {
    sender: AuditSender,
    count: u64,
    /// Earliest time at which this kind is recorded again.
    due_ms: u64,
}

/// Counts of the refusals that this node has returned but not yet recorded.
#[derive(Debug, Default)]
pub(crate) struct RefusalBuffer {
    kinds: Mutex<BTreeMap<RefusalKey, RefusalTally>>,
    new: Notify,
}

impl RefusalBuffer {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<RefusalKey, RefusalTally>> {
        lock(&self.kinds)
    }

    /// Counts one refusal.
    pub(crate) fn note(&self, sender: AuditSender, action: String, code: Code) {
        let mut kinds = self.lock();
        let kind = (sender.actor.clone(), action, code);
        if let Some(known) = kinds.get_mut(&kind) {
            known.count = known.count.saturating_add(1);
            known.sender = sender;
            return;
        }
        if kinds.len() >= KINDS_MAX {
            telemetry::audit_refusal_not_counted(&sender, &kind.1, code);
            return;
        }
        kinds.insert(kind, RefusalTally { sender, count: 1, due_ms: 0 });
        drop(kinds);
        self.new.notify_one();
    }

    /// Takes the counts that are due for recording, and drops idle kinds.
    fn take_due(&self, now_ms: u64) -> Vec<(RefusalKey, AuditSender, u64)> {
        let mut kinds = self.lock();
        kinds.retain(|_, row| row.count > 0 || now_ms < row.due_ms);
        let due = kinds.iter_mut().filter(|(_, row)| row.count > 0 && now_ms >= row.due_ms);
        due.map(|(kind, row)| {
            row.due_ms = now_ms.saturating_add(AUDIT_REFUSAL_MS);
            (kind.clone(), row.sender.clone(), std::mem::take(&mut row.count))
        })
        .collect()
    }

    /// Restores a count that could not be recorded, so that it is retried soon.
    fn put_back(&self, kind: RefusalKey, sender: AuditSender, count: u64, now_ms: u64) {
        let mut kinds = self.lock();
        let row = kinds.entry(kind).or_insert(RefusalTally { sender, count: 0, due_ms: 0 });
        row.count = row.count.saturating_add(count);
        row.due_ms = now_ms;
    }
}

/// Records refusals until the future is dropped.
pub(crate) async fn record_refusals(env: &Env, raft: &RaftNode, refusals: &RefusalBuffer) {
    loop {
        // Wake on a new kind of refusal or on the timeout.
        let _ = tokio::time::timeout(FLUSH_INTERVAL, refusals.new.notified()).await;
        for ((actor, action, code), sender, count) in refusals.take_due(env.clock.elapsed_millis())
        {
            let command = RecordEvent {
                action: action.clone(),
                subject: AuditSubject::default(),
                refusal: code.as_str().to_owned(),
                count,
            };
            let request = Request {
                session: None,
                digest: 0,
                time: LogTime::ZERO,
                sender: Some(sender.clone()),
                command: Command::RecordEvent(Box::new(command)),
            };
            if let Err(error) = raft.propose(request).await {
                tracing::debug!(%error, "cannot record a denied request in the audit log; will retry");
                let now_ms = env.clock.elapsed_millis();
                refusals.put_back((actor, action, code), sender, count, now_ms);
                tokio::time::sleep(FLUSH_INTERVAL).await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proto_types::{ClusterId, NodeId};

    use super::*;

    fn agent(n: u8, via: u64) -> AuditSender {
        let actor = Actor::Agent(ClusterId::from_bytes([n; 16]));
        AuditSender { actor, certificate: None, via: NodeId::new(via) }
    }

    fn counts(refusals: &RefusalBuffer, now_ms: u64) -> Vec<u64> {
        refusals.take_due(now_ms).into_iter().map(|(_, _, count)| count).collect()
    }

    #[test]
    fn audit_refusals_are_recorded_immediately_then_batched() {
        let refusals = RefusalBuffer::default();
        let note = |n| refusals.note(agent(n, 1), "get-status".to_owned(), Code::PermissionDenied);
        note(1);
        assert_eq!(counts(&refusals, 0), [1]);
        for _ in 0..100_000 {
            note(1);
        }
        assert_eq!(counts(&refusals, AUDIT_REFUSAL_MS - 1), [0; 0]);
        note(2);
        assert_eq!(counts(&refusals, AUDIT_REFUSAL_MS - 1), [1], "another party does not wait");
        assert_eq!(counts(&refusals, AUDIT_REFUSAL_MS), [100_000]);
        // A count that could not be recorded is merged with later refusals.
        let (kind, sender, count) = {
            note(1);
            refusals.take_due(2 * AUDIT_REFUSAL_MS).remove(0)
        };
        note(1);
        refusals.put_back(kind, sender, count, 2 * AUDIT_REFUSAL_MS + 1);
        assert_eq!(counts(&refusals, 2 * AUDIT_REFUSAL_MS + 1), [2]);
        // Idle kinds are dropped.
        assert_eq!(counts(&refusals, 9 * AUDIT_REFUSAL_MS), [0; 0]);
        assert!(refusals.lock().is_empty());
        for n in 0..3000_u32 {
            refusals.note(agent(1, 1), format!("act-{n}"), Code::PermissionDenied);
        }
        assert_eq!(refusals.lock().len(), KINDS_MAX);
    }
}
