//! Writes the certificates and config files of the demo's coordinators, admin and agents.
//!
//! The root CA is the one that `fleet init` creates, but it stays in `pki` and signs each
//! certificate directly. All three coordinators are therefore voters from the start, and no
//! certificate needs renewal between runs.

use std::path::{Path, PathBuf};

use client::coordinator_files::CONFIG;
use client::operator_files::RECOVERY_PUB;
use client::{Error, Result, key_files, private_file};
use proto::authority::{CertificateTerms, IntermediateCa, PrivateKey, RootCa, certificate_pem};
use proto::env::Env;
use proto::identity::{Identity, Principal, Role};
use proto::tls::TlsFiles;
use proto_types::{Code, NodeId};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::state::{COORDINATORS, DemoStateDir, remove};

/// Ten years, which the CA's own expiry limits.
const TERMS: CertificateTerms = CertificateTerms { generation: 0, life_ms: 3650 * 86_400_000 };

/// Rewrites the configs of the coordinators and the admin, and issues missing certificates. This
/// runs at each start, because the directory may have been moved or partly deleted.
pub(super) fn write_fleet_configs(state: &DemoStateDir, env: &Env) -> Result<()> {
    let recovery = key_files::recovery_public(&state.path("operator").join(RECOVERY_PUB))?;
    let (addresses, metrics) = (state.addresses(), state.metrics_addresses());
    let member =
        |at: usize| json!({"id": at + 1, "name": COORDINATORS[at], "address": addresses[at]});
    for (at, name) in COORDINATORS.into_iter().enumerate() {
        let party = Principal::Coordinator(NodeId::new(at as u64 + 1));
        let config = json!({
            "node_id": at + 1,
            "name": name,
            "data_dir": "data",
            "listen": addresses[at],
            "metrics_listen": metrics[at],
            "tls": tls_section(&issue(state, name, party, env)?),
            "fleet": {
                "id": state.saved.fleet.to_string(),
                "name": "dev",
                "recovery_hpke": hex::encode(recovery.hpke),
                "recovery_signing": hex::encode(recovery.signing),
            },
            "members": [member(0), member(1), member(2)],
        });
        write_config(&state.path(name), CONFIG, &config)?;
    }
    let admin = Principal::Operator { name: "dev".to_owned(), role: Role::Admin };
    let tls = tls_section(&issue(state, "operator", admin, env)?);
    let config = json!({"coordinators": addresses, "tls": tls});
    write_config(&state.path("operator"), client::config::FILE, &config).map(drop)
}

/// Writes `agent.toml` and returns its path. The agent uploads to the coordinator at index `first`
/// as long as it responds. `root` contains its `agent` and `source` directories.
pub(super) fn write_agent_config(
    state: &DemoStateDir,
    first: usize,
    cluster: &str,
    tls: &TlsFiles,
    socket: &Path,
    root: &Path,
    keys: &[&str],
) -> Result<PathBuf> {
    let mut coordinators = state.addresses();
    coordinators.rotate_left(first);
    let source = root.join("source");
    let config = json!({
        "cluster": cluster,
        "coordinators": coordinators,
        "state_dir": ".",
        "socket": socket.to_string_lossy(),
        "recovery_key": state.path("operator").join(RECOVERY_PUB).to_string_lossy(),
        "tls": tls_section(tls),
        // The demo triggers each backup explicitly.
        "backups": {"schedule": "never"},
        "sources": [{"kind": "directory", "path": source.to_string_lossy(), "keys": keys}],
    });
    write_config(&root.join("agent"), "agent.toml", &config)
}

/// Returns the paths of the TLS files whose file stem is `name`.
pub(super) fn tls_files(state: &DemoStateDir, name: &str) -> TlsFiles {
    let file = |name: &str, extension: &str| state.path(&format!("pki/{name}.{extension}"));
    TlsFiles { ca: file("ca", "pem"), certificate: file(name, "pem"), key: file(name, "key") }
}

/// Returns a principal's TLS files, and creates them and the CA unless they exist. `name` is the
/// file stem and must always be used with the same principal.
pub(super) fn issue(
    state: &DemoStateDir,
    name: &str,
    party: Principal,
    env: &Env,
) -> Result<TlsFiles> {
    let (fleet, now, random) = (state.saved.fleet, env.clock.now(), &*env.random);
    let (ca, files) = (tls_files(state, "ca"), tls_files(state, name));
    if !ca.key.exists() {
        let root = RootCa::create(fleet, 0, now, random)?;
        write_pair(&ca, &certificate_pem(root.certificate()), root.key())?;
    }
    if !files.key.exists() || !files.certificate.exists() {
        // The root acts as its own intermediate, so the certificate needs no chain.
        let chain = read(&ca.certificate)?.repeat(2);
        let issuer = IntermediateCa::from_pem(chain.as_bytes(), &read(&ca.key)?)?;
        let key = PrivateKey::generate()?;
        let issued = issuer.certify(&Identity { fleet, party }, &key, &TERMS, now, random)?;
        write_pair(&files, issued.chain.trim_end_matches(chain.as_str()), &key)?;
    }
    Ok(files)
}

/// Writes a certificate and then its key, replacing the remains of an interrupted start.
fn write_pair(files: &TlsFiles, certificate: &str, key: &PrivateKey) -> Result<()> {
    remove(&files.key)?;
    remove(&files.certificate)?;
    private_file::create(&files.certificate, certificate.as_bytes())?;
    private_file::create(&files.key, key.to_pem().as_bytes())
}

fn tls_section(files: &TlsFiles) -> Value {
    let paths = [&files.ca, &files.certificate, &files.key];
    let [ca, certificate, key] = paths.map(|path| path.to_string_lossy());
    json!({"ca": ca, "certificate": certificate, "key": key})
}

fn write_config(directory: &Path, name: &str, config: &Value) -> Result<PathBuf> {
    let text = toml::to_string(config).map_err(|error| {
        Error::new(Code::Internal, format!("cannot encode {name} as TOML: {error}"))
    })?;
    private_file::make_directory(directory)?;
    let path = directory.join(name);
    std::fs::write(&path, text).map_err(|error| Error::io("write", &path, &error))?;
    Ok(path)
}

fn read(path: &Path) -> Result<Zeroizing<String>> {
    std::fs::read_to_string(path)
        .map(Zeroizing::new)
        .map_err(|error| Error::io("read", path, &error))
}
