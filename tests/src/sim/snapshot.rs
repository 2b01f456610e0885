//! Requests a coordinator snapshot as `strongroom snapshot save` does, and decodes it. It must
//! contain everything that was acknowledged before the request (invariant S1).

use std::time::Duration;

use coordinator_core::{State, codec};
use proto::fleet_client::FleetClient;
use proto::v1::fleet_client::FleetClient as FleetService;
use proto::v1::snapshot_part::Part;
use proto::{ApiError, v1};
use proto_types::Code;

/// Maximum time to wait for the coordinator's next message.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// Downloads a snapshot and returns its state. Fails if the stream ends without the final `Seal`
/// part.
pub async fn save(client: &FleetClient) -> Result<State, ApiError> {
    let (channel, _) = client.channel();
    let request = v1::SaveSnapshotRequest {
        include_bundles: false,
        from_leader: false,
        level_max: proto_types::Level::NEWEST.get().into(),
    };
    let silent = |_| ApiError::new(Code::DeadlineExceeded, "the snapshot did not go on");
    let asking = async { FleetService::new(channel).save_snapshot(request).await };
    let answer = tokio::time::timeout(IDLE_TIMEOUT, asking).await.map_err(silent)?;
    let mut parts = answer.map_err(ApiError::from)?.into_inner();
    let (mut name, mut state) = (String::new(), Vec::new());
    loop {
        let next = tokio::time::timeout(IDLE_TIMEOUT, parts.message()).await.map_err(silent)?;
        match next.map_err(ApiError::from)?.and_then(|part| part.part) {
            Some(Part::Entry(entry)) => name = entry.name,
            Some(Part::Data(data)) if name == "state.bin" => state.extend_from_slice(&data),
            Some(Part::Data(_) | Part::LeaderAddress(_)) => {}
            Some(Part::Seal(_)) => break,
            None => {
                return Err(ApiError::new(Code::Unavailable, "the snapshot came without its seal"));
            }
        }
    }
    codec::read_state(&mut &state[..]).map_err(|e| ApiError::new(Code::Damaged, e.to_string()))
}
