//! The API error type shared by clients and servers. Its stable code and actionable message are
//! sent over gRPC as `ErrorInfo`, with a retry hint.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use proto_types::Code;
use tonic::Status;
use tonic_types::{ErrorDetails, StatusExt};

use crate::{certificate_time, cli_flags};

/// The `ErrorInfo.domain` of all strongroom errors.
pub const ERROR_DOMAIN: &str = "strongroom";

/// The keys of an error's details.
pub mod detail {
    /// The message without flags and without advice for the command line.
    pub const CAUSE: &str = "cause";
    /// The options that the error is about, separated by commas: `partial,from_snapshot`.
    pub const OPTIONS: &str = "options";
    /// The section of the coordinators' config whose storage failed: `bucket` or `snapshots`.
    pub const CONFIG_SECTION: &str = "config_section";
    /// The URL of a bucket that this process could not read.
    pub const BUCKET_URL: &str = "bucket_url";
    /// The name of a source whose server the agent could not read.
    pub const UNREADABLE_SOURCE: &str = "unreadable_source";
    /// The ID of a backup that has the items that a restore did not find.
    pub const SUGGESTED_BACKUP: &str = "suggested_backup";
    /// The number of the operating system error that caused the error.
    pub const OS_ERROR: &str = "os_error";
    /// Present if the message states that the restore changed nothing.
    pub const UNCHANGED: &str = "unchanged";
    /// Present if the caller's SSO session has ended, so that the user must log in again.
    pub const SSO_SESSION_ENDED: &str = "sso_session_ended";
}

/// The error of a failed API call.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApiError {
    code: Code,
    message: String,
    /// Sent as `ErrorInfo` metadata. The pointer keeps results small.
    metadata: Option<Arc<BTreeMap<String, String>>>,
}

impl ApiError {
    /// Creates an error with a code and a human-readable message.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self { code, message: message.into(), metadata: None }
    }

    /// Adds a machine-readable value, so that clients do not have to parse the message.
    #[must_use]
    pub fn with_metadata(mut self, key: &'static str, value: impl ToString) -> Self {
        let metadata = Arc::make_mut(self.metadata.get_or_insert_default());
        metadata.insert(key.to_owned(), value.to_string());
        self
    }
    /// Declares that the message names CLI flags, and derives [`Self::cause`] from it. Use
    /// [`Self::with_flags_in`] if the message contains unquoted user text, such as a path.
    #[must_use]
    pub fn with_flags(self) -> Self {
        let message = self.message.clone();
        self.with_flags_in(&message)
    }
    /// Like [`Self::with_flags`], for the flags in one part of the message. The rest is unchanged.
    #[must_use]
    pub fn with_flags_in(mut self, part: &str) -> Self {
        let (rewritten, mut options) = cli_flags::rewrite(part);
        if !options.is_empty() {
            options.extend(self.metadata(detail::OPTIONS).map(str::to_owned));
            self = self.with_metadata(detail::OPTIONS, options.join(","));
        }
        let cause = self.cause().replacen(part, &rewritten, 1);
        if cause == self.cause() { self } else { self.with_metadata(detail::CAUSE, cause) }
    }
    /// Returns an error with the same details, whose `message` quotes this error's message.
    #[must_use]
    pub fn wrapped(&self, code: Code, message: impl Into<String>) -> Self {
        let message: String = message.into();
        let cause = self.metadata(detail::CAUSE).map(|it| message.replacen(&self.message, it, 1));
        let wrapped = Self { code, message, metadata: self.metadata.clone() };
        match cause {
            Some(cause) => wrapped.with_metadata(detail::CAUSE, cause),
            None => wrapped,
        }
    }
    /// Adds the details of `cause`, which the message quotes, or of an error in its source chain.
    #[must_use]
    pub fn caused_by(self, cause: &(dyn std::error::Error + 'static)) -> Self {
        for error in std::iter::successors(Some(cause), |&error| error.source()) {
            let io = error.downcast_ref::<std::io::Error>();
            let inner = io.and_then(|io| io.get_ref()?.downcast_ref::<Self>());
            if let Some(inner) = inner.or_else(|| error.downcast_ref::<Self>()) {
                return inner.wrapped(self.code, self.message);
            }
            if let Some(number) = io.and_then(std::io::Error::raw_os_error) {
                return self.with_metadata(detail::OS_ERROR, number);
            }
        }
        self
    }
    /// Adds the number of an operating system error, which a server may send only in the message.
    #[must_use]
    pub fn with_os_error_from_text(self) -> Self {
        match os_error_number(&self.message) {
            Some(number) => self.with_metadata(detail::OS_ERROR, number),
            None => self,
        }
    }
    /// Returns a machine-readable value. [`detail`] lists the keys.
    pub fn metadata(&self, key: &str) -> Option<&str> {
        self.metadata.as_ref()?.get(key).map(String::as_str)
    }
    /// Returns the message for programs, which names no CLI flags.
    pub fn cause(&self) -> &str {
        self.metadata(detail::CAUSE).unwrap_or(&self.message)
    }
    /// Returns the stable error code.
    pub const fn code(&self) -> Code {
        self.code
    }
    /// Returns the message without the code.
    pub fn message(&self) -> &str {
        &self.message
    }
    /// Returns `true` if the same call may succeed later.
    pub const fn is_retryable(&self) -> bool {
        self.code.is_retryable()
    }
    /// Prefixes the message with the operation that failed.
    #[must_use]
    pub fn during(self, what: &str) -> Self {
        self.wrapped(self.code, format!("{what}: {}", self.message))
    }
}

impl fmt::Display for ApiError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for ApiError {}

/// Returns the number of the last operating system error in `text`, as `std::io::Error` prints it.
pub fn os_error_number(text: &str) -> Option<i32> {
    text.rsplit_once("(os error ")?.1.split(')').next()?.parse().ok()
}

const fn grpc_code(code: Code) -> tonic::Code {
    match code {
        Code::Internal | Code::LocalIo => tonic::Code::Internal,
        Code::InvalidArgument | Code::InvalidConfig | Code::ChoiceNeeded => {
            tonic::Code::InvalidArgument
        }
        Code::Unavailable | Code::Busy | Code::AddressInUse => tonic::Code::Unavailable,
        Code::DeadlineExceeded => tonic::Code::DeadlineExceeded,
        Code::Unauthenticated | Code::SsoLoginRefused => tonic::Code::Unauthenticated,
        Code::PermissionDenied | Code::WrongFleet => tonic::Code::PermissionDenied,
        Code::StaleEpoch
        | Code::StaleHead
        | Code::LeaseGone
        | Code::SessionExpired
        | Code::KeyBundleIncomplete
        | Code::BundleNotDurable
        | Code::WrongKey
        | Code::KeyMissing
        | Code::KeyTooShort
        | Code::Conflict
        | Code::LevelTooLow
        | Code::TimeFrozen
        | Code::UploadFirst
        | Code::SsoNotConfigured
        | Code::SsoUnavailable
        | Code::NotReady
        | Code::Rollback => tonic::Code::FailedPrecondition,
        Code::DigestMismatch | Code::BadSignature | Code::WrongCluster => {
            tonic::Code::InvalidArgument
        }
        Code::TooLarge | Code::NoSpace | Code::ResourceExhausted | Code::LimitReached => {
            tonic::Code::ResourceExhausted
        }
        Code::UpdatesGone => tonic::Code::OutOfRange,
        Code::AlreadyExists => tonic::Code::AlreadyExists,
        Code::ClusterNotFound
        | Code::PointNotFound
        | Code::BundleNotFound
        | Code::NothingMatches => tonic::Code::NotFound,
        Code::Damaged | Code::NotEqual | Code::Partial => tonic::Code::DataLoss,
        Code::UnsupportedVersion => tonic::Code::Unimplemented,
    }
}

impl From<ApiError> for Status {
    fn from(error: ApiError) -> Self {
        let mut details = ErrorDetails::new();
        let metadata = error.metadata.as_deref().cloned().unwrap_or_default();
        details.set_error_info(error.code.as_str(), ERROR_DOMAIN, HashMap::from_iter(metadata));
        if error.is_retryable() {
            details.set_retry_info(Some(Duration::from_millis(200)));
        }
        Status::with_error_details(grpc_code(error.code), error.message, details)
    }
}

impl From<Status> for ApiError {
    fn from(status: Status) -> Self {
        let ours = status
            .get_details_error_info()
            .filter(|info| info.domain == ERROR_DOMAIN)
            .and_then(|info| Some((info.reason.parse::<Code>().ok()?, info.metadata)));
        if let Some((code, metadata)) = ours {
            let metadata = (!metadata.is_empty()).then(|| Arc::new(BTreeMap::from_iter(metadata)));
            return Self { code, message: status.message().to_owned(), metadata };
        }
        if let Some(error) = tls_error(&status) {
            return error;
        }
        let code = match status.code() {
            tonic::Code::Unavailable | tonic::Code::Cancelled => Code::Unavailable,
            tonic::Code::DeadlineExceeded => Code::DeadlineExceeded,
            tonic::Code::Unauthenticated => Code::Unauthenticated,
            tonic::Code::PermissionDenied => Code::PermissionDenied,
            tonic::Code::ResourceExhausted => Code::ResourceExhausted,
            // tonic returns this code when a message exceeds the decoder's size limit.
            tonic::Code::OutOfRange => Code::TooLarge,
            tonic::Code::InvalidArgument => Code::InvalidArgument,
            tonic::Code::Unimplemented => Code::UnsupportedVersion,
            // A connection that breaks during a call is reported as `Unknown` or `Internal`.
            tonic::Code::Unknown | tonic::Code::Internal if is_transport_error(&status) => {
                Code::Unavailable
            }
            _ => Code::Internal,
        };
        if code == Code::UnsupportedVersion && status.message().is_empty() {
            return Self::new(code, "the server's version does not support this; upgrade it");
        }
        Self::new(code, message_with_causes(&status)).caused_by(&status)
    }
}

/// Returns `true` if the call failed in the transport and not in the server.
fn is_transport_error(status: &Status) -> bool {
    std::error::Error::source(status).is_some()
        || status.message().contains("h2 protocol error")
        || status.message().contains("transport error")
}

/// Returns the status message followed by the causes in its source chain.
fn message_with_causes(status: &Status) -> String {
    let mut text = status.message().to_owned();
    let mut source = std::error::Error::source(status);
    while let Some(error) = source {
        let more = error.to_string();
        if !text.contains(&more) {
            if !text.is_empty() {
                text.push_str(": ");
            }
            text.push_str(&more);
        }
        source = error.source();
    }
    text
}

/// Converts a TLS handshake failure to an error that explains it to the caller.
pub(crate) fn tls_error(error: &(dyn std::error::Error + 'static)) -> Option<ApiError> {
    certificate_time::find_tls_error(error).map(describe_tls)
}

fn describe_tls(error: &rustls::Error) -> ApiError {
    use rustls::{AlertDescription, CertificateError, Error};
    if let Some(message) = certificate_time::explain(error, "the coordinator's certificate") {
        return ApiError::new(Code::Unauthenticated, message);
    }
    match error {
        Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => ApiError::new(
            Code::WrongFleet,
            "the coordinator belongs to another fleet: its certificate is not signed by the CA \
             that this client trusts; check the address and this client's CA file",
        ),
        Error::InvalidCertificate(
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
        ) => ApiError::new(
            Code::WrongFleet,
            "the server's certificate does not identify a coordinator of this fleet; check the \
             address",
        ),
        Error::AlertReceived(AlertDescription::CertificateRequired) => ApiError::new(
            Code::Unauthenticated,
            "the coordinator requires a client certificate, but none was sent; configure a \
             certificate and key from this fleet",
        ),
        Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => {
            ApiError::new(
                Code::WrongFleet,
                "the coordinator does not trust the CA of this client's certificate: the \
                 certificate belongs to another fleet, or its CA was retired after a rotation",
            )
        }
        // TLS uses the same alert for an expired and a not yet valid certificate.
        Error::AlertReceived(AlertDescription::CertificateExpired) => ApiError::new(
            Code::Unauthenticated,
            "this client's certificate has expired, or the coordinator's clock is wrong: compare \
             the clocks of both hosts (`date`)",
        ),
        other => ApiError::new(Code::Unauthenticated, format!("TLS failed: {other}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_keep_code_message_and_details_over_grpc() {
        for code in Code::ALL {
            let error = ApiError::new(*code, "cluster \"x\" is not known: pass --again");
            assert_eq!(ApiError::from(Status::from(error.clone())), error);
            let error = error.with_flags();
            assert_eq!(error.cause(), "cluster \"x\" is not known");
            let status = Status::from(error.clone());
            assert_eq!(ApiError::from(status.clone()), error);
            assert_eq!(status.get_details_retry_info().is_some(), code.is_retryable());
        }
    }

    #[test]
    fn a_connection_error_keeps_its_details() {
        let cause = ApiError::new(Code::Unavailable, "no kubeconfig; pass --context").with_flags();
        let error = ApiError::from(Status::from_error(Box::new(std::io::Error::other(cause))));
        assert_eq!(error.message(), "no kubeconfig; pass --context");
        assert_eq!(error.cause(), "no kubeconfig");
    }

    #[test]
    fn foreign_statuses_get_a_code() {
        assert_eq!(ApiError::from(Status::unavailable("gone")).code(), Code::Unavailable);
        assert_eq!(ApiError::from(Status::out_of_range("large")).code(), Code::TooLarge);
        assert_eq!(ApiError::from(Status::not_found("x")).code(), Code::Internal);
    }
}
