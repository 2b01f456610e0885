//! Reads and writes NeuVector's configuration exports and persistent volume files for the fake
//! controller.

use std::io::{Read, Write};
use std::path::Path;

use jiff::Timestamp;
use serde_json::json;

use crate::kv::{Kv, ROOT, text};
use crate::store::ControllerState;
use crate::wire::{HandlerResult, Reply, Request, refuse};

const KV_VERSION: &str = "94444768";

/// The endpoints in export order, grouped into consecutive runs of one section.
const ORDER: [(&str, &str); 8] = [
    ("policy", "federation"),
    ("user", "user_role pwd_profile user apikey"),
    ("config", "license eula_oss server system scan sigstore_roots_of_trust registry"),
    ("policy", "admission_control group policy process_profile file_monitor file_rule"),
    ("policy", "response_rule"),
    ("config", "crd"),
    ("policy", "dlp_rule dlp_group waf_rule waf_group"),
    ("config", "script compliance vulnerability domain cloud"),
];

/// Returns the `(section, endpoint)` pairs. Only legacy versions have `license`.
pub(crate) fn endpoints(legacy: bool) -> impl Iterator<Item = (&'static str, &'static str)> {
    ORDER
        .into_iter()
        .flat_map(|(section, names)| names.split(' ').map(move |name| (section, name)))
        .filter(move |(_, name)| legacy || *name != "license")
}

/// Returns the endpoint of a full key.
pub(crate) fn endpoint(key: &str) -> &str {
    key.split('/').nth(2).unwrap_or_default()
}

/// Parses alternating key and value lines. A last line without a line feed is ignored.
pub(crate) fn pairs(text: &str) -> Vec<(String, String)> {
    let mut lines = text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    let mut pairs = Vec::new();
    while let (Some(key), Some(value)) = (lines.find(|line| !line.is_empty()), lines.next()) {
        if !key.starts_with('#') && !value.starts_with('#') {
            pairs.push((key.trim().to_owned(), value.trim().to_owned()));
        }
    }
    pairs
}

pub(crate) fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::default());
    encoder.write_all(text.as_bytes()).and_then(|()| encoder.finish()).expect("it is in memory")
}

pub(crate) fn gunzip(bytes: &[u8]) -> Option<String> {
    let mut text = String::new();
    flate2::read::MultiGzDecoder::new(bytes).read_to_string(&mut text).ok().map(|_| text)
}

/// Returns the export lines of one endpoint. Only a federation's primary exports federated keys.
fn lines(kv: &Kv, name: &str) -> String {
    let primary = kv.fed_role() == "master";
    let shown = |key: &str| {
        let federated = ["/fed.", "/fed/", "federation/system", "federation/rules_revision"];
        let passing = ["federation/clusters_status", "federation/ping_poll"];
        !passing.iter().any(|part| key.contains(part))
            && (primary || !federated.iter().any(|part| key.contains(part)))
    };
    let pairs = kv.0.iter().filter(|(key, _)| endpoint(key) == name && shown(key));
    pairs.map(|(key, value)| format!("{key}\n{value}\n")).collect()
}

/// Handles `GET /v1/file/config`.
pub(crate) fn export(store: &mut ControllerState, request: &Request) -> HandlerResult {
    if std::mem::take(&mut store.replicas.dies_during_export) {
        store.replicas.kill(store.ip);
        return Err(crate::wire::Reply::default());
    }
    if store.task.as_ref().is_some_and(|task| task.running()) || store.replicas.is_paused(store.ip)
    {
        return Err(refuse(409, 17, "Another import is ongoing"));
    }
    let asked: Vec<_> = request.query("section").split(',').collect();
    let mut sections = vec!["policy", "user", "config"];
    if !asked.contains(&"all") && (asked.contains(&"policy") || asked.contains(&"user")) {
        sections.retain(|section| *section != "config" && asked.contains(section));
    }
    let (missed, hold) = store.missed_locks.next().unwrap_or_default();
    let (legacy, now) = (store.cipher.legacy, Timestamp::now());
    let mut file = format!(
        "{{\"version\":{},\"kv_version\":\"{KV_VERSION}\",\"created_at\":\"{now:.0}\",\
         \"sections\":{},\"exported_from_role\":\"{}\"{}}}\n",
        json!(store.version),
        json!(sections),
        store.kv.fed_role(),
        if legacy { "" } else { ",\"dek_encrypted\":\"\"" },
    );
    for (section, name) in endpoints(legacy) {
        if sections.contains(&section) && !missed.iter().any(|missed| missed == name) {
            let lines = lines(&store.kv, name);
            let single = ["license", "eula_oss", "system", "scan"].contains(&name);
            file += &if single && lines.is_empty() { format!("{ROOT}{name}\n\n") } else { lines };
        }
    }
    let (mut kind, mut body) = ("application/x-gzip".to_owned(), gzip(&file));
    if request.query("raw") != "true" {
        let boundary = hex::encode(crate::crypto::random::<30>());
        let head = format!(
            "--{boundary}\r\nContent-Disposition: form-data; name=\"configuration\"; \
             filename=\"NV{}.conf.gz\"\r\nContent-Type: {kind}\r\n\r\n",
            now.strftime("%Y%m%d%H%M"),
        );
        body = [head.into_bytes(), body, format!("\r\n--{boundary}--\r\n").into_bytes()].concat();
        kind = format!("multipart/form-data; boundary={boundary}");
    }
    Ok(Reply { status: 200, headers: vec![("content-type", kind)], body, chunked: true, hold })
}

pub(crate) fn write_volume(store: &ControllerState, dir: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(dir)?;
    for (_, name) in endpoints(store.cipher.legacy) {
        let (path, lines) = (dir.join(format!("{name}.backup")), lines(&store.kv, name));
        if !lines.is_empty() || path.exists() {
            std::fs::write(path, lines)?;
        }
    }
    let version = json!(store.version);
    let line = format!("{{\"version\":{version},\"kv_version\":\"{KV_VERSION}\"}}\n");
    std::fs::write(dir.join("version.backup"), line)
}

/// Loads the files of a volume, as a controller does at startup.
pub(crate) fn read_volume(store: &mut ControllerState, dir: &Path) {
    for (_, name) in endpoints(store.cipher.legacy) {
        let file = std::fs::read_to_string(dir.join(format!("{name}.backup"))).unwrap_or_default();
        for (key, line) in pairs(&file) {
            store.restore(&key, &line, name == "system");
        }
    }
}

/// Returns the section names in a header.
pub(crate) fn sections(header: &serde_json::Value) -> Vec<String> {
    crate::kv::items(&header["sections"]).iter().map(|name| text(name).to_owned()).collect()
}
