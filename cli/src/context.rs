//! What `main` hands to every verb: where to print, the environment, and where the operator's
//! files are.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use jiff::Zoned;
use proto::env::Env;
use proto::fleet_client::FleetClient;
use proto::renewal;
use proto::tls::{TlsFiles, TlsMaterial};
use proto_types::LogTime;

use crate::args::Global;
use crate::error::{CliError, Result};
use crate::output::Screen;
use crate::readers::Readers;
use crate::when::{self, Moment, Sense};

/// What a verb takes from outside.
pub struct Context {
    /// Where it prints.
    pub screen: Screen,
    /// Clock, randomness, network, tasks.
    pub env: Env,
    /// The present, in the person's time zone.
    pub now: Zoned,
    operator_dir: Option<PathBuf>,
    used: Mutex<Option<Used>>,
    /// Points of the fleet that the verb reads.
    pub(crate) readers: Readers,
}

/// The operator's certificate that a verb used.
#[derive(Clone)]
struct Used {
    files: TlsFiles,
    tls: Arc<TlsMaterial>,
    client: Arc<FleetClient>,
}

/// A verb that is done waits this long for its certificate to be renewed, and no longer.
const RENEWAL: Duration = Duration::from_secs(10);
/// And this long for a word on the fleet's authority, which it just answered under.
const LOOK: Duration = Duration::from_secs(2);

impl Context {
    /// The process's own. `home` is the person's home directory.
    #[must_use]
    pub fn of_process(global: &Global, home: Option<PathBuf>) -> Self {
        let operator_dir = global
            .operator_dir
            .clone()
            .or_else(|| home.map(|home| home.join(".config").join("strongroom")));
        Self {
            screen: Screen::of_process(global.output),
            env: Env::system(),
            now: when::present(std::env::var("TZ").ok().as_deref()),
            operator_dir,
            used: Mutex::new(None),
            readers: Readers::default(),
        }
    }

    /// The directory of `operator.toml`.
    ///
    /// # Errors
    /// When none was given and there is no home directory.
    pub fn operator_dir(&self) -> Result<PathBuf> {
        self.operator_dir.clone().ok_or_else(|| {
            CliError::usage("cannot locate operator.toml: HOME is not set")
                .with_remedy("pass --operator-dir DIR or set STRONGROOM_OPERATOR_DIR")
        })
    }

    /// The present by the clock that was handed in.
    #[must_use]
    pub fn log_now(&self) -> LogTime {
        self.env.clock.now()
    }

    /// Reads the moment that an option was given, and tells people how it was understood.
    ///
    /// # Errors
    /// When it is none, or none that the option can use.
    pub(crate) fn moment(&self, option: &str, text: &str, sense: Sense<'_>) -> Result<Moment> {
        let moment = when::read(text, sense, &self.now);
        let moment = moment.map_err(|error| CliError::usage(format!("{option}: {error}")))?;
        self.screen.note(&format!("{option} is {}", moment.said));
        Ok(moment)
    }

    /// Notes that a verb shows this certificate to the fleet.
    pub(crate) fn uses(&self, files: TlsFiles, tls: TlsMaterial, client: Arc<FleetClient>) {
        let used = Some(Used { files, tls: Arc::new(tls), client });
        *self.used.lock().unwrap_or_else(PoisonError::into_inner) = used;
    }

    /// The client by which the verb has asked the fleet, if it has.
    pub(crate) fn client(&self) -> Option<Arc<FleetClient>> {
        let used = self.used.lock().unwrap_or_else(PoisonError::into_inner);
        used.as_ref().map(|used| used.client.clone())
    }

    /// Has people told this if they interrupt the verb from now on.
    ///
    /// # Errors
    /// When the process cannot listen for signals.
    pub(crate) fn if_interrupted(&self, words: &'static str) -> Result<()> {
        self.readers.say(self.screen, words)
    }

    /// Trusts from now on whom the fleet's certificate authority leads to, if another one followed; and
    /// says whether the certificate that was used is of an older one.
    ///
    /// # Errors
    /// When the fleet does not answer, or names a root that the trusted one did not name.
    pub(crate) async fn follow_authority(&self) -> Result<bool> {
        let used = self.used.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let Some(Used { files, tls, client }) = used else { return Ok(false) };
        match renewal::look(&client).await? {
            Some(said) => Ok(renewal::follow_authority(&self.env, &files, &tls, &said).await?),
            None => Ok(false),
        }
    }

    /// Renews the certificate that was used, where two thirds of its life are over or the fleet's
    /// authority is another one. What keeps it from that is told and ends nothing: it is still valid.
    pub(crate) async fn renew_if_due(&self, has_answered: bool) {
        let looked = async {
            // Whoever got no answer is not kept waiting for another one.
            if has_answered { self.follow_authority().await } else { Ok(false) }
        };
        let is_behind = match tokio::time::timeout(LOOK, looked).await {
            Ok(Ok(is_behind)) => is_behind,
            Ok(Err(error)) => {
                self.screen.warn(&format!("cannot check for a new fleet CA: {error}"));
                false
            }
            // The next verb asks again.
            Err(_) => false,
        };
        let used = self.used.lock().unwrap_or_else(PoisonError::into_inner).take();
        let is_due = |used: &Used| is_behind || used.tls.facts().renews() <= self.env.clock.now();
        let Some(Used { files, tls, client }) = used.filter(is_due) else { return };
        let ask = |request| {
            let client = client.clone();
            async move { renewal::ask(&client, request).await }
        };
        let renewing = renewal::once(&self.env, &files, &tls, &ask);
        match tokio::time::timeout(RENEWAL, renewing).await {
            Ok(Ok(())) => {
                self.screen.note("your certificate was renewed");
                if is_behind {
                    // So that the fleet knows that nobody waits for this operator any more.
                    client.show(tls.facts().authority);
                    let _ = tokio::time::timeout(LOOK, renewal::look(&client)).await;
                }
            }
            Ok(Err(error)) => self.screen.warn(&format!("cannot renew your certificate: {error}")),
            Err(_) => {
                self.screen.warn("cannot renew your certificate: the coordinators did not respond")
            }
        }
    }
}
