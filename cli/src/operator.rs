//! The operator's directory: `operator.toml` with the coordinators and the certificate, the file of
//! pinned heads that makes a rollback visible (invariant K3), and `coordinators.met`: those that
//! joined since, as `status` and `node` told.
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

use agent::shown;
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

/// Name of the config file in the operator's directory.
pub const FILE: &str = "operator.toml";

/// Name of the file of coordinators that the fleet told of.
const MET: &str = "coordinators.met";

/// A person waits this long for a fleet between two leaders, and no longer for one that is gone.
const PATIENCE: Duration = Duration::from_secs(15);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    coordinators: Vec<String>,
    #[serde(default = "default_pins")]
    pins: PathBuf,
    tls: TlsFiles,
}

fn default_pins() -> PathBuf {
    PathBuf::from("pins.json")
}

/// What an operator's program knows of its fleet.
#[derive(Debug, Clone)]
pub struct Operator {
    /// `host:port` of each coordinator.
    pub coordinators: Vec<String>,
    /// Where the newest heads seen and the signing keys pinned are kept.
    pub pins: PathBuf,
    /// Its certificate.
    pub tls: TlsFiles,
    /// Where coordinators are remembered that are not in the config.
    pub met: PathBuf,
}

impl Operator {
    /// Reads `operator.toml` in `directory`.
    ///
    /// # Errors
    /// When it is absent or not valid.
    pub fn load(directory: &Path) -> Result<Self> {
        let path = directory.join(FILE);
        if !path.exists() {
            return Err(CliError::new(
                Code::InvalidConfig,
                format!("{} not found", shown::path(&path)),
            )
            .with_remedy(
                "pass the directory that contains operator.toml with --operator-dir DIR or \
                 STRONGROOM_OPERATOR_DIR; `strongroom operator enroll` creates one",
            ));
        }
        let file: File = config_file::read(&path)?;
        if file.coordinators.is_empty() {
            return Err(CliError::new(
                Code::InvalidConfig,
                format!("{}: coordinators is empty", shown::path(&path)),
            )
            .with_remedy("list the HOST:PORT of every coordinator"));
        }
        if let Some(error) = file.coordinators.iter().find_map(|text| check_address(text).err()) {
            let text = format!("{}: coordinators: {error}", shown::path(&path));
            return Err(CliError::new(Code::InvalidConfig, text));
        }
        Ok(Self {
            coordinators: file.coordinators,
            pins: directory.join(file.pins),
            tls: file.tls.relative_to(directory),
            met: directory.join(MET),
        })
    }

    /// SHA-256 of the root that this operator trusts, for a token to pin: the newest, where the fleet's
    /// authority changes.
    ///
    /// # Errors
    /// When the file cannot be read, or the fleet names a root that the trusted one did not name.
    pub async fn root_pin(&self, context: &Context) -> Result<[u8; 32]> {
        context.follow_authority().await?;
        let ca = InputLimit::PEM
            .read(&self.tls.ca)
            .map_err(|error| CliError::io("read", &self.tls.ca, &error))?;
        Ok(certificate_digest(&certificates_of(&ca)?[0]))
    }

    /// Refuses a root certificate (DER) that this operator does not trust.
    ///
    /// # Errors
    /// `WRONG_FLEET`.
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

    /// What stands above the coordinators' certificate in this operator's own chain.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn chain_above(&self) -> Result<Vec<Vec<u8>>> {
        let path = &self.tls.certificate;
        let chain =
            InputLimit::PEM.read(path).map_err(|error| CliError::io("read", path, &error))?;
        Ok(certificates_of(&chain)?.iter().skip(2).map(|der| der.to_vec()).collect())
    }

    /// A client of the fleet under this operator's certificate.
    ///
    /// # Errors
    /// When the certificate files cannot be used.
    pub fn connect(&self, context: &Context) -> Result<Arc<FleetClient>> {
        self.connect_for(context, RetryPolicy::default().call_timeout)
    }

    /// The same for calls that may take long.
    ///
    /// # Errors
    /// As [`Operator::connect`].
    pub fn connect_for(
        &self,
        context: &Context,
        call_timeout: Duration,
    ) -> Result<Arc<FleetClient>> {
        let tls = self.tls.load()?;
        let policy =
            RetryPolicy { total_timeout: PATIENCE, call_timeout, ..RetryPolicy::default() };
        let (env, coordinators) = (context.env.clone(), self.coordinators.clone());
        let client = FleetClient::remembering(env, coordinators, &tls, policy, self.met.clone())?;
        context.uses(self.tls.clone(), tls, client.clone());
        Ok(client)
    }
}

/// The operator of the command line, with its client.
///
/// # Errors
/// As [`Operator::load`] and [`Operator::connect`].
pub fn connect(context: &Context) -> Result<(Operator, Arc<FleetClient>)> {
    let operator = Operator::load(&context.operator_dir()?)?;
    let client = operator.connect(context)?;
    Ok((operator, client))
}

/// Hears from a status who the coordinators are now, for the day on which those of `operator.toml` are
/// gone. That of a single coordinator may be old.
pub async fn hear(client: &FleetClient, status: &v1::GetStatusResponse) {
    if status.read.is_some_and(|read| !read.stale) {
        client.hear(status.nodes.iter().map(|node| node.address.clone()).collect()).await;
    }
}
