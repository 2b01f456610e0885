//! The user's request that the current task serves.

use proto::EncodedRequest;
use proto_types::Sha256;

tokio::task_local! {
    /// The current request, if a user sent it. Spawned tasks do not inherit it.
    pub(super) static CALL: UserCall;
}

pub(super) struct UserCall {
    pub(super) user: String,
    pub(super) method: &'static str,
    pub(super) message: EncodedRequest,
}

/// Returns a hash of the current request and its user, or zero if the caller is not a user.
pub(crate) fn digest() -> u64 {
    let digest = CALL.try_with(|UserCall { user, method, message }| {
        let head = format!("{user} {method}\0");
        let parts = [vec![head.as_bytes()], message.sorted_fields()].concat();
        let hash = Sha256::digest_parts(&parts);
        u64::from_be_bytes(std::array::from_fn(|at| hash[at])).max(1)
    });
    digest.unwrap_or(0)
}
