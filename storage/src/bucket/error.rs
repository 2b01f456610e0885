//! Why something could not be done in a bucket: what the store said, and what mends it where that is known.

use std::error::Error;
use std::io;

use proto_types::Code;

use super::open::Scheme;

/// Of an error of the store, which may quote a whole answer.
const REASON_BYTES_MAX: usize = 400;

/// What a service needs to hear that meets a directory which is read-only.
pub const READ_ONLY_ADVICE: &str = "under systemd, add the directory to ReadWritePaths= in a drop-in (`systemctl edit \
     strongroom-coordinator`)";

/// Words by which stores refuse the credentials themselves, whatever is asked with them.
const STRANGER: [&str; 5] = [
    "InvalidAccessKeyId",
    "SignatureDoesNotMatch",
    "ExpiredToken",
    "InvalidToken",
    "AuthenticationFailed",
];

/// What was asked of the store. An account has the right to each, or has not.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    Read,
    List,
    Write,
    Delete,
}

impl Action {
    const fn word(self) -> &'static str {
        match self {
            Self::Read => "read",
            Self::List => "list",
            Self::Write => "write",
            Self::Delete => "delete",
        }
    }

    /// The right, as its provider spells it.
    const fn right(self, scheme: Scheme) -> Option<&'static str> {
        Some(match (scheme, self) {
            (Scheme::S3, Self::Read) => "s3:GetObject",
            (Scheme::S3, Self::List) => "s3:ListBucket",
            (Scheme::S3, Self::Write) => "s3:PutObject",
            (Scheme::S3, Self::Delete) => "s3:DeleteObject",
            (Scheme::Gcs, Self::Read) => "storage.objects.get",
            (Scheme::Gcs, Self::List) => "storage.objects.list",
            (Scheme::Gcs, Self::Write) => {
                "storage.objects.create and storage.multipartUploads.create"
            }
            (Scheme::Gcs, Self::Delete) => "storage.objects.delete",
            (Scheme::Azure, _) => "the role Storage Blob Data Contributor",
            (Scheme::File, _) => return None,
        })
    }
}

/// What went wrong.
#[derive(Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("{}", reason(.0))]
    Store(Box<object_store::Error>),
    /// Found out here, not by the store.
    #[error("{1}")]
    Own(Code, String),
}

impl From<object_store::Error> for Cause {
    fn from(error: object_store::Error) -> Self {
        Self::Store(Box::new(error))
    }
}

/// Why something could not be done with an object. Its text is all there is to tell: the remedy comes
/// before the store's own words, which findings cut short.
#[derive(Debug, thiserror::Error)]
#[error("cannot {} {what}: {advice}{cause}", action.word())]
pub struct BucketError {
    action: Action,
    what: String,
    advice: String,
    cause: Cause,
}

impl BucketError {
    pub(super) fn new(action: Action, what: String, scheme: Scheme, cause: Cause) -> Self {
        let advice = match &cause {
            Cause::Store(error) => advice(error, action, scheme),
            Cause::Own(..) => None,
        };
        let advice = advice.map(|advice| format!("{advice}. ")).unwrap_or_default();
        Self { action, what, advice, cause }
    }

    /// Whether there is no such object.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        self.code() == Code::BundleNotFound
    }

    /// The stable code.
    #[must_use]
    pub fn code(&self) -> Code {
        match &self.cause {
            Cause::Own(code, _) => *code,
            Cause::Store(error) => match **error {
                object_store::Error::NotFound { .. } if self.action == Action::Read => {
                    Code::BundleNotFound
                }
                object_store::Error::AlreadyExists { .. }
                | object_store::Error::Precondition { .. } => Code::AlreadyExists,
                _ => Code::Unavailable,
            },
        }
    }
}

fn causes(error: &object_store::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(error.source(), |cause| (*cause).source())
}

/// What the store said, cut where it goes on for pages, and the causes that this leaves out.
pub(super) fn reason(error: &object_store::Error) -> String {
    let cut = |text: &str| {
        let kept = &text[..text.floor_char_boundary(REASON_BYTES_MAX)];
        let rest = if kept.len() < text.len() { "…" } else { "" };
        format!("{}{rest}", kept.replace(['\n', '\r'], " "))
    };
    let mut said = error.to_string();
    let mut text = cut(&without_xml(&said));
    for cause in causes(error).map(ToString::to_string) {
        if !said.contains(&cause) {
            text = format!("{text}: {}", cut(&without_xml(&cause)));
            said.push_str(&cause);
        }
    }
    text
}

/// Replaces the XML error document at the end of `text` with its code and message.
fn without_xml(text: &str) -> String {
    let Some(start) = text.find("<?xml").or_else(|| text.find("<Error>")) else {
        return text.to_owned();
    };
    let (before, document) = text.split_at(start);
    let element = |name: &str| {
        let (_, rest) = document.split_once(&format!("<{name}>"))?;
        Some(rest.split_once(&format!("</{name}>"))?.0)
    };
    let Some(code) = element("Code") else { return text.to_owned() };
    let message = element("Message").map(|message| format!(": {message}")).unwrap_or_default();
    let quotes = ["&#39;", "&#34;", "&apos;", "&quot;"];
    quotes.iter().fold(format!("{before}{code}{message}"), |text, quote| text.replace(quote, "'"))
}

/// The library has kinds for some refusals only: of lists and deletions it keeps the words alone.
fn advice(error: &object_store::Error, action: Action, scheme: Scheme) -> Option<String> {
    let mut kinds = causes(error).filter_map(|cause| cause.downcast_ref::<io::Error>());
    if kinds.any(|cause| cause.kind() == io::ErrorKind::ReadOnlyFilesystem) {
        return Some(format!("the file system is read-only; {READ_ONLY_ADVICE}"));
    }
    let text = error.to_string();
    let has = |words: &[&str]| words.iter().any(|word| text.contains(word));
    if has(&STRANGER) {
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
    if action == Action::List && has(&["404 Not Found"]) {
        let advice = "there is no bucket at this address: remove any path, such as the bucket's name, from \
             `endpoint`";
        return Some(advice.into());
    }
    if has(&["403 Forbidden", "AccessDenied"]) {
        return action
            .right(scheme)
            .map(|right| format!("the account needs {right} on this bucket"));
    }
    if scheme == Scheme::S3 && action == Action::Write && has(&["Content-MD5"]) {
        let advice = "Object Lock requires a checksum with every write: remove \
             AWS_REQUEST_CHECKSUM_CALCULATION from the credentials";
        return Some(advice.into());
    }
    knows_no_checksum(error).then(|| {
        "the object store does not support checksums: set \
         AWS_REQUEST_CHECKSUM_CALCULATION=when_required"
            .into()
    })
}

/// Whether a store refuses a write for its header with the checksum, as some that speak S3 do.
pub(super) fn knows_no_checksum(error: &object_store::Error) -> bool {
    let text = error.to_string().to_ascii_lowercase();
    let refusals = ["notimplemented", "not implemented", "unsupported", "not supported"];
    text.contains("x-amz-checksum") && refusals.iter().any(|word| text.contains(word))
}
