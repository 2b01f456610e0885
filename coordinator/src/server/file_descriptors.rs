//! Fits the connection and upload limits to the process's open file limit.
//!
//! Each connection uses a file descriptor, and a coordinator that has none left for its log must
//! exit.

use proto::ApiError;
use proto_types::Code;

use coordinator_config::Limits;

/// Minimum open file limit required to start.
const OPEN_FILES_MIN: u64 = 64;
/// Descriptors reserved for the coordinator's own files, capped at half of the limit.
const RESERVED_DESCRIPTORS: u64 = 2048;
/// Descriptors reserved per upload. An upload opens a file here and on each peer, and the peers'
/// uploads open files here.
const DESCRIPTORS_PER_UPLOAD: u64 = 8;

/// Lowers `limits` to fit `open_max` open files. Fails if that is too few to run a coordinator.
pub fn fit(limits: Limits, open_max: u64) -> Result<Limits, ApiError> {
    if open_max < OPEN_FILES_MIN {
        return Err(ApiError::new(
            Code::InvalidConfig,
            format!(
                "this process is limited to {open_max} open files, but a coordinator needs at \
                 least {OPEN_FILES_MIN}; raise the hard limit (LimitNOFILE= in the systemd unit, --ulimit \
                 nofile= for a container, `ulimit -Hn` in a shell)"
            ),
        ).with_flags());
    }
    let for_uploads = (limits.uploads_max as u64).saturating_mul(DESCRIPTORS_PER_UPLOAD);
    let own = RESERVED_DESCRIPTORS.max(for_uploads).min(open_max / 2);
    let at_most =
        |wanted: usize, room: u64| wanted.min(usize::try_from(room).unwrap_or(usize::MAX));
    let fitting = Limits {
        connections_max: at_most(limits.connections_max, open_max - own),
        uploads_max: at_most(limits.uploads_max, own / DESCRIPTORS_PER_UPLOAD),
        ..limits
    };
    if fitting.connections_max < limits.connections_max || fitting.uploads_max < limits.uploads_max
    {
        tracing::warn!(
            event = "few_files",
            open_max,
            connections_max = fitting.connections_max,
            uploads_max = fitting.uploads_max,
            "this process is limited to {open_max} open files, so it accepts fewer concurrent \
             connections or uploads than configured (limits.connections_max = {}, \
             limits.uploads_max = {}); raise the hard limit",
            limits.connections_max,
            limits.uploads_max
        );
    }
    Ok(fitting)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_leave_handles_for_the_coordinators_own_files() {
        let wanted = Limits::default();
        for (open_max, connections, uploads) in [
            (64, 32, 4),
            (1024, 512, 64),
            (4096, 2048, 64),
            (10_240, 8192, 64),
            (u64::MAX, 8192, 64),
        ] {
            let fitting = fit(wanted, open_max).unwrap();
            assert_eq!((fitting.connections_max, fitting.uploads_max), (connections, uploads));
        }
        let many = Limits { uploads_max: 1000, ..wanted };
        assert_eq!(fit(many, 65_536).unwrap().uploads_max, 1000);
        let few = Limits { connections_max: 10, uploads_max: 2, ..wanted };
        let fitting = fit(few, 1024).unwrap();
        assert_eq!((fitting.connections_max, fitting.uploads_max), (10, 2), "as configured");
        let error = fit(wanted, 63).unwrap_err();
        assert!(error.message().contains("63 ") && error.message().contains("LimitNOFILE"));
    }
}
