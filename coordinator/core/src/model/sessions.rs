//! The state row for a client session, which caches the outcomes of the client's latest writes so
//! that a retry is not applied twice.

use imbl::OrdMap;
use proto_types::LogTime;

use super::outcome::Outcome;

/// The cached results of a client's latest writes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Session {
    /// Log time of the last request.
    pub last_used: LogTime,
    /// The highest request number whose result was evicted. Requests up to this number are
    /// rejected.
    pub forgotten: u64,
    /// Results by request number, at most [`crate::limits::SESSION_RESULTS_MAX`].
    pub results: OrdMap<u64, Outcome>,
    /// The known digests of the requests in `results`.
    pub digests: OrdMap<u64, u64>,
    /// The automation user who began the session, which ends with its revocation. Otherwise empty.
    pub automation: String,
}
