//! How many of the files that this process may have open are for connections. Each takes one, and a coordinator
//! that has none left for its log has to end.

use proto::ApiError;
use proto_types::Code;

use crate::config::Limits;

/// With fewer it does not start.
const LEAST: u64 = 64;
/// So many are for its own files, or half of all where there are few.
const OWN: u64 = 2048;
/// An upload is a file here and on each peer, and those of the peers are files here.
const OWN_PER_UPLOAD: u64 = 8;

/// The limits of a process that may have `open_max` files open.
///
/// # Errors
/// When that is too few for any coordinator.
pub fn fit(limits: Limits, open_max: u64) -> Result<Limits, ApiError> {
    if open_max < LEAST {
        return Err(ApiError::new(
            Code::InvalidConfig,
            format!(
                "this process is limited to {open_max} open files, but a coordinator needs at \
                 least {LEAST}; raise the hard limit (LimitNOFILE= in the systemd unit, --ulimit \
                 nofile= for a container, `ulimit -Hn` in a shell)"
            ),
        ));
    }
    let for_uploads = (limits.uploads_max as u64).saturating_mul(OWN_PER_UPLOAD);
    let own = OWN.max(for_uploads).min(open_max / 2);
    let at_most =
        |wanted: usize, room: u64| wanted.min(usize::try_from(room).unwrap_or(usize::MAX));
    let fitting = Limits {
        connections_max: at_most(limits.connections_max, open_max - own),
        uploads_max: at_most(limits.uploads_max, own / OWN_PER_UPLOAD),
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
        assert_eq!((fitting.connections_max, fitting.uploads_max), (10, 2), "what was asked for");
        let error = fit(wanted, 63).unwrap_err();
        assert!(
            error.message().contains("63 open files") && error.message().contains("LimitNOFILE")
        );
    }
}
