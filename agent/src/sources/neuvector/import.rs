//! An import, polled to its end. It is no transaction, and its `done` proves nothing: a second export does.

use std::time::{Duration, Instant};

use agent_neuvector::{ApiKey, Export};
use http::{Method, StatusCode};
use serde_json::Value;

use super::api::{CONFIG, Controller, Credential, is_unknown};
use crate::archives::{Answer, ServerError};

/// A controller holds each poll of a running import for two seconds besides.
const PAUSE: Duration = Duration::from_millis(200);
/// After an upload that broke, the next is refused for half a minute.
const BUSY_MAX: Duration = Duration::from_secs(45);
/// Between the purge and the writing of the API keys none of them is known.
const SHUT_OUT_MAX: Duration = Duration::from_secs(10);
const SILENT_MAX: Duration = Duration::from_secs(60);
/// Each sealed field costs a controller a tenth of a second, during which it tells of no progress.
const STALLED_MAX: Duration = Duration::from_secs(15 * 60);

/// How an import ended, as far as its controller says.
pub(super) enum Ending {
    Done,
    /// Nobody may ask any more.
    Unknown,
    /// With some of it written, or none.
    Failed(String),
}

/// `keys`: others that may know how it goes, for it ends every session and replaces the API keys.
///
/// # Errors
/// When it was not begun, or may still run.
pub(super) async fn import(
    controller: &Controller,
    by: &Credential,
    export: &Export,
    keys: &[ApiKey],
    as_standalone: bool,
) -> Result<Ending, ServerError> {
    let (file, began) = (export.gzip(), Instant::now());
    let task: Value = loop {
        // As a raw body it would lose its blank lines, and with them the order of keys and values.
        let request = controller.call(Method::POST, CONFIG, by);
        let request = request.file("configuration", "NV.conf.gz", file.clone());
        let request =
            if as_standalone { request.header("x-as-standalone", "true") } else { request };
        let answer = request.send().await?;
        if answer.status != StatusCode::CONFLICT || began.elapsed() > BUSY_MAX {
            break answer.json()?;
        }
        tokio::time::sleep(PAUSE * 10).await;
    };
    let text = |name: &str| task["data"][name].as_str().unwrap_or_default().to_owned();
    // The temporary token last: once used, it ends with all other sessions.
    let temporary = Credential::Session(text("temp_token").into());
    let others = keys.iter().cloned().map(Credential::Key).chain([temporary]);
    let credentials: Vec<Credential> = [by.clone()].into_iter().chain(others).collect();
    follow(controller, &text("tid"), &credentials).await
}

async fn follow(
    controller: &Controller,
    id: &str,
    credentials: &[Credential],
) -> Result<Ending, ServerError> {
    let (mut heard, mut moved, mut percentage) = (Instant::now(), Instant::now(), Value::Null);
    loop {
        tokio::time::sleep(PAUSE).await;
        let answer = match poll(controller, id, credentials).await {
            Ok(Some(answer)) => answer,
            Ok(None) if heard.elapsed() > SHUT_OUT_MAX => return Ok(Ending::Unknown),
            Err(error) if heard.elapsed() > SILENT_MAX => return Err(error),
            Ok(None) | Err(_) => continue,
        };
        heard = Instant::now();
        let task = match answer.json::<Value>() {
            Ok(mut task) => task["data"].take(),
            Err(error) => return Ok(Ending::Failed(error.to_string())),
        };
        if task["status"] == "done" {
            let shut = task["fail_to_decrypt_key_fields"].as_object().map_or(0, |keys| keys.len());
            return Ok(match shut {
                0 => Ending::Done,
                _ => Ending::Failed(format!(
                    "the store Secret could not decrypt the fields of {shut} keys"
                )),
            });
        }
        if task["percentage"] != percentage {
            (moved, percentage) = (heard, task["percentage"].clone());
        }
        // `no_response` is neither end: a second import would be taken, and run beside this one.
        if moved.elapsed() > STALLED_MAX {
            let why = format!(
                "the import has been stuck at {percentage}% for {} s",
                STALLED_MAX.as_secs()
            );
            return Err(ServerError::Silent { address: controller.address().to_owned(), why });
        }
    }
}

/// None where no credential is known.
async fn poll(
    controller: &Controller,
    id: &str,
    credentials: &[Credential],
) -> Result<Option<Answer>, ServerError> {
    for by in credentials {
        let request = controller.call(Method::POST, CONFIG, by).header("x-transaction-id", id);
        let answer = request.send().await?;
        if !is_unknown(&answer) && answer.status != StatusCode::FORBIDDEN {
            return Ok(Some(answer));
        }
    }
    Ok(None)
}
