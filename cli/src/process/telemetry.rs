//! Sets up text or JSON logging to standard error. Metrics are implemented in the servers.

use client::{Error, Result};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::{LevelFilter, ParseError};

use crate::global_args::LogFormat;
use crate::process::log_file::{self, LogWriter};

/// Silences openraft, which warns about an unreachable peer several times per second, and the TLS
/// verifier, whose errors are reported by its callers.
const QUIET_DIRECTIVE: &str = "openraft=error,rustls_platform_verifier=off";

/// Known log targets: strongroom's crates and the libraries that log about connections.
const KNOWN_TARGETS: [&str; 22] = [
    "agent",
    "backup",
    "source",
    "bundle",
    "cli",
    "client",
    "coordinator",
    "coordinator_core",
    "proto",
    "proto_types",
    "storage",
    "storage_bucket",
    "strongroom",
    "openraft",
    "tonic",
    "h2",
    "hyper",
    "hyper_util",
    "rustls",
    "tower",
    "kube_client",
    "object_store",
];

/// Initializes logging with the user's `filter`, or with `usual` if there is none. Fails if the
/// filter is invalid.
pub fn start(format: LogFormat, filter: Option<&str>, usual: &str) -> Result<()> {
    let filter = parse_filter(filter.unwrap_or(usual)).map_err(|error| {
        Error::usage(format!("invalid --log-level {:?}: {error}", filter.unwrap_or(usual)))
            .with_remedy(
                "use error, warn, info, debug or trace, or a filter such as `info,openraft=warn`",
            )
    })?;
    log_file::init();
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(|| LogWriter)
        .with_ansi(crate::output::color::is_enabled(&std::io::stderr()))
        // Write errors would be printed to standard error, which has just failed, and that would
        // panic.
        .log_internal_errors(false);
    match format {
        LogFormat::Text => builder.with_target(false).init(),
        LogFormat::Json => builder.json().flatten_event(true).with_current_span(false).init(),
    }
    report_panics();
    Ok(())
}

/// Parses a user's log filter. A bare word that is not a level selects only that target, so an
/// unknown word is rejected instead of silencing the log.
fn parse_filter(text: &str) -> std::result::Result<EnvFilter, String> {
    let parts = text.split(',').map(str::trim).map(|part| {
        let is_word = !part.is_empty() && !part.contains(['=', '[', ':']);
        // Accept the name that syslog and Python use.
        if part.eq_ignore_ascii_case("warning") {
            Ok("warn")
        } else if is_word && part.parse::<LevelFilter>().is_err() && !KNOWN_TARGETS.contains(&part)
        {
            Err(format!("{part:?} is not a log level"))
        } else {
            Ok(part)
        }
    });
    let parts = parts.collect::<std::result::Result<Vec<_>, _>>()?;
    let text = parts.into_iter().map(with_related_packages).collect::<Vec<_>>().join(",");
    build_filter(&text).map_err(|error| error.to_string())
}

/// Extends a directive for `agent` to the packages that do the agent's work. Targets match by
/// prefix, so `source` covers every kind of source.
fn with_related_packages(directive: &str) -> String {
    match directive.strip_prefix("agent") {
        Some(level) if level.is_empty() || level.starts_with('=') => {
            format!("{directive},backup{level},source{level}")
        }
        _ => directive.to_owned(),
    }
}

/// Builds the filter. openraft stays quiet unless the filter names it or enables a level more
/// verbose than `info`.
fn build_filter(text: &str) -> std::result::Result<EnvFilter, ParseError> {
    let filter = EnvFilter::try_new(text)?;
    if filter.max_level_hint().is_none_or(|most| most > LevelFilter::INFO) {
        return Ok(filter);
    }
    EnvFilter::try_new(format!("{QUIET_DIRECTIVE},{text}"))
}

/// Installs a panic hook that logs a panic as a single line.
fn report_panics() {
    std::panic::set_hook(Box::new(|info| {
        let place = info.location().map(ToString::to_string).unwrap_or_default();
        let message = info.payload_as_str().unwrap_or("panic without a message");
        tracing::error!(place, "{message}");
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_log_level_is_rejected() {
        for (text, expected) in [
            ("warning", Ok("warn")),
            ("WARNING", Ok("warn")),
            ("info", Ok("info")),
            ("DEBUG", Ok("debug")),
            ("off", Ok("off")),
            ("agent", Ok("agent,backup,source")),
            ("warning,agent=debug", Ok("warn,agent=debug,backup=debug,source=debug")),
            ("kube=trace", Ok("kube=trace")),
            ("wran", Err("\"wran\"")),
            ("info,inf", Err("\"inf\"")),
            ("error,agent=lots", Err("")),
        ] {
            let same = |expected: &str| build_filter(expected).unwrap().to_string();
            match (parse_filter(text), expected) {
                (Ok(filter), Ok(expected)) => {
                    assert_eq!(filter.to_string(), same(expected), "{text}");
                }
                (Err(error), Err(expected_text)) => {
                    assert!(error.contains(expected_text), "{text}: {error}");
                }
                (read, _) => panic!("{text}: {read:?}"),
            }
        }
    }

    #[test]
    fn raft_library_is_quiet_unless_requested() {
        for (text, has) in [
            ("info", "openraft=error"),
            ("warn", "openraft=error"),
            ("info,openraft=warn", "openraft=warn"),
            ("openraft=info,error", "openraft=info"),
        ] {
            let filter = build_filter(text).unwrap().to_string();
            assert_eq!(
                filter.split(',').find(|pair| pair.contains("openraft")),
                Some(has),
                "{text}"
            );
        }
        for text in ["debug", "trace"] {
            assert_eq!(build_filter(text).unwrap().to_string(), text);
        }
    }
}
