//! Unwraps the text of an export from gzip and from the multipart body that the API returns by
//! default.

use std::borrow::Cow;
use std::convert::Infallible;
use std::io::Read;

use flate2::read::MultiGzDecoder;
use futures::FutureExt;
use serde_json::Value;

use crate::{BYTES_MAX, NeuVectorFileError};

/// Maximum nesting depth. Allows for gzip in a multipart body that was compressed again when saved.
const LAYERS_MAX: usize = 4;

/// Returns the export's text, and a warning if NeuVector would not import the file as it is.
pub(crate) fn text_of(bytes: &[u8]) -> Result<(String, Option<&'static str>), NeuVectorFileError> {
    let (mut bytes, mut layers) = (Cow::Borrowed(bytes), Vec::new());
    while layers.len() < LAYERS_MAX {
        let is_packed = bytes.starts_with(&[0x1f, 0x8b]);
        bytes = match boundary(&bytes) {
            _ if is_packed => decompress(&bytes)?.into(),
            Some(boundary) => first_part(&bytes, boundary)?.into(),
            None => break,
        };
        layers.push(is_packed);
    }
    let remark = match layers[..] {
        [true] => None,
        [] => Some("the file is uncompressed, and NeuVector imports only gzip files"),
        _ => Some(
            "the file is a raw API response, and NeuVector imports only the gzip file inside it",
        ),
    };
    let other = || {
        NeuVectorFileError::Other(
            "the file is neither gzip nor text, the two formats of a NeuVector export".to_owned(),
        )
    };
    Ok((proto_types::file_text(&bytes).ok_or_else(other)?, remark))
}

/// Returns whether the first bytes of a file look like an export in any of these containers.
pub(crate) fn is_export(head: &[u8]) -> bool {
    let mut text = Vec::new();
    // The bytes before the end of `head` are enough.
    let _ = MultiGzDecoder::new(head).take(1024).read_to_end(&mut text);
    if text.is_empty() {
        text.extend(head.iter().take(1024));
    }
    // Without its zero bytes, UTF-16 reads as ASCII.
    text.retain(|byte| *byte != 0);
    let text = String::from_utf8_lossy(&text);
    let is_multipart = boundary(text.as_bytes()).is_some() && text.contains("\nContent-");
    is_multipart || text.lines().next().is_some_and(|header| header.contains("\"kv_version\""))
}

fn decompress(bytes: &[u8]) -> Result<Vec<u8>, NeuVectorFileError> {
    let mut text = Vec::new();
    match MultiGzDecoder::new(bytes).take(BYTES_MAX + 1).read_to_end(&mut text) {
        Ok(length) if length as u64 > BYTES_MAX => Err(NeuVectorFileError::TooLarge),
        Ok(_) => Ok(text),
        Err(error) => Err(NeuVectorFileError::Damaged(format!(
            "the gzip stream is truncated or corrupt ({error})"
        ))),
    }
}

/// Reads the multipart boundary from the first line, because a saved body has no HTTP headers.
fn boundary(bytes: &[u8]) -> Option<String> {
    let first =
        bytes.trim_ascii_start().strip_prefix(b"--")?.split(|byte| *byte == b'\n').next()?;
    let first = std::str::from_utf8(first).ok()?.trim_end();
    first.bytes().any(|byte| byte != b'-').then(|| first.to_owned())
}

fn first_part(bytes: &[u8], boundary: String) -> Result<Vec<u8>, NeuVectorFileError> {
    let all = futures::stream::iter([Ok::<_, Infallible>(bytes.to_vec())]);
    let mut parts = multer::Multipart::new(all, boundary);
    let part = async { parts.next_field().await.ok()??.bytes().await.ok() };
    // The whole body is in memory, so the future is ready immediately.
    let part = part.now_or_never().flatten();
    let cut = || {
        NeuVectorFileError::Damaged(
            "the file is a raw API response whose multipart body is truncated or was saved as \
             text"
                .to_owned(),
        )
    };
    part.map(Vec::from).ok_or_else(cut)
}

/// Returns an error that describes a file without an export header.
pub(crate) fn diagnose_non_export(text: &str) -> NeuVectorFileError {
    let json = serde_json::from_str::<Value>(text).unwrap_or_default();
    NeuVectorFileError::Other(match json["error"].as_str() {
        Some(error) if json["code"].is_u64() => {
            format!(
                "the file contains the NeuVector error response {:?}",
                error.chars().take(80).collect::<String>()
            )
        }
        _ if text.trim().is_empty() => "the file is empty".to_owned(),
        _ if text.starts_with(crate::endpoint::PREFIX) => {
            "the file has no header. If it is from the controllers' persistent volume, pass its \
             directory instead"
                .to_owned()
        }
        _ if json["kind"] == "Secret" || text.contains("kind: Secret") => {
            "the file is a Kubernetes Secret; pass it with --keys".to_owned()
        }
        _ if text.contains("apiVersion") => "the file contains Kubernetes objects".to_owned(),
        _ => "the first line is not an export header".to_owned(),
    })
}
