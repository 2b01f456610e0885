//! Writes the certificates and config files of the demo's coordinators, admin and agents.
//!
//! The CA and the file layout are those of `fleet init`. The demo issues each certificate itself
//! instead of using tokens, so that all three coordinators are voters from the start, and so that
//! no certificate expires between runs.

use std::path::{Path, PathBuf};

use client::connection::user_files::{RECOVERY_PUB, UserFiles};
use client::files::{keys, private};
use client::server::bootstrap::FleetSeed;
use client::server::coordinator_files::{CONFIG, CoordinatorFiles, TLS};
use client::{Error, Result};
use coordinator::config::SharedFleetSettings;
use proto::authority::{CertificateTerms, IntermediateCa, PrivateKey};
use proto::env::Env;
use proto::identity::{Identity, Principal, Role};
use proto_types::{ClusterId, Code, FleetId, NodeId};
use serde_json::{Value, json};
use zeroize::Zeroizing;

use super::state::{COORDINATORS, DemoStateDir, LEGACY_PKI};

/// Ten years, which the CA's own expiry limits.
const TERMS: CertificateTerms = CertificateTerms { generation: 0, life_ms: 3650 * 86_400_000 };

/// Creates a fleet for the recovery key in the operator directory.
pub(super) fn create_fleet(state: &mut DemoStateDir, env: &Env) -> Result<()> {
    let recovery = keys::recovery_public(&state.path("operator").join(RECOVERY_PUB))?;
    let fleet = FleetSeed::generate("dev", recovery, env)?.handoff(env)?;
    state.saved.fleet = fleet.id;
    state.save()?;
    // Any coordinator may become the first leader, which records the encrypted root key.
    write_missing(state, &fleet.roots, &fleet.intermediate, Some(&fleet.encrypted_key), env)
}

/// Prepares an existing fleet, whose directory may have been moved or partly deleted.
pub(super) fn resume_fleet(state: &DemoStateDir, env: &Env) -> Result<()> {
    let (roots, ca) = load_ca(state)?;
    write_missing(state, &roots, &ca, None, env)?;
    if !state.path(LEGACY_PKI).exists() {
        return Ok(());
    }
    // These configs were written with absolute paths.
    let coordinators = COORDINATORS.map(|name| (name, CONFIG));
    for (name, config) in
        coordinators.into_iter().chain([("operator", client::connection::config::FILE)])
    {
        let path = state.path(name).join(config);
        let mut config: Value = client::files::config::read(&path)?;
        let stem = format!("../{LEGACY_PKI}/{name}");
        config["tls"] = json!({
            "ca": format!("../{LEGACY_PKI}/ca.pem"),
            "certificate": format!("{stem}.pem"),
            "key": format!("{stem}.key"),
        });
        write_config(&path, &config)?;
    }
    Ok(())
}

/// Writes the files of each coordinator that has no config, and then those of the admin.
fn write_missing(
    state: &DemoStateDir,
    root: &str,
    ca: &IntermediateCa,
    encrypted_key: Option<&[u8]>,
    env: &Env,
) -> Result<()> {
    let (fleet, user_dir) = (state.saved.fleet, state.path("operator"));
    let public = user_dir.join(RECOVERY_PUB);
    let recovery = keys::recovery_public(&public)?;
    let members: Vec<(u64, String, String)> = (1..)
        .zip(COORDINATORS)
        .zip(state.addresses())
        .map(|((id, name), at)| (id, name.into(), at))
        .collect();
    for ((id, name, address), metrics) in members.iter().zip(state.metrics_addresses()) {
        if state.path(name).join(CONFIG).exists() {
            continue;
        }
        state.destroy(&format!("{name}/{TLS}"))?;
        let party = Principal::Coordinator(NodeId::new(*id));
        let (certificate, key) = issue(ca, fleet, party, env)?;
        CoordinatorFiles {
            node_id: *id,
            name,
            data_dir: None,
            listen: address,
            metrics_listen: Some(&metrics),
            join: false,
            fleet,
            fleet_name: "dev",
            recovery,
            members: members.clone(),
            root,
            certificate: &certificate,
            key: Some(&key),
            authority: ca.chain(),
            authority_key: &ca.key().to_pem(),
            sealed: encrypted_key,
            admin: None,
            policy: None,
            settings: &SharedFleetSettings::default(),
        }
        .write(&state.path(name))?;
    }
    if user_dir.join(client::connection::config::FILE).exists() {
        return Ok(());
    }
    let admin = Principal::User { name: "dev".to_owned(), role: Role::Admin };
    let (certificate, key) = issue(ca, fleet, admin, env)?;
    // `UserFiles` writes its own `recovery.pub`. Only the original lists the shares.
    let original = read(&public)?;
    for name in ["ca.pem", "operator.pem", "operator.key", RECOVERY_PUB] {
        state.destroy(&format!("operator/{name}"))?;
    }
    let coordinators = state.addresses();
    UserFiles { coordinators, root, certificate: &certificate, key: &key, recovery }
        .write(&user_dir)?;
    std::fs::write(&public, original.as_bytes())
        .map_err(|error| Error::io("write", &public, &error))
}

/// Issues the certificate of the agent whose directory is in `root`.
pub(super) fn certify_agent(
    state: &DemoStateDir,
    cluster: ClusterId,
    root: &Path,
    env: &Env,
) -> Result<()> {
    let (roots, ca) = load_ca(state)?;
    let (certificate, key) = issue(&ca, state.saved.fleet, Principal::Agent(cluster), env)?;
    let directory = root.join("agent");
    private::create(&directory.join("ca.pem"), roots.as_bytes())?;
    private::create(&directory.join("agent.pem"), certificate.as_bytes())?;
    private::create(&directory.join("agent.key"), key.as_bytes())
}

/// Writes `agent.toml` and returns its path. The agent uploads to the coordinator at index `first`
/// as long as it responds. `root` contains its `agent` directory.
pub(super) fn write_agent_config(
    state: &DemoStateDir,
    first: usize,
    cluster: &str,
    socket: &Path,
    root: &Path,
    sources: Value,
) -> Result<PathBuf> {
    let mut coordinators = state.addresses();
    coordinators.rotate_left(first);
    let config = json!({
        "cluster": cluster,
        "coordinators": coordinators,
        "state_dir": ".",
        "socket": socket.to_string_lossy(),
        "recovery_key": state.path("operator").join(RECOVERY_PUB).to_string_lossy(),
        "tls": {"ca": "ca.pem", "certificate": "agent.pem", "key": "agent.key"},
        // The demo triggers each backup explicitly.
        "backups": {"schedule": "never"},
        "sources": sources,
    });
    let path = root.join("agent/agent.toml");
    write_config(&path, &config).map(|()| path)
}

/// Updates the absolute paths in an agent's config if the state directory was moved or copied.
pub(super) fn relocate_agent_config(
    state: &DemoStateDir,
    path: &Path,
    socket: &Path,
) -> Result<()> {
    // The agent reports an invalid config.
    let Ok(mut config) = client::files::config::read::<Value>(path) else { return Ok(()) };
    let key = format!("/operator/{RECOVERY_PUB}");
    let old_root = config["recovery_key"].as_str().and_then(|path| path.strip_suffix(&key));
    let Some(old_root) = old_root.map(PathBuf::from).filter(|old| old != state.root()) else {
        return Ok(());
    };
    let relocate = |value: &mut Value| {
        if let Ok(rest) = Path::new(value.as_str().unwrap_or_default()).strip_prefix(&old_root) {
            *value = json!(state.root().join(rest).to_string_lossy());
        }
    };
    relocate(&mut config["recovery_key"]);
    let sources = config.get_mut("sources").and_then(Value::as_array_mut);
    sources.into_iter().flatten().filter_map(|source| source.get_mut("path")).for_each(relocate);
    config["socket"] = json!(socket.to_string_lossy());
    write_config(path, &config)
}

fn write_config(path: &Path, config: &Value) -> Result<()> {
    let text = toml::to_string(config).map_err(|error| {
        Error::new(Code::Internal, format!("cannot encode a config as TOML: {error}"))
    })?;
    Ok(proto::atomic_file::write_atomically(path, text.as_bytes())?)
}

/// Returns the trusted roots as PEM, and the CA of the first coordinator that still has its files.
fn load_ca(state: &DemoStateDir) -> Result<(Zeroizing<String>, IntermediateCa)> {
    let legacy = state.path(LEGACY_PKI);
    let (roots, chain, key) = if legacy.exists() {
        // This root issues certificates directly, so it is also its own intermediate.
        let ca = read(&legacy.join("ca.pem"))?;
        (ca.clone(), ca.repeat(2), read(&legacy.join("ca.key"))?)
    } else {
        let intact = COORDINATORS.into_iter().find(|name| state.path(name).join(CONFIG).exists());
        let tls = state.path(intact.unwrap_or(COORDINATORS[0])).join(TLS);
        let chain = read(&tls.join("authority.pem"))?.to_string();
        (read(&tls.join("ca.pem"))?, chain, read(&tls.join("authority.key"))?)
    };
    Ok((roots, IntermediateCa::from_pem(chain.as_bytes(), &key)?))
}

/// Returns a new certificate chain and its private key, both as PEM.
fn issue(
    ca: &IntermediateCa,
    fleet: FleetId,
    party: Principal,
    env: &Env,
) -> Result<(String, Zeroizing<String>)> {
    let (identity, key) = (Identity { fleet, party }, PrivateKey::generate()?);
    let issued = ca.certify(&identity, &key, &TERMS, env.clock.now(), &*env.random)?;
    Ok((issued.chain, key.to_pem()))
}

fn read(path: &Path) -> Result<Zeroizing<String>> {
    std::fs::read_to_string(path)
        .map(Zeroizing::new)
        .map_err(|error| Error::io("read", path, &error))
}
