//! Handles configuration imports in the fake NeuVector controller. An import is accepted
//! immediately, runs during the first poll, and is reported by the next poll.

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use crate::auth::{self, Caller};
use crate::kv::{Kv, NEVER, ROOT, fill, items, now};
use crate::store::ControllerState;
use crate::wire::{HandlerResult, Reply, Request, error, refuse, reply};
use crate::{crypto, export_format};

/// Delay of the response to a poll of a running import.
const POLL_DELAY: Duration = Duration::from_millis(50);
/// Time after which an import completes without being polled.
const UNPOLLED_TIMEOUT: Duration = Duration::from_secs(3);
const ONGOING: &str = "Another import is ongoing";

/// The faults injected into one import.
#[derive(Default)]
pub(crate) struct ImportFaults {
    pub(crate) fails_after: Option<usize>,
    pub(crate) skips: Vec<String>,
    pub(crate) silent_polls: u32,
    pub(crate) kills_replica: bool,
}

/// The pending work of an import.
pub(crate) enum ImportWork {
    Config { header: Value, pairs: Vec<(String, String)> },
    Yaml(fn(&mut Kv, &Value) -> Result<(), Reply>, Value),
    Refused(&'static str),
}

pub(crate) struct ImportTask {
    work: Option<ImportWork>,
    mishaps: ImportFaults,
    caller: Caller,
    /// The replica that runs the import.
    replica: std::net::IpAddr,
    /// The temporary token. A YAML import never returns it.
    token: String,
    touched: Instant,
    /// The status returned to polls.
    data: Value,
}

impl ImportTask {
    pub(crate) fn running(&self) -> bool {
        self.work.is_some()
    }

    fn refuse(&self, status: u16, code: u8, message: &str) -> Reply {
        let mut body = error(code, message);
        body["import_task_data"] = json!({"data": self.data});
        reply(status, &body)
    }
}

/// Parses the file in `POST /v1/file/config` and checks that this cluster may import it.
pub(crate) fn read(store: &mut ControllerState, request: &Request) -> Result<ImportWork, Reply> {
    let gunzip = |bytes| export_format::gunzip(bytes).ok_or_else(Reply::default);
    let text = match request.header("content-type") {
        "" => return Err(refuse(500, 18, "mime: no media type")),
        form if form.starts_with("multipart/") => {
            request.upload.as_deref().map_or(Ok(String::new()), gunzip)?
        }
        // Blank lines are dropped from a plain body, which misaligns the key-value pairs after
        // them.
        _ => gunzip(&request.body)?.split_inclusive('\n').filter(|line| *line != "\n").collect(),
    };
    let (header, lines) = text.split_once('\n').unwrap_or_default();
    let header: Value = serde_json::from_str(header).unwrap_or_default();
    store.imports.push(export_format::sections(&header));
    let here = store.kv.fed_role();
    Ok(match (here.as_str(), header["exported_from_role"].as_str().unwrap_or(&here)) {
        _ if !header.is_object() => ImportWork::Refused("Invalid file format"),
        ("", "joint") if request.header("x-as-standalone") != "true" => {
            ImportWork::Refused("a file of a managed cluster is imported here only as standalone")
        }
        (here, there) if !here.is_empty() && here != there => {
            ImportWork::Refused("File is from an incompatible federal-role cluster")
        }
        _ => ImportWork::Config { pairs: export_format::pairs(lines), header },
    })
}

/// Accepts an import, unless another one is making progress.
pub(crate) fn start(
    store: &mut ControllerState,
    request: &Request,
    caller: &Caller,
    read: impl FnOnce(&mut ControllerState, &Request) -> Result<ImportWork, Reply>,
) -> HandlerResult {
    let busy = |task: &&ImportTask| task.running() && task.mishaps.silent_polls == 0;
    if let Some(task) = store.task.as_ref().filter(busy) {
        return Err(task.refuse(409, 18, ONGOING));
    }
    let work = read(store, request)?;
    let mut data = json!({"tid": hex::encode(crypto::random::<16>()), "ctrler_id": store.id,
        "last_update_time": now(), "percentage": 3, "status": "preparing",
        "triggered_by": caller.name, "fail_to_decrypt_key_fields": null});
    let mut first = json!({"data": data});
    let token = auth::token();
    if !matches!(work, ImportWork::Yaml(..)) {
        first["data"]["temp_token"] = json!(token);
        store.unused_tokens.insert(token.clone(), Caller { temporary: true, ..caller.clone() });
    }
    data["status"] = json!("importing");
    data["percentage"] = json!(if matches!(work, ImportWork::Refused(_)) { 3 } else { 4 });
    let (mishaps, caller) = (std::mem::take(&mut store.next_import), caller.clone());
    store.task = Some(ImportTask {
        work: Some(work),
        mishaps,
        caller,
        replica: store.ip,
        token,
        touched: Instant::now(),
        data,
    });
    Ok(reply(206, &first))
}

/// Handles a request with `X-Transaction-ID`.
pub(crate) fn poll(
    store: &mut ControllerState,
    request: &Request,
    caller: &Caller,
) -> HandlerResult {
    let idle = "Import is not running now";
    let task = store.task.as_mut().ok_or_else(|| refuse(410, 6, idle))?;
    if task.data["tid"] != request.header("x-transaction-id") {
        return Err(task.refuse(410, 6, if task.running() { ONGOING } else { idle }));
    }
    let mut body = json!({"data": task.data});
    if task.running() && task.mishaps.silent_polls > 0 {
        task.mishaps.silent_polls -= 1;
        task.touched = Instant::now();
        body["data"]["status"] = json!("no_response");
    } else if task.running() {
        finish(store);
        return Ok(Reply { hold: POLL_DELAY, ..reply(206, &body) });
    } else if task.data["status"] != "done" {
        return Err(task.refuse(500, 18, crate::kv::text(&task.data["status"])));
    } else if caller.temporary {
        auth::end_session(store, request.header("x-auth-token"));
    }
    Ok(reply(200, &body))
}

/// Completes an import that has not been polled for long enough.
pub(crate) fn finish_if_unpolled(store: &mut ControllerState) {
    let due = |task: &ImportTask| {
        task.mishaps.silent_polls == 0 && task.touched.elapsed() > UNPOLLED_TIMEOUT
    };
    if store.task.as_ref().is_some_and(due) {
        finish(store);
    }
}

/// Runs the pending import, if any.
pub(crate) fn finish(store: &mut ControllerState) {
    let Some(mut task) = store.task.take_if(|task| task.running()) else { return };
    let logs_out = matches!(task.work, Some(ImportWork::Config { .. }));
    let outcome = match task.work.take().expect("it is running") {
        ImportWork::Config { header, pairs } => apply(store, &mut task, &header, &pairs),
        ImportWork::Yaml(apply, document) => {
            apply(&mut store.kv, &document).map_err(|_| "Invalid security rule(s)")
        }
        ImportWork::Refused(reason) => Err(reason),
    };
    if task.mishaps.kills_replica {
        store.replicas.kill(task.replica);
        store.replicas.set_import_stalled(true);
        return;
    }
    store.replicas.set_import_stalled(false);
    task.data["status"] = json!(outcome.err().unwrap_or("done"));
    task.data["last_update_time"] = json!(now());
    if outcome.is_err() {
        task.data["fail_to_decrypt_key_fields"] = Value::Null;
        store.unused_tokens.remove(&task.token);
        auth::end_session(store, &task.token);
        store.event("Configuration.Import.Failed", &task.caller);
    } else {
        task.data["percentage"] = json!(100);
        store.event("Configuration.Import", &task.caller);
    }
    if logs_out && outcome.is_ok() {
        crate::custom_resources::reload(store);
        for token in store.sessions.clone().keys() {
            auth::end_session(store, token);
        }
    }
    store.task = Some(task);
}

fn apply(
    store: &mut ControllerState,
    task: &mut ImportTask,
    header: &Value,
    pairs: &[(String, String)],
) -> Result<(), &'static str> {
    purge(&mut store.kv, items(&header["sections"]));
    let promoted = store.kv.fed_role().is_empty() && header["exported_from_role"] == "master";
    let known: Vec<_> =
        export_format::endpoints(store.cipher.legacy).map(|(_, name)| name).collect();
    for (key, line) in pairs.iter().take(task.mishaps.fails_after.unwrap_or(usize::MAX)) {
        let endpoint = export_format::endpoint(key);
        match key.trim_start_matches(ROOT) {
            _ if !known.contains(&endpoint) => {}
            _ if task.mishaps.skips.iter().any(|skipped| skipped == endpoint) => {}
            "federation/membership" if !promoted => {}
            managed if managed.starts_with("federation/clusters/") => {}
            // The revisions in the file are ignored. The cluster increments its own instead.
            revisions @ "federation/rules_revision" => {
                let none = json!({"revisions": null, "last_update_time": NEVER});
                let mut own = fill(none, &store.kv.get(revisions), &[]);
                for (_, revision) in own["revisions"].as_object_mut().into_iter().flatten() {
                    *revision = json!(revision.as_u64().unwrap_or(0) + 1);
                }
                store.kv.set(revisions, &own);
            }
            _ => {
                let failed = store.restore(key, line, false);
                if !failed.is_empty() {
                    task.data["fail_to_decrypt_key_fields"][key] = json!(failed);
                }
            }
        }
    }
    task.mishaps.fails_after.map_or(Ok(()), |_| Err("the store could not be written"))
}

/// Clears the given sections, except for the federation, and for groups that no user created and
/// their profiles.
fn purge(kv: &mut Kv, sections: &[Value]) {
    let endpoints: Vec<_> = export_format::endpoints(true)
        .filter(|(section, _)| sections.iter().any(|named| named == section || named == "all"))
        .map(|(_, name)| name)
        .collect();
    let lasting: Vec<_> = kv
        .below("group/")
        .filter(|(_, group)| {
            group["reserved"] == true || !matches!(group["cfg_type"].as_u64(), Some(2 | 4))
        })
        .map(|(name, _)| format!("/{name}"))
        .collect();
    kv.0.retain(|key, _| match export_format::endpoint(key) {
        other if other == "federation" || !endpoints.contains(&other) => true,
        "group" | "process_profile" | "file_monitor" | "file_rule" => {
            lasting.iter().any(|name| key.ends_with(name))
        }
        _ => false,
    });
}
