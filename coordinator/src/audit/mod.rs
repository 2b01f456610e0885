//! Tracks the sender of the current request for the audit log. The submodules buffer rejected
//! requests, deduplicate reads, repair this node's log, and copy it to the bucket.
//!
//! Authentication identifies the sender once and stores it in a task-local context. The sender
//! reaches the log from there, so a handler cannot omit it. `audit_store` stores the log, and
//! `coordinator_core` defines which events are recorded.

mod bucket_copy;
mod recent_reads;
mod refusals;
mod repair;

use std::cell::RefCell;

use proto_types::Code;

/// Encodes entries for programs that verify an audit export.
pub use coordinator_core::codec::encode_audit_entry;
pub use coordinator_core::{Actor, AuditEntry, AuditHead, AuditSender, AuditSubject, UserRole};

pub(crate) use bucket_copy::AuditBucketCopy;
pub(crate) use recent_reads::RecentReads;
pub(crate) use refusals::{RefusalBuffer, record_refusals};
pub(crate) use repair::verify_and_repair;

tokio::task_local! {
    static ASKED: RefCell<AuditContext>;
}

/// Task-local audit information about the current request.
#[derive(Debug, Default)]
pub(crate) struct AuditContext {
    sender: Option<AuditSender>,
    is_recorded: bool,
}

impl AuditContext {
    /// Runs a request handler in a new context, and returns its result and the context.
    pub(crate) async fn scope<T>(work: impl Future<Output = T>) -> (T, Self) {
        ASKED
            .scope(RefCell::default(), async {
                let done = work.await;
                let asked = ASKED.with(RefCell::take);
                (done, asked)
            })
            .await
    }

    /// Sets the sender of the current request. Does nothing outside a request.
    pub(crate) fn set_sender(sender: AuditSender) {
        let _ = ASKED.try_with(|asked| asked.borrow_mut().sender = Some(sender));
    }

    /// Returns the sender of the current request, or `None` for the coordinator's own actions.
    pub(crate) fn sender() -> Option<AuditSender> {
        ASKED.try_with(|asked| asked.borrow().sender.clone()).ok().flatten()
    }

    /// Marks the refusal as already logged or as not to be logged.
    pub(crate) fn mark_recorded() {
        let _ = ASKED.try_with(|asked| asked.borrow_mut().is_recorded = true);
    }

    /// Returns whether the sender was identified.
    pub(crate) const fn has_sender(&self) -> bool {
        self.sender.is_some()
    }

    /// Returns the sender if the refusal still has to be recorded.
    pub(crate) fn into_unrecorded_sender(self) -> Option<AuditSender> {
        self.sender.filter(|_| !self.is_recorded)
    }
}

/// Returns whether an error code is a refusal, as opposed to a failure, a temporary outage or a
/// missing resource.
pub(crate) const fn is_refusal(code: Code) -> bool {
    match code {
        Code::Internal
        | Code::LocalIo
        | Code::Unavailable
        | Code::DeadlineExceeded
        | Code::Busy
        | Code::AddressInUse
        | Code::BundleNotDurable
        | Code::ClusterNotFound
        | Code::PointNotFound
        | Code::BundleNotFound
        | Code::NothingMatches
        | Code::NoSpace
        | Code::UpdatesGone
        | Code::SsoNotConfigured
        | Code::SsoUnavailable
        | Code::ChoiceNeeded
        | Code::UploadFirst => false,
        Code::InvalidArgument
        | Code::InvalidConfig
        | Code::Unauthenticated
        | Code::PermissionDenied
        | Code::SsoLoginRefused
        | Code::WrongFleet
        | Code::StaleEpoch
        | Code::StaleHead
        | Code::LeaseGone
        | Code::SessionExpired
        | Code::KeyBundleIncomplete
        | Code::LevelTooLow
        | Code::TimeFrozen
        | Code::DigestMismatch
        | Code::TooLarge
        | Code::AlreadyExists
        | Code::Damaged
        | Code::UnsupportedVersion
        | Code::BadSignature
        | Code::WrongCluster
        | Code::Rollback
        | Code::NotEqual
        | Code::NotReady
        | Code::Partial
        | Code::WrongKey
        | Code::KeyMissing
        | Code::KeyTooShort
        | Code::Conflict
        | Code::ResourceExhausted
        | Code::LimitReached => true,
    }
}

/// Converts a method name to its audit event name: `OpenUpload` becomes `open-upload`.
pub(crate) fn audit_event_name(method: &str) -> String {
    let mut word = String::with_capacity(method.len() + 4);
    for c in method.chars() {
        if c.is_ascii_uppercase() && !word.is_empty() {
            word.push('-');
        }
        word.push(c.to_ascii_lowercase());
    }
    word
}

#[cfg(test)]
mod tests {
    use coordinator_core::{Actor, UserRole};
    use proto_types::NodeId;

    use super::*;

    fn ann() -> AuditSender {
        let actor = Actor::User { name: "ann".to_owned(), role: UserRole::Admin };
        AuditSender { actor, certificate: None, via: NodeId::new(1) }
    }

    #[test]
    fn words_of_method_names_become_kebab_case() {
        for (method, word) in [
            ("GetStatus", "get-status"),
            ("Begin", "begin"),
            ("OpenAgentSession", "open-agent-session"),
        ] {
            assert_eq!(audit_event_name(method), word);
        }
    }

    #[tokio::test]
    async fn who_sent_request_is_visible_only_in_scope() {
        AuditContext::set_sender(ann());
        assert_eq!(AuditContext::sender(), None);
        let (seen, asked) = AuditContext::scope(async {
            assert_eq!(AuditContext::sender(), None);
            AuditContext::set_sender(ann());
            tokio::task::yield_now().await;
            // A spawned task does not inherit the sender.
            let other = tokio::spawn(async { AuditContext::sender() }).await.unwrap();
            assert_eq!(other, None);
            AuditContext::sender()
        })
        .await;
        assert_eq!((seen, asked.has_sender()), (Some(ann()), true));
        assert_eq!(asked.into_unrecorded_sender(), Some(ann()));
        let (_, asked) = AuditContext::scope(async {
            AuditContext::set_sender(ann());
            AuditContext::mark_recorded();
        })
        .await;
        assert_eq!(asked.into_unrecorded_sender(), None);
    }
}
