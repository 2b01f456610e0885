//! Builds the error with which a coordinator exits after a fatal storage failure (invariant R3),
//! including recovery steps.
//!
//! Operating system errors are not reported as internal errors.

use proto::ApiError;
use proto_types::Code;

/// Logs the failure and returns the error to exit with.
pub(crate) fn fatal(reason: &str) -> ApiError {
    tracing::error!(
        event = "fatal",
        reason,
        "cannot write durably to disk; stopping this coordinator"
    );
    let (code, remedy) = os_error_remedy(reason).unwrap_or((Code::Internal, "check its log"));
    ApiError::new(
        code,
        format!(
            "this coordinator stopped because it can no longer store data safely: {reason}. The \
             other coordinators keep running. To recover, {remedy}, then start it again"
        ),
    )
}

/// Returns the error code and suggested fix for the OS error number in `reason`.
fn os_error_remedy(reason: &str) -> Option<(Code, &'static str)> {
    let remedy = match proto::os_error_number(reason)? {
        28 | 122 => {
            return Some((
                Code::NoSpace,
                "free up space or inodes (`df -h`, `df -i`) on the disk that holds data_dir",
            ));
        }
        23 | 24 => {
            "raise its open file limit (LimitNOFILE= in the systemd unit, --ulimit nofile= for a \
             container) and check for other processes with many open files"
        }
        27 => "remove its file size limit (LimitFSIZE=, `ulimit -f`)",
        1 | 13 => "make the user that it runs as the owner of all files in data_dir (`chown -R`)",
        5 | 30 | 74 | 117 => {
            "check the kernel log (`dmesg`) and repair the disk or file system, which is failing \
             or read-only"
        }
        _ => "fix the operating system error",
    };
    Some((Code::LocalIo, remedy))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_os_errors_report_includes_a_remedy() {
        for (number, code, expected) in [
            (28, Code::NoSpace, "df -h"),
            (24, Code::LocalIo, "LimitNOFILE"),
            (5, Code::LocalIo, "dmesg"),
            (13, Code::LocalIo, "chown"),
        ] {
            let cause = std::io::Error::from_raw_os_error(number);
            let error = fatal(&format!("cannot write x: {cause}: the log's thread has ended"));
            assert_eq!(error.code(), code);
            assert!(error.message().contains(expected), "{}", error.message());
            assert!(error.message().ends_with("again"), "{}", error.message());
        }
        assert_eq!(fatal("the state machine has ended").code(), Code::Internal);
    }
}
