//! Object store errors, with the store's message and a suggested fix for known causes.

use std::error::Error;
use std::io;

use proto_types::Code;

use super::open::Scheme;
use super::s3_client::AnyError;

/// Maximum length of a store's error message, which may include a whole response.
const REASON_BYTES_MAX: usize = 400;

/// Identifies the request in the error for a store that does not implement it.
pub(super) const CONDITIONAL_WRITE: &str = "a write with If-None-Match";

/// Advice for a service that encounters a read-only directory.
pub const READ_ONLY_ADVICE: &str = "under systemd, add the directory to ReadWritePaths= in a drop-in (`systemctl edit \
     strongroom-coordinator`)";

/// Error codes with which stores reject the credentials themselves, regardless of the operation.
const CREDENTIAL_ERRORS: [&str; 5] = [
    "InvalidAccessKeyId",
    "SignatureDoesNotMatch",
    "ExpiredToken",
    "InvalidToken",
    "AuthenticationFailed",
];

/// Error codes with which S3 and Azure refuse to read an object in an archive storage class.
const ARCHIVE_ERRORS: [&str; 3] = ["InvalidObjectState", "BlobArchived", "BlobBeingRehydrated"];

/// An operation on the store. Each requires its own permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum BucketOperation {
    Read,
    List,
    Write,
    Delete,
    ReadVersion,
    ListVersions,
    ReadLockSettings,
    Lock,
}

impl BucketOperation {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::List => "list",
            Self::Write => "write",
            Self::Delete => "delete",
            Self::ReadVersion => "read an earlier version of",
            Self::ListVersions => "list the object versions in",
            Self::ReadLockSettings => "read the Object Lock configuration of",
            Self::Lock => "extend the lock of",
        }
    }

    /// Returns the provider's name for the required permission.
    const fn required_permission(self, scheme: Scheme) -> Option<&'static str> {
        Some(match (scheme, self) {
            (Scheme::S3, Self::Read) => "s3:GetObject",
            (Scheme::S3, Self::List) => "s3:ListBucket",
            (Scheme::S3, Self::Write) => "s3:PutObject",
            (Scheme::S3, Self::Delete) => "s3:DeleteObject",
            (_, Self::ReadVersion) => "s3:GetObjectVersion",
            (_, Self::ListVersions) => "s3:ListBucketVersions",
            (_, Self::ReadLockSettings) => "s3:GetBucketObjectLockConfiguration",
            (_, Self::Lock) => "s3:PutObjectRetention and s3:GetObjectRetention",
            (Scheme::Gcs, Self::Read) => "storage.objects.get",
            (Scheme::Gcs, Self::List) => "storage.objects.list",
            (Scheme::Gcs, Self::Write) => {
                "storage.objects.create and storage.multipartUploads.create"
            }
            (Scheme::Gcs, Self::Delete) => "storage.objects.delete",
            (Scheme::Azure, Self::Read | Self::List) => {
                "the role Storage Blob Data Reader or Storage Blob Data Contributor"
            }
            (Scheme::Azure, _) => "the role Storage Blob Data Contributor",
            (Scheme::File, _) => return None,
        })
    }
}

/// The underlying cause of a bucket error.
#[derive(Debug, thiserror::Error)]
pub(super) enum BucketErrorCause {
    #[error("{}", reason(.0))]
    Store(Box<object_store::Error>),
    /// Detected by strongroom and not reported by the store.
    #[error("{1}")]
    Own(Code, String),
}

impl From<object_store::Error> for BucketErrorCause {
    fn from(error: object_store::Error) -> Self {
        Self::Store(Box::new(error))
    }
}

impl From<AnyError> for BucketErrorCause {
    fn from(source: AnyError) -> Self {
        object_store::Error::Generic { store: "S3", source }.into()
    }
}

/// The error for a failed bucket operation. Its message is self-contained. The store's reason and
/// the suggested fix precede the request's details, because findings truncate long messages.
#[derive(Debug, thiserror::Error)]
#[error("cannot {} {what}: {summary}{cause}", action.as_str())]
pub struct BucketError {
    action: BucketOperation,
    what: String,
    summary: String,
    cause: BucketErrorCause,
}

impl BucketError {
    pub(super) fn new(
        action: BucketOperation,
        what: String,
        scheme: Scheme,
        cause: BucketErrorCause,
    ) -> Self {
        let summary = match &cause {
            BucketErrorCause::Store(error) => [store_reason(error), advice(error, action, scheme)],
            BucketErrorCause::Own(..) => [None, None],
        };
        let summary = summary.into_iter().flatten().map(|part| part + "; ").collect();
        Self { action, what, summary, cause }
    }

    /// Returns `true` if the object does not exist.
    pub fn is_not_found(&self) -> bool {
        self.code() == Code::BundleNotFound
    }

    /// Returns `true` if the object exists, but is in an archive storage class.
    pub fn is_archived(&self) -> bool {
        matches!(&self.cause, BucketErrorCause::Store(error) if is_archived(error))
    }

    /// Returns the stable error code.
    pub fn code(&self) -> Code {
        match &self.cause {
            BucketErrorCause::Own(code, _) => *code,
            BucketErrorCause::Store(error) => match **error {
                object_store::Error::NotFound { .. } if self.action == BucketOperation::Read => {
                    Code::BundleNotFound
                }
                // Azure responds with 409, as it does for an object that already exists.
                _ if is_archived(error) => Code::Unavailable,
                object_store::Error::AlreadyExists { .. }
                | object_store::Error::Precondition { .. } => Code::AlreadyExists,
                _ => Code::Unavailable,
            },
        }
    }
}

fn is_archived(error: &object_store::Error) -> bool {
    let text = error.to_string();
    ARCHIVE_ERRORS.iter().any(|code| text.contains(code))
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(error.source(), |cause| (*cause).source())
}

fn cut(text: &str) -> String {
    let kept = &text[..text.floor_char_boundary(REASON_BYTES_MAX)];
    let rest = if kept.len() < text.len() { "…" } else { "" };
    format!("{}{rest}", kept.replace(['\n', '\r'], " "))
}

/// Returns the error's message without the store's XML document, truncated if it is long, followed
/// by the causes that it does not already include.
pub(super) fn reason(error: &object_store::Error) -> String {
    let mut error_text = error.to_string();
    let mut text = cut(without_xml(&error_text));
    for cause in causes(error).map(ToString::to_string) {
        if !error_text.contains(&cause) {
            text = format!("{text}: {}", cut(without_xml(&cause)));
            error_text.push_str(&cause);
        }
    }
    text
}

fn without_xml(text: &str) -> &str {
    let start = xml_element(text, "Code").and(text.find("<?xml").or_else(|| text.find("<Error>")));
    start.map_or(text, |start| text[..start].trim_end_matches([':', ' ', '\u{feff}']))
}

/// Returns the content of the first XML element with this name.
pub(super) fn xml_element<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let (_, rest) = text.split_once(&format!("<{name}>"))?;
    Some(rest.split_once(&format!("</{name}>"))?.0)
}

/// Returns the code and message of the store's XML error document. Google explains in `Details`.
fn store_reason(error: &object_store::Error) -> Option<String> {
    let text = error.to_string();
    let message = xml_element(&text, "Details").or_else(|| xml_element(&text, "Message"));
    let reason = format!("{}: {}", xml_element(&text, "Code")?, message.unwrap_or_default());
    let quotes = ["&#39;", "&#34;", "&apos;", "&quot;"];
    let reason = quotes.iter().fold(reason, |text, quote| text.replace(quote, "'"));
    Some(cut(reason.trim_end_matches([':', ' ', '.'])))
}

/// Returns a suggested fix for a known error. It matches on the message because `object_store` has
/// variants for only some errors, and none for failed lists and deletes.
fn advice(error: &object_store::Error, action: BucketOperation, scheme: Scheme) -> Option<String> {
    let mut kinds = causes(error).filter_map(|cause| cause.downcast_ref::<io::Error>());
    if kinds.any(|cause| cause.kind() == io::ErrorKind::ReadOnlyFilesystem) {
        return Some(format!("the file system is read-only; {READ_ONLY_ADVICE}"));
    }
    let text = error.to_string();
    let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
    if is_archived(error) {
        let advice = "the object is archived: move it back to a storage class that allows \
                      immediate reads, and remove the lifecycle rule that archived it";
        return Some(advice.into());
    }
    if has(&CREDENTIAL_ERRORS) {
        return Some(
            "the object store rejected the credentials: they are wrong or have expired".into(),
        );
    }
    if has(&["RequestTimeTooSkewed"]) {
        return Some(
            "this machine's clock differs too much from the object store's: correct the clock"
                .into(),
        );
    }
    if has(&["must be made to API port"]) {
        return Some("`endpoint` has the port of the web console: use the S3 API port".into());
    }
    if has(&["AuthorizationHeaderMalformed", "PermanentRedirect", "incorrectly configured region"])
    {
        return Some("`region` is missing or wrong: set it to the bucket's region".into());
    }
    if has(&["NoSuchBucket", "ContainerNotFound"]) {
        let advice = "the bucket does not exist: create it or correct its name, and check that \
                      `endpoint` has no path";
        return Some(advice.into());
    }
    if action == BucketOperation::List && has(&["404 Not Found"]) {
        let advice = "there is no bucket at this address: remove any path, such as the bucket's name, from \
             `endpoint`";
        return Some(advice.into());
    }
    if has(&[CONDITIONAL_WRITE]) && !is_checksum_unsupported(error) {
        let advice = "the object store does not support conditional writes: use another store \
                      (docs/buckets.md#bucket-requirements)";
        return Some(advice.into());
    }
    if let Some(right) = ["kms:Decrypt", "kms:GenerateDataKey"].iter().find(|it| has(&[it])) {
        return Some(format!("the account needs {right} on the bucket's KMS key"));
    }
    if has(&["403 Forbidden", "AccessDenied"]) {
        return action
            .required_permission(scheme)
            .map(|right| format!("the account needs {right} on this bucket"));
    }
    if scheme == Scheme::S3 && action == BucketOperation::Write && has(&["Content-MD5"]) {
        let advice = "Object Lock requires a checksum with every write: remove \
             AWS_REQUEST_CHECKSUM_CALCULATION from the credentials";
        return Some(advice.into());
    }
    is_checksum_unsupported(error).then(|| {
        "the object store does not support checksums: set \
         AWS_REQUEST_CHECKSUM_CALCULATION=when_required"
            .into()
    })
}

/// Returns `true` if the store rejected a write because of its checksum header, as some
/// S3-compatible stores do.
pub(super) fn is_checksum_unsupported(error: &object_store::Error) -> bool {
    let text = error.to_string().to_ascii_lowercase();
    let refusals = ["notimplemented", "not implemented", "unsupported", "not supported"];
    text.contains("x-amz-checksum") && refusals.iter().any(|word| text.contains(word))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archived_object_is_neither_missing_nor_forbidden() {
        let path = || "object".to_owned();
        let body =
            |status: &str, code: &str| format!("{status}: <Error><Code>{code}</Code></Error>");
        let denied = |code: &str| object_store::Error::PermissionDenied {
            path: path(),
            source: body("403 Forbidden", code).into(),
        };
        let source = body("409 Conflict", "BlobArchived").into();
        for (scheme, error, is_archived) in [
            (Scheme::S3, denied("InvalidObjectState"), true),
            (Scheme::Azure, object_store::Error::AlreadyExists { path: path(), source }, true),
            (Scheme::S3, denied("AccessDenied"), false),
        ] {
            let error = BucketError::new(BucketOperation::Read, path(), scheme, error.into());
            assert_eq!((error.is_archived(), error.code()), (is_archived, Code::Unavailable));
            assert_eq!(error.to_string().contains("s3:GetObject"), !is_archived, "{error}");
        }
    }
}
