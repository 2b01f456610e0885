//! Tests that the fake NeuVector controller answers recorded requests as a real controller did.
//!
//! The status, `Content-Type`, `Content-Encoding`, `Content-Disposition` and body must match,
//! except for [`VARYING`], [`UNORDERED`] and the steps listed in [`comparable`]. YAML is compared
//! after parsing. The recording has only the length of each export, so exports are compared with
//! the `small` set, ignoring the header's timestamp and the new API key's line.

use neuvector_mock::{ControllerOptions, InitialState};
use serde_json::{Value, json};

use crate::client::{Client, form, gunzip, keys, start};
use crate::data::{Recordings, without_timestamp};

/// Fields that differ between any two runs. Only their presence and type are compared.
const VARYING: [&str; 16] = [
    // Tokens, secrets and IDs.
    "token",
    "temp_token",
    "apikey_secret",
    "tid",
    "ctrler_id",
    "io.kubernetes.pod.uid",
    "cluster_ip",
    // Times.
    "last_login_at",
    "last_login_timestamp",
    "last_update_time",
    "created_timestamp",
    "expiration_timestamp",
    "last_modified_timestamp",
    "created_at",
    "started_at",
    "joined_at",
];

/// Lists that the real controller builds from sets, so their order varies.
const UNORDERED: [&str; 2] = ["global_permissions", "fail_to_decrypt_key_fields"];

fn normalize(value: &mut Value, unordered: bool) {
    match value {
        Value::Array(items) => {
            items.iter_mut().for_each(|item| normalize(item, unordered));
            if unordered {
                items.sort_by_key(Value::to_string);
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                match (VARYING.contains(&name.as_str()), &*field) {
                    (true, Value::String(text)) if !text.is_empty() => *field = json!("a text"),
                    (true, Value::Number(_)) => *field = json!("a number"),
                    _ => normalize(field, unordered || UNORDERED.contains(&name.as_str())),
                }
            }
        }
        _ => {}
    }
}

/// Normalizes a response for comparison. `ours` is false for the recorded response. Steps are
/// numbered from 0.
fn comparable(step: usize, mut body: Value, ours: bool) -> Value {
    let mut blank = |pointer: &str| drop(body.pointer_mut(pointer).expect(pointer).take());
    match step {
        // The container's ID, and its name, which includes the pod's ID.
        17 => ["/controllers/0/id", "/controllers/0/name"].into_iter().for_each(blank),
        // The fake words the alert differently, and the ID is a hash of the message.
        20 | 21 | 23 => {
            blank("/acceptable_alerts/other_alerts/data/0/id");
            blank("/acceptable_alerts/other_alerts/data/0/message");
        }
        // The progress of a YAML import at the time of the poll.
        43 | 47 => blank("/data/percentage"),
        // The real log did not yet have the 5 newest events, and its 15 oldest come from unrecorded
        // setup. For the other 25, compare only the user and action: the fake words messages
        // differently and does not log addresses or requests.
        66 => {
            let events = body["events"].as_array().unwrap().iter().skip(if ours { 5 } else { 0 });
            let fields = ["name", "category", "level", "user", "user_roles", "cluster_name"];
            body = events.take(25).map(|event| json!(fields.map(|name| &event[name]))).collect();
        }
        _ => {}
    }
    normalize(&mut body, false);
    body
}

/// Returns the lines of an export without the timestamp and the new API key.
fn stable_lines(export: &str) -> Vec<String> {
    let export = without_timestamp(export);
    export.lines().filter(|line| !line.contains("secret_key_hash")).map(str::to_owned).collect()
}

#[tokio::test]
async fn all_recorded_requests_get_matching_responses() {
    let Some(data) = Recordings::find() else { return };
    let (transcript, small) = (data.json("transcript.json"), data.bytes("small/full.conf.gz"));
    let steps = transcript.as_array().unwrap();
    assert_eq!(steps.len(), 69);
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let bootstrap_password = text(&steps[2]["request_json"]["password"]["password"]);
    let first = ControllerOptions {
        bootstrap_password,
        keys: data.keys("small"),
        ..start(InitialState::Empty)
    };
    let client = Client::new(first).await;
    let controller = &client.controller;
    let [mut token, mut temporary, mut api_key, mut tid] = [const { String::new() }; 4];

    for (step, recorded) in steps.iter().enumerate() {
        // What happened between the recorded requests.
        match step {
            9 => {
                controller.pairs().keys().for_each(|key| controller.remove(key));
                let export = gunzip(&small);
                for pair in export.lines().skip(1).collect::<Vec<_>>().chunks(2) {
                    if !pair[0].contains("/apikey/") && !pair[1].is_empty() {
                        controller.put(pair[0], pair[1]);
                    }
                }
            }
            34 => controller.finish_import(),
            56 => controller.set_keys(keys(9)),
            61 => controller.set_keys(data.keys("small")),
            _ => {}
        }

        let path = text(&recorded["path"]);
        let mut request = client.request(&text(&recorded["method"]), &path);
        request = match text(&recorded["auth"]).as_str() {
            "X-Auth-Token" => request.header("x-auth-token", &token),
            "temporary token" => request.header("x-auth-token", &temporary),
            "X-Auth-Apikey" => request.header("x-auth-apikey", &api_key),
            _ => request,
        };
        if let Some(asked) = recorded["request_headers"]["X-Transaction-ID"].as_str() {
            let given =
                steps[..step].iter().any(|old| old["response_json"]["data"]["tid"] == asked);
            request = request.header("x-transaction-id", if given { &tid } else { asked });
        }
        request = match text(&recorded["request_headers"]["Content-Type"]).as_str() {
            "" if recorded["request_json"].is_null() => request,
            "" => request.body(recorded["request_json"].to_string()),
            yaml @ "text/yaml" => {
                request.header("content-type", yaml).body(text(&recorded["request_body"]))
            }
            _ if recorded["step"] == "wrong form field" => form(request, "file", &small),
            _ => form(request, "configuration", &small),
        };

        let response = request.send().await.unwrap();
        let at = format!("step {step}, {path}");
        assert_eq!(response.status().as_u16(), recorded["status"], "{at}");
        for name in ["Content-Type", "Content-Encoding", "Content-Disposition"] {
            let ours = response.headers().get(name).map_or("", |value| value.to_str().unwrap());
            let theirs = text(&recorded["response_headers"][name]);
            assert_eq!(ours.split("boundary=").next(), theirs.split("boundary=").next(), "{at}");
        }
        let bytes = response.bytes().await.unwrap();
        match recorded["response_body"].as_str() {
            Some(length) if length.starts_with('<') => {
                let gzip = bytes.windows(2).position(|pair| pair == [0x1f, 0x8b]).unwrap();
                assert_eq!(gzip == 0, path.contains("raw=true"), "{at}");
                let name = if path.ends_with("=policy") { "policy" } else { "full" };
                let theirs = gunzip(&data.bytes(&format!("small/{name}.conf.gz")));
                assert!(stable_lines(&gunzip(&bytes[gzip..])) == stable_lines(&theirs), "{at}");
            }
            Some(yaml) => {
                let parse = |text: &str| serde_saphyr::from_str::<Value>(text).unwrap();
                assert_eq!(parse(&gunzip(&bytes)), parse(yaml), "{at}");
            }
            None => {
                let body: Value = serde_json::from_slice(&bytes).unwrap_or_default();
                for (kept, pointer) in [
                    (&mut token, "/token/token"),
                    (&mut temporary, "/data/temp_token"),
                    (&mut tid, "/data/tid"),
                ] {
                    *kept = body.pointer(pointer).map_or(kept.clone(), text);
                }
                if step == 9 {
                    let key = &body["apikey"];
                    api_key = [text(&key["apikey_name"]), text(&key["apikey_secret"])].join(":");
                }
                let theirs = comparable(step, recorded["response_json"].clone(), false);
                assert_eq!(comparable(step, body, true), theirs, "{at}");
            }
        }
    }
}
