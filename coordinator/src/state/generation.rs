//! Derives the fleet's generation, which changes when the coordinators are restored from a
//! snapshot. Every response carries it, so that clients can reject superseded coordinators
//! (`proto::fleet_client::generation`).
//!
//! The time of a restore is encoded in the restore's ID, so the state needs no extra row for it.

use coordinator_core::State;
use proto::env::Env;
use proto::fleet_client::generation::Generation;
use proto_types::{LeaseId, LogTime};

/// Prefix that marks an ID as containing a timestamp. Older versions used random IDs, of which
/// about one in many millions has both this prefix and a plausible time.
const TIMESTAMP_PREFIX: [u8; 2] = *b"at";
const TIME: std::ops::Range<usize> = 2..8;
/// Plausible restore times: the years 2026 to 2100, in Unix milliseconds.
const PLAUSIBLE_TIMES_MS: std::ops::Range<u64> = 1_767_225_600_000..4_102_444_800_000;

/// Returns an ID for a restore that begins now.
pub(crate) fn restore_id(env: &Env) -> LeaseId {
    let mut bytes = *LeaseId::random(&*env.random).as_bytes();
    bytes[..TIMESTAMP_PREFIX.len()].copy_from_slice(&TIMESTAMP_PREFIX);
    bytes[TIME].copy_from_slice(&env.clock.now().as_millis().to_be_bytes()[2..]);
    LeaseId::from_bytes(bytes)
}

fn restored_at(id: LeaseId) -> Option<LogTime> {
    let bytes = id.as_bytes();
    let millis = bytes[TIME].iter().fold(0, |all, byte| all << 8 | u64::from(*byte));
    let is_time = bytes.starts_with(&TIMESTAMP_PREFIX) && PLAUSIBLE_TIMES_MS.contains(&millis);
    is_time.then(|| LogTime::from_millis(millis))
}

/// Returns the time at which the fleet's current Raft log began, if it is known.
pub(crate) fn log_began(state: &State) -> Option<LogTime> {
    let fleet = state.fleet()?;
    fleet.restored_from.map_or(Some(fleet.created), restored_at)
}

/// Returns the fleet's generation, or `None` if it has no clusters. An empty fleet may be about to
/// be restored, so clients that know the earlier generation wait for the new one.
pub(crate) fn of(state: &State) -> Option<Generation> {
    state.clusters().next()?;
    let fleet = state.fleet()?;
    let restored = fleet.restored_from.and_then(restored_at);
    Some(Generation { number: fleet.generation, restored })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generation_reads_restore_time_and_ignores_random_ids() {
        let env = Env::system();
        let before = env.clock.now();
        let at = restored_at(restore_id(&env)).unwrap();
        assert!(before <= at && at <= env.clock.now(), "{at:?}");
        assert_ne!(restore_id(&env), restore_id(&env));
        assert_eq!(restored_at(LeaseId::from_bytes([7; 16])), None);
        assert_eq!(restored_at(LeaseId::from_bytes(*b"atatatatatatatat")), None);
        assert_eq!(of(&State::new()), None);
    }
}
