//! The context that `main` passes to every command: output, environment and the operator directory.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use jiff::Zoned;
use proto::env::Env;
use proto::fleet_client::FleetClient;
use proto::renewal;
use proto::tls::{TlsFiles, TlsMaterial};
use proto_types::LogTime;

use crate::args::GlobalArgs;
use crate::datetime::{self, TimeArgument, TimeArgumentUsage};
use crate::error::{CliError, Result};
use crate::output::Screen;
use crate::read_leases::ReadLeaseTracker;

/// The external dependencies of a command.
pub struct Context {
    /// Destination of the command's output.
    pub screen: Screen,
    /// Clock, randomness, network and task spawning.
    pub env: Env,
    /// The current time in the user's time zone.
    pub now: Zoned,
    operator_dir: Option<PathBuf>,
    used: Mutex<Option<ActiveCredentials>>,
    /// The fleet's backups that the command is reading.
    pub(crate) readers: ReadLeaseTracker,
}

/// The user's certificate and the client that a command used.
#[derive(Clone)]
struct ActiveCredentials {
    files: TlsFiles,
    tls: Arc<TlsMaterial>,
    client: Arc<FleetClient>,
}

/// Maximum time that a finished command waits for certificate renewal.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for querying the fleet's CA. It is short because the fleet has just responded.
const CA_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

impl Context {
    /// Creates the context for this process. `home` is the user's home directory.
    pub fn for_process(global: &GlobalArgs, home: Option<PathBuf>) -> Self {
        let operator_dir = global
            .operator_dir
            .clone()
            .or_else(|| home.map(|home| home.join(".config").join("strongroom")));
        Self {
            screen: Screen::for_process(global.output),
            env: Env::system(),
            now: datetime::local_now(std::env::var("TZ").ok().as_deref()),
            operator_dir,
            used: Mutex::new(None),
            readers: ReadLeaseTracker::default(),
        }
    }

    /// Returns the directory that contains `operator.toml`. Fails if none was specified and there
    /// is no home directory.
    pub fn operator_dir(&self) -> Result<PathBuf> {
        self.operator_dir.clone().ok_or_else(|| {
            CliError::usage("cannot locate operator.toml: HOME is not set")
                .with_remedy("pass --operator-dir DIR or set STRONGROOM_OPERATOR_DIR")
        })
    }

    /// Returns the current time from the injected clock.
    pub fn log_now(&self) -> LogTime {
        self.env.clock.now()
    }

    /// Parses the point in time passed to `option` and prints how it was interpreted. Fails if it
    /// is invalid or out of range for the option.
    pub(crate) fn parse_time(
        &self,
        option: &str,
        text: &str,
        sense: TimeArgumentUsage<'_>,
    ) -> Result<TimeArgument> {
        let moment = datetime::parse_time(text, sense, &self.now);
        let moment = moment.map_err(|error| CliError::usage(format!("{option}: {error}")))?;
        self.screen.note(&format!("{option} is {}", moment.said));
        Ok(moment)
    }

    /// Records the certificate and client that the command uses to connect to the fleet.
    pub(crate) fn record_credentials(
        &self,
        files: TlsFiles,
        tls: TlsMaterial,
        client: Arc<FleetClient>,
    ) {
        let used = Some(ActiveCredentials { files, tls: Arc::new(tls), client });
        *self.used.lock().unwrap_or_else(PoisonError::into_inner) = used;
    }

    /// Returns the fleet client, if the command has created one.
    pub(crate) fn client(&self) -> Option<Arc<FleetClient>> {
        let used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        used.as_ref().map(|used| used.client.clone())
    }

    /// Sets the message to print if the command is interrupted from now on. Fails if the signal
    /// handler cannot be installed.
    pub(crate) fn set_interrupt_message(&self, words: &'static str) -> Result<()> {
        self.readers.set_interrupt_message(self.screen, words)
    }

    /// Updates the trusted roots if the fleet's CA has been rotated. Returns whether the
    /// certificate in use was issued by an older CA.
    ///
    /// # Errors
    /// Fails if the fleet does not respond, or reports a root that the trusted root did not
    /// designate.
    pub(crate) async fn sync_authority(&self) -> Result<bool> {
        let used = self.used.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let Some(ActiveCredentials { files, tls, client }) = used else { return Ok(false) };
        match renewal::fetch_authorities(&client).await? {
            Some(said) => Ok(renewal::follow_authority(&self.env, &files, &tls, &said).await?),
            None => Ok(false),
        }
    }

    /// Renews the certificate in use if two thirds of its lifetime have passed or the fleet's CA
    /// has been rotated. A failure is only a warning, because the certificate is still valid.
    pub(crate) async fn renew_if_due(&self, has_answered: bool) {
        let looked = async {
            // If the fleet did not respond to the command, do not wait for it again.
            if has_answered { self.sync_authority().await } else { Ok(false) }
        };
        let is_behind = match tokio::time::timeout(CA_CHECK_TIMEOUT, looked).await {
            Ok(Ok(is_behind)) => is_behind,
            Ok(Err(error)) => {
                self.screen.warn(&format!("cannot check for a new fleet CA: {error}"));
                false
            }
            // The next command checks again.
            Err(_) => false,
        };
        let used = self.used.lock().unwrap_or_else(PoisonError::into_inner).take();
        let is_due = |used: &ActiveCredentials| {
            is_behind || used.tls.certificate_metadata().renewal_time() <= self.env.clock.now()
        };
        let Some(ActiveCredentials { files, tls, client }) = used.filter(is_due) else { return };
        let ask = |request| {
            let client = client.clone();
            async move { renewal::request_certificate(&client, request).await }
        };
        let renewing = renewal::renew_now(&self.env, &files, &tls, &ask);
        match tokio::time::timeout(RENEWAL_TIMEOUT, renewing).await {
            Ok(Ok(())) => {
                self.screen.note("your certificate was renewed");
                if is_behind {
                    // Report the new CA, so that the rotation no longer waits for this user.
                    client.reconnect_if_ca_changed(tls.certificate_metadata().authority);
                    let _ =
                        tokio::time::timeout(CA_CHECK_TIMEOUT, renewal::fetch_authorities(&client))
                            .await;
                }
            }
            Ok(Err(error)) => self.screen.warn(&format!("cannot renew your certificate: {error}")),
            Err(_) => {
                self.screen.warn("cannot renew your certificate: the coordinators did not respond")
            }
        }
    }
}
