//! Uploads a configuration to NeuVector and polls the import until it ends. An import is not
//! transactional, and the status `done` does not guarantee success: only a second export verifies
//! it.

use std::time::{Duration, Instant};

use http::{Method, StatusCode};
use neuvector_format::{ApiKey, Export};
use serde_json::Value;
use source_http::{ServerError, ServerResponse};

use super::api::{CONFIG, Controller, Credential, is_unauthenticated};

/// Delay between polls. The controller also holds each poll of a running import for two seconds.
const PAUSE: Duration = Duration::from_millis(200);
/// Minimum retry time for uploads. After an interrupted import, the controllers refuse new ones for
/// 30 seconds.
const BUSY_MIN: Duration = Duration::from_secs(45);
/// Time limit for rejected polls. No API key is valid between the purge and the import of the keys.
pub(super) const UNAUTHENTICATED_MAX: Duration = Duration::from_secs(10);
/// Time after which the importing controller counts as lost.
const UNREACHABLE_MAX: Duration = Duration::from_secs(10);
/// Time limit without progress. Each encrypted field takes the controller 0.1 seconds, during which
/// it reports no progress.
const STALLED_MAX: Duration = Duration::from_secs(15 * 60);

/// Outcome of an import, as reported by the controller.
pub(super) enum ImportOutcome {
    Done,
    /// No credential is accepted anymore, so the status cannot be queried.
    Unknown,
    /// The import failed, and may have been partially applied.
    Failed(String),
}

/// Runs an import. `keys` are fallback credentials for polling, because an import ends every
/// session and replaces the API keys.
///
/// Waits up to `wait` for another import to end. The loss of the controller is a failed import, which
/// another controller can repeat. An error means that the import did not start or is still running.
pub(super) async fn import(
    controller: &Controller,
    by: &Credential,
    export: &Export,
    keys: &[ApiKey],
    as_standalone: bool,
    wait: Duration,
) -> Result<ImportOutcome, ServerError> {
    let (file, began, mut has_waited) = (export.gzip(), Instant::now(), false);
    let task: Value = loop {
        // A raw body would lose its blank lines, which breaks the alternation of keys and values.
        let request = controller.call(Method::POST, CONFIG, by);
        let request = request.file("configuration", "NV.conf.gz", file.clone());
        let request =
            if as_standalone { request.header("x-as-standalone", "true") } else { request };
        let answer = match controller.send_watched(request).await {
            Ok(answer) => answer,
            Err(error) => return Ok(ImportOutcome::Failed(error.to_string())),
        };
        // The import that this one has waited for ends sessions and replaces API keys.
        if has_waited && is_unauthenticated(&answer) {
            return Ok(ImportOutcome::Failed("another import was running".to_owned()));
        }
        has_waited = true;
        if answer.status != StatusCode::CONFLICT || began.elapsed() > wait.max(BUSY_MIN) {
            break answer.json()?;
        }
        tokio::time::sleep(PAUSE * 10).await;
    };
    let text = |name: &str| task["data"][name].as_str().unwrap_or_default().to_owned();
    // Try the temporary token last: once used, it expires along with all other sessions.
    let temporary = Credential::Session(text("temp_token").into());
    let others = keys.iter().cloned().map(Credential::Key).chain([temporary]);
    let credentials: Vec<Credential> = [by.clone()].into_iter().chain(others).collect();
    wait_for_import(controller, &text("tid"), &credentials).await
}

async fn wait_for_import(
    controller: &Controller,
    id: &str,
    credentials: &[Credential],
) -> Result<ImportOutcome, ServerError> {
    let (mut last_contact, mut moved, mut percentage) =
        (Instant::now(), Instant::now(), Value::Null);
    loop {
        tokio::time::sleep(PAUSE).await;
        let answer = match poll(controller, id, credentials).await {
            Ok(Some(answer)) => answer,
            Ok(None) if last_contact.elapsed() > UNAUTHENTICATED_MAX => {
                return Ok(ImportOutcome::Unknown);
            }
            Err(error) if last_contact.elapsed() > UNREACHABLE_MAX => {
                return Ok(ImportOutcome::Failed(error.to_string()));
            }
            Ok(None) | Err(_) => continue,
        };
        last_contact = Instant::now();
        let task = match answer.json::<Value>() {
            Ok(mut task) => task["data"].take(),
            Err(error) => return Ok(ImportOutcome::Failed(error.to_string())),
        };
        if task["status"] == "done" {
            let undecrypted =
                task["fail_to_decrypt_key_fields"].as_object().map_or(0, |keys| keys.len());
            return Ok(match undecrypted {
                0 => ImportOutcome::Done,
                _ => ImportOutcome::Failed(format!(
                    "the store Secret could not decrypt the fields of {undecrypted} keys"
                )),
            });
        }
        if task["percentage"] != percentage {
            (moved, percentage) = (last_contact, task["percentage"].clone());
        }
        // `no_response` is not a final status: a second import would be accepted and run
        // concurrently with this one.
        if moved.elapsed() > STALLED_MAX {
            let why = format!(
                "the import has been stuck at {percentage}% for {} s",
                STALLED_MAX.as_secs()
            );
            let address = controller.address().to_owned();
            return Err(ServerError::Silent { address, why, is_pin_mismatch: false });
        }
    }
}

/// Polls the import status. Returns `None` if no credential is accepted.
async fn poll(
    controller: &Controller,
    id: &str,
    credentials: &[Credential],
) -> Result<Option<ServerResponse>, ServerError> {
    for by in credentials {
        let request = controller.call(Method::POST, CONFIG, by).header("x-transaction-id", id);
        let answer = controller.send_watched(request).await?;
        if !is_unauthenticated(&answer) && answer.status != StatusCode::FORBIDDEN {
            return Ok(Some(answer));
        }
    }
    Ok(None)
}
