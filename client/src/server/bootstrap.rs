//! Creates a new fleet's identity (ID and CA, with the root key encrypted to the recovery key) or
//! loads it from a coordinator snapshot, then writes the files of the first coordinator and the
//! first admin.

use std::path::{Path, PathBuf};

use bundle::{RecoveryPublic, RecoverySecret, encrypt_authority, open_authority};
use coordinator::config::{RECOVERING_FILE, RECOVERY_ADMIN, SharedFleetSettings};
use proto::authority::{CertificateTerms, IntermediateCa, PrivateKey, RootCa, certificate_pem};
use proto::ca_rotation::FormerRoot;
use proto::env::Env;
use proto::identity::{Identity, Principal, Role};
use proto::tls::ClientTls;
use proto_types::{FleetId, NodeId};

use crate::connection::user_files::UserFiles;
use crate::files::private;
use crate::files::staging::StagingDir;
use crate::server::coordinator_files::{CONFIG, CoordinatorFiles, TLS};
use crate::{Error, Result};

/// Directory for the first admin's files, next to the coordinator's config.
pub const USER_DIR: &str = "operator";

/// A fleet's identity and a new intermediate CA, from which its first coordinator is created. The
/// root's private key is included only in encrypted form.
pub struct FleetHandoff {
    pub id: FleetId,
    /// Display name.
    pub name: String,
    /// The public keys of the recovery key.
    pub recovery: RecoveryPublic,
    /// The trusted root certificates (PEM), newest first.
    pub roots: String,
    /// The coordinators' CA, with its private key.
    pub intermediate: IntermediateCa,
    /// The root's private key, encrypted to the recovery key.
    pub encrypted_key: Vec<u8>,
}

/// A fleet's identity and root CA. The plaintext root key exists only in memory, to sign an
/// intermediate CA.
pub struct FleetSeed {
    pub id: FleetId,
    /// Display name.
    pub name: String,
    /// The public keys of the recovery key.
    pub recovery: RecoveryPublic,
    /// The root CA.
    root: RootCa,
    /// The root's private key, encrypted to the recovery key.
    encrypted_key: Vec<u8>,
    /// Previous root CAs. Empty for a new fleet.
    former: Vec<FormerRoot>,
}

impl FleetSeed {
    /// Generates the ID and root CA of a new fleet.
    pub fn generate(name: &str, recovery: RecoveryPublic, env: &Env) -> Result<Self> {
        let id = FleetId::random(&*env.random);
        let root = RootCa::create(id, 0, env.clock.now(), &*env.random)?;
        let key = root.key().as_der();
        let encrypted_key = encrypt_authority(key, id, root.certificate(), &recovery, &*env.random)
            .map_err(|error| Error::new(error.code(), error.to_string()))?;
        Ok(Self { id, name: name.to_owned(), recovery, root, encrypted_key, former: Vec::new() })
    }

    /// Rebuilds a fleet's identity from a snapshot's root certificate (DER), encrypted root key and
    /// previous roots.
    ///
    /// # Errors
    /// Fails if `recovery` cannot decrypt the key, or the key does not match the certificate.
    pub fn reopen(
        id: FleetId,
        name: &str,
        root_certificate: &[u8],
        sealed_root_key: &[u8],
        former: Vec<FormerRoot>,
        recovery: &RecoverySecret,
    ) -> Result<Self> {
        let key = open_authority(sealed_root_key, id, root_certificate, recovery)
            .map_err(|error| Error::new(error.code(), error.to_string()))?;
        let root = RootCa::reopen(root_certificate, &key)?;
        let recovery = recovery.public();
        let encrypted_key = sealed_root_key.to_vec();
        Ok(Self { id, name: name.to_owned(), recovery, root, encrypted_key, former })
    }

    /// Returns the intermediate CA that issues the first certificates, and the trusted roots as
    /// PEM.
    fn authority(&self, env: &Env) -> Result<(IntermediateCa, String)> {
        let number = u32::try_from(self.former.len()).unwrap_or(u32::MAX);
        // Clients that have not switched from a previous CA trust only that CA's root.
        let newest_first = || self.former.iter().rev();
        let above = newest_first().flat_map(|row| [row.link.clone(), row.certificate.clone()]);
        let above = std::iter::once(self.root.certificate().to_vec()).chain(above);
        let above: Vec<Vec<u8>> = above.filter(|der| !der.is_empty()).collect();
        let now = env.clock.now();
        let intermediate = self.root.intermediate(self.id, number, now, &*env.random)?;
        let intermediate = intermediate.with_link(&[], &above)?;
        let counting = newest_first().filter(|row| !row.ended).map(|row| &*row.certificate);
        let roots = std::iter::once(self.root.certificate()).chain(counting);
        Ok((intermediate, roots.map(certificate_pem).collect()))
    }

    /// Issues a new intermediate CA for the fleet's first coordinator.
    pub fn handoff(&self, env: &Env) -> Result<FleetHandoff> {
        let (intermediate, roots) = self.authority(env)?;
        let (name, encrypted_key) = (self.name.clone(), self.encrypted_key.clone());
        Ok(FleetHandoff {
            id: self.id,
            name,
            recovery: self.recovery,
            roots,
            intermediate,
            encrypted_key,
        })
    }

    /// Issues a temporary, in-memory viewer certificate for checking whether the fleet is still
    /// running.
    pub fn temporary_viewer_tls(&self, env: &Env) -> Result<ClientTls> {
        self.temporary_tls("fleet-init", Role::Viewer, env)
    }

    /// Issues a temporary, in-memory certificate for the only user that a recovering coordinator
    /// serves.
    pub fn recovery_admin_tls(&self, env: &Env) -> Result<ClientTls> {
        self.temporary_tls(RECOVERY_ADMIN, Role::Admin, env)
    }

    fn temporary_tls(&self, name: &str, role: Role, env: &Env) -> Result<ClientTls> {
        let (intermediate, root) = self.authority(env)?;
        let party = Principal::User { name: name.to_owned(), role };
        let (key, term) = (PrivateKey::generate()?, CertificateTerms::first(&party));
        let identity = Identity { fleet: self.id, party };
        let (now, random) = (env.clock.now(), &*env.random);
        let certified = intermediate.certify(&identity, &key, &term, now, random)?;
        let (chain, key) = (certified.chain, key.to_pem());
        Ok(ClientTls::new(root.as_bytes(), Some((chain.as_bytes(), key.as_bytes())), self.id)?)
    }
}

/// User-supplied options for a fleet's first coordinator.
#[derive(Debug)]
pub struct FirstNode {
    /// Node ID. It is 1 in a new fleet.
    pub id: u64,
    /// Display name.
    pub name: String,
    /// `host:port` for gRPC.
    pub listen: String,
    /// Advertised `host:port`.
    pub address: String,
    /// `host:port` for `/metrics`.
    pub metrics_listen: Option<String>,
    /// Data directory. Defaults to a directory next to the config.
    pub data_dir: Option<PathBuf>,
    /// Name of the first user, who has the admin role.
    pub operator: String,
    /// Whether to write that user's credentials. Otherwise they are discarded.
    pub writes_operator_files: bool,
    /// The shared coordinator settings of the fleet that is being restored.
    pub settings: SharedFleetSettings,
    /// Content of the initial retention policy file.
    pub policy: Option<String>,
}

/// Atomically writes the directory of a fleet's first coordinator, including the first admin's
/// files. Returns `ALREADY_EXISTS` if the directory has other content.
pub fn initialize(seed: &FleetSeed, node: &FirstNode, directory: &Path, env: &Env) -> Result<()> {
    let staging = StagingDir::begin(directory, CONFIG)?;
    backup::files::git_ignore::ignore_everything_in(staging.path())?;
    let (now, random) = (env.clock.now(), &*env.random);
    let fleet = seed.handoff(env)?;

    let admin = Principal::User { name: node.operator.clone(), role: Role::Admin };
    let key = PrivateKey::generate()?;
    let identity = Identity { fleet: seed.id, party: admin };
    let term = CertificateTerms::first_admin(&identity.party);
    let admin = fleet.intermediate.certify(&identity, &key, &term, now, random)?;
    if node.writes_operator_files {
        UserFiles {
            coordinators: vec![node.address.clone()],
            root: &fleet.roots,
            certificate: &admin.chain,
            key: &key.to_pem(),
            recovery: seed.recovery,
        }
        .write(&staging.path().join(USER_DIR))?;
    }
    write_coordinator(&fleet, node, Some(&admin.chain), staging.path(), env)?;
    staging.finish()
}

/// Atomically writes the directory of a coordinator that waits for `fleet recover` to restore its
/// state. It creates no admin, and ignores the user fields of `node`.
pub fn initialize_recovering(
    fleet: &FleetHandoff,
    node: &FirstNode,
    directory: &Path,
    env: &Env,
) -> Result<()> {
    let staging = StagingDir::begin(directory, CONFIG)?;
    backup::files::git_ignore::ignore_everything_in(staging.path())?;
    let tls = staging.path().join(TLS);
    private::make_directory(&tls)?;
    private::create(&tls.join(RECOVERING_FILE), b"")?;
    write_coordinator(fleet, node, None, staging.path(), env)?;
    staging.finish()
}

/// Issues the first coordinator's certificate and writes its files. `admin` is the first admin's
/// certificate (PEM).
fn write_coordinator(
    fleet: &FleetHandoff,
    node: &FirstNode,
    admin: Option<&str>,
    directory: &Path,
    env: &Env,
) -> Result<()> {
    let (intermediate, now, random) = (&fleet.intermediate, env.clock.now(), &*env.random);
    let key = PrivateKey::generate()?;
    let party = Principal::Coordinator(NodeId::new(node.id));
    let identity = Identity { fleet: fleet.id, party };
    let term = CertificateTerms::first(&identity.party);
    let certificate = intermediate.certify(&identity, &key, &term, now, random)?;
    CoordinatorFiles {
        node_id: node.id,
        name: &node.name,
        data_dir: node.data_dir.as_deref(),
        listen: &node.listen,
        metrics_listen: node.metrics_listen.as_deref(),
        join: false,
        fleet: fleet.id,
        fleet_name: &fleet.name,
        recovery: fleet.recovery,
        members: vec![(node.id, node.name.clone(), node.address.clone())],
        root: &fleet.roots,
        certificate: &certificate.chain,
        key: Some(&key.to_pem()),
        authority: intermediate.chain(),
        authority_key: &intermediate.key().to_pem(),
        sealed: Some(&fleet.encrypted_key),
        admin,
        policy: node.policy.as_deref(),
        settings: &node.settings,
    }
    .write(directory)
}
