//! Handling of storage failures (invariant R3).
//!
//! After a failed write or fsync, the disk's contents are unknown, and a retry may succeed even
//! though the kernel dropped the data. The node therefore exits. A full disk while writing a bundle
//! is not fatal: nothing has been acknowledged yet, so the request is rejected.

use std::io;

use proto::ApiError;
use proto_types::Code;
use storage::bundles::BundleError;
use storage::disk::{is_no_space, is_too_many_files};
use storage::ledger::LedgerError;

use crate::bundle_manager::{BundleManager, BundleManagerInner, store_error};
use crate::errors::error_chain;
use crate::state::inline_bundles::InlineBundleError;

/// `EIO`, `EBADMSG` and `EUCLEAN`: the errors from reading a bad sector.
const BAD_MEDIUM: [i32; 3] = [5, 74, 117];

fn is_one_of(error: &io::Error, numbers: &[i32]) -> bool {
    error.raw_os_error().is_some_and(|number| numbers.contains(&number))
}

/// Returns whether a failed write leaves the disk in an unknown state.
pub(crate) fn is_fatal(error: &BundleError) -> bool {
    match error {
        // If the file could not be opened, nothing was written or lost.
        BundleError::Io { source, .. } => !is_no_space(source) && !is_too_many_files(source),
        _ => false,
    }
}

/// Returns whether a read error means that the copy is damaged: its bytes are wrong or unreadable.
pub(crate) fn is_damage(error: &BundleError) -> bool {
    match error {
        BundleError::Damaged { .. } => true,
        BundleError::Io { source, .. } => {
            is_one_of(source, &BAD_MEDIUM) || source.kind() == io::ErrorKind::UnexpectedEof
        }
        _ => false,
    }
}

impl BundleManagerInner {
    /// Converts the result of a bundle write for the caller, and stops the node if the error is
    /// fatal.
    pub(crate) fn check_write<T>(&self, result: Result<T, BundleError>) -> Result<T, ApiError> {
        result.map_err(|error| {
            if is_fatal(&error) { self.fail(error_chain(&error)) } else { non_fatal_error(error) }
        })
    }

    /// Converts the result of a ledger operation. Any error stops the node, because a restart
    /// rebuilds the ledger.
    pub(crate) fn check_ledger<T>(&self, result: Result<T, LedgerError>) -> Result<T, ApiError> {
        result.map_err(|error| {
            if error.code() == Code::NoSpace {
                self.room.note_full();
            }
            self.fail(error_chain(&error))
        })
    }

    /// Converts the result of syncing inline bundles. Any error stops the node.
    pub(crate) fn check_inline_sync<T>(
        &self,
        result: Result<T, InlineBundleError>,
    ) -> Result<T, ApiError> {
        result.map_err(|error| self.fail(error_chain(&error)))
    }

    /// Stops the node, and returns an error that directs the client to another coordinator.
    fn fail(&self, reason: String) -> ApiError {
        let error = stopping_error(&reason);
        self.fatal.send_if_modified(|fatal| {
            let is_first = fatal.is_none();
            fatal.get_or_insert(reason);
            is_first
        });
        error
    }

    /// Fails once a durable write has failed, because nothing may be acknowledged after that.
    pub(crate) fn ensure_not_failed(&self) -> Result<(), ApiError> {
        self.fatal.borrow().as_ref().map_or(Ok(()), |reason| Err(stopping_error(reason)))
    }
}

impl BundleManager {
    /// Converts the result of storing a snapshot from the leader. A local disk error stops the
    /// node, because the leader would otherwise resend the snapshot forever.
    pub(crate) fn check_snapshot_write<T>(
        &self,
        result: Result<T, ApiError>,
    ) -> Result<T, ApiError> {
        result.map_err(|error| match error.code() {
            Code::LocalIo | Code::NoSpace => self.inner.fail(error.message().to_owned()),
            _ => error,
        })
    }

    /// Waits until a durable write has failed, and returns the reason. The node must then exit
    /// (R3).
    pub(crate) async fn failed(&self) -> String {
        let mut fatal = self.inner.fatal.subscribe();
        match fatal.wait_for(Option::is_some).await {
            Ok(reason) => reason.clone().unwrap_or_default(),
            Err(_) => "the bundle manager has stopped".to_owned(),
        }
    }
}

fn stopping_error(reason: &str) -> ApiError {
    ApiError::new(
        Code::Unavailable,
        format!(
            "this coordinator is stopping because its disk failed ({reason}); use another coordinator"
        ),
    )
}

/// Converts a non-fatal write error. A conflict between two writers, which a canceled request can
/// cause by finishing late, is retryable.
fn non_fatal_error(error: BundleError) -> ApiError {
    match error {
        BundleError::NotBegun { .. } | BundleError::WrongOffset { .. } => {
            ApiError::new(Code::Unavailable, error_chain(&error))
        }
        error => store_error(error),
    }
}

#[cfg(test)]
mod tests {
    use proto_types::BundleId;

    use super::*;

    fn io_error(number: i32) -> BundleError {
        let source = io::Error::from_raw_os_error(number);
        BundleError::Io { action: "sync", path: "x".into(), source }
    }

    #[test]
    fn only_failed_writes_are_fatal() {
        assert!(is_fatal(&io_error(5)), "EIO");
        assert!(is_fatal(&io_error(30)), "EROFS");
        assert!(!is_fatal(&io_error(28)), "ENOSPC is refused");
        assert!(!is_fatal(&io_error(122)), "EDQUOT is refused");
        assert!(!is_fatal(&io_error(24)), "EMFILE passes");
        let id = BundleId::ZERO;
        assert!(!is_fatal(&BundleError::NoSpace { id, free_bytes: 0, reserve_bytes: 1 }));
        assert!(!is_fatal(&BundleError::WrongDigest { id, found: id }));
    }

    #[test]
    fn a_bad_sector_is_damage_unlike_emfile() {
        assert!(is_damage(&io_error(5)));
        assert!(!is_damage(&io_error(24)));
        assert!(is_damage(&BundleError::Damaged { id: BundleId::ZERO, found: BundleId::ZERO }));
    }

    #[test]
    fn writers_in_conflict_get_retryable_error() {
        let error =
            non_fatal_error(BundleError::WrongOffset { id: BundleId::ZERO, have: 1, offset: 2 });
        assert!(error.is_retryable());
    }
}
