//! Loads the operator directory. It contains `operator.toml` (coordinators and certificate), the
//! pinned heads that reveal a rollback (invariant K3), and `coordinators.met`, which caches the
//! coordinators that `status` and `node` have discovered.
//!
//! ```toml
//! coordinators = ["127.0.0.1:7401", "127.0.0.1:7402", "127.0.0.1:7403"]
//! pins = "pins.json"          # optional
//! [tls]
//! ca = "ca.pem"
//! certificate = "operator.pem"
//! key = "operator.key"
//! ```

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use agent::escape;
use proto::authority::{certificate_digest, certificates_of};
use proto::fleet_client::{FleetClient, RetryPolicy};
use proto::input_file::InputLimit;
use proto::tls::TlsFiles;
use proto::v1;
use proto_types::{Code, check_address};
use serde::Deserialize;

use crate::config_file;
use crate::context::Context;
use crate::error::{CliError, Result};

/// Name of the config file in the operator directory.
pub const FILE: &str = "operator.toml";

/// Name of the file that caches discovered coordinators.
const DISCOVERED_COORDINATORS_FILE: &str = "coordinators.met";

/// Total retry timeout: long enough for a leader election, and short if the fleet is down.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct OperatorToml {
    coordinators: Vec<String>,
    #[serde(default = "default_pins")]
    pins: PathBuf,
    tls: TlsFiles,
}

fn default_pins() -> PathBuf {
    PathBuf::from("pins.json")
}

/// A user's configuration for connecting to a fleet.
#[derive(Debug, Clone)]
pub struct OperatorProfile {
    /// `host:port` of each coordinator.
    pub coordinators: Vec<String>,
    /// Path of the file with the latest seen heads and the pinned signing keys.
    pub pins: PathBuf,
    /// The user's TLS files.
    pub tls: TlsFiles,
    /// Path of the cache of coordinators that are not in the config.
    pub met: PathBuf,
}

impl OperatorProfile {
    /// Reads `operator.toml` in `directory`.
    pub fn load(directory: &Path) -> Result<Self> {
        let path = directory.join(FILE);
        if !path.exists() {
            return Err(CliError::new(
                Code::InvalidConfig,
                format!("{} not found", escape::path(&path)),
            )
            .with_remedy(
                "pass the directory that contains operator.toml with --operator-dir DIR or \
                 STRONGROOM_OPERATOR_DIR; `strongroom operator enroll` creates one",
            ));
        }
        let file: OperatorToml = config_file::read(&path)?;
        if file.coordinators.is_empty() {
            return Err(CliError::new(
                Code::InvalidConfig,
                format!("{}: coordinators is empty", escape::path(&path)),
            )
            .with_remedy("list the HOST:PORT of every coordinator"));
        }
        if let Some(error) = file.coordinators.iter().find_map(|text| check_address(text).err()) {
            let text = format!("{}: coordinators: {error}", escape::path(&path));
            return Err(CliError::new(Code::InvalidConfig, text));
        }
        Ok(Self {
            coordinators: file.coordinators,
            pins: directory.join(file.pins),
            tls: file.tls.relative_to(directory),
            met: directory.join(DISCOVERED_COORDINATORS_FILE),
        })
    }

    /// Returns the SHA-256 of the trusted root certificate, for a token to pin. During a CA
    /// rotation, this is the newest root. Fails if the fleet reports a root that the trusted root
    /// did not designate.
    pub async fn root_pin(&self, context: &Context) -> Result<[u8; 32]> {
        context.sync_authority().await?;
        let ca = InputLimit::PEM
            .read(&self.tls.ca)
            .map_err(|error| CliError::io("read", &self.tls.ca, &error))?;
        Ok(certificate_digest(&certificates_of(&ca)?[0]))
    }

    /// Returns `WRONG_FLEET` unless `root` (DER) is the root certificate that this user trusts.
    pub async fn require_trusted(&self, root: &[u8], context: &Context) -> Result<()> {
        if self.root_pin(context).await? == certificate_digest(root) {
            return Ok(());
        }
        Err(CliError::new(
            Code::WrongFleet,
            "the fleet's root certificate does not match the CA in your operator.toml",
        )
        .with_remedy("compare the `ca` file in operator.toml with tls/ca.pem on a coordinator"))
    }

    /// Returns the certificates above the coordinators' intermediate CA in this user's chain.
    pub fn chain_above(&self) -> Result<Vec<Vec<u8>>> {
        let path = &self.tls.certificate;
        let chain =
            InputLimit::PEM.read(path).map_err(|error| CliError::io("read", path, &error))?;
        Ok(certificates_of(&chain)?.iter().skip(2).map(|der| der.to_vec()).collect())
    }

    /// Creates a fleet client that authenticates with this user's certificate.
    pub fn connect(&self, context: &Context) -> Result<Arc<FleetClient>> {
        self.connect_with_timeout(context, RetryPolicy::default().call_timeout)
    }

    /// Like [`OperatorProfile::connect`], with a custom timeout for slow calls.
    pub fn connect_with_timeout(
        &self,
        context: &Context,
        call_timeout: Duration,
    ) -> Result<Arc<FleetClient>> {
        let tls = self.tls.load()?;
        let policy =
            RetryPolicy { total_timeout: RETRY_TIMEOUT, call_timeout, ..RetryPolicy::default() };
        let (env, coordinators) = (context.env.clone(), self.coordinators.clone());
        let client =
            FleetClient::with_address_cache(env, coordinators, &tls, policy, self.met.clone())?;
        context.record_credentials(self.tls.clone(), tls, client.clone());
        Ok(client)
    }
}

/// Loads the operator directory selected on the command line and connects to its fleet.
pub fn connect(context: &Context) -> Result<(OperatorProfile, Arc<FleetClient>)> {
    let operator = OperatorProfile::load(&context.operator_dir()?)?;
    let client = operator.connect(context)?;
    Ok((operator, client))
}

/// Caches the coordinator addresses from `status`, in case those in `operator.toml` are removed.
/// Ignores stale reads, which may be outdated.
pub async fn remember_coordinators(client: &FleetClient, status: &v1::GetStatusResponse) {
    if status.read.is_some_and(|read| !read.stale) {
        client.update_members(status.nodes.iter().map(|node| node.address.clone()).collect()).await;
    }
}
