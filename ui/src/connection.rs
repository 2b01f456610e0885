//! Keeps the connection to the coordinators and recently browsed backups between requests.

use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use client::backup::{BackupBrowser, BackupKey, BackupRef};
use client::connection::config::UserIdentity;
use client::{Client, Config, Error, Result, Session};
use tokio::time::{Instant, sleep};

use crate::state::lock;

/// How long a backup stays decrypted. Reusing it saves a lease and an audit event for each click,
/// but its lease postpones pruning.
const BACKUP_LIFETIME: Duration = Duration::from_secs(60);
const OPEN_BACKUPS_MAX: usize = 4;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(2);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(600);

pub(crate) struct FleetConnection {
    session: Session,
    client: Mutex<Option<(UserIdentity, Client)>>,
    /// Oldest first, with the time at which each was decrypted.
    backups: Mutex<Vec<(Instant, Arc<BackupBrowser>)>>,
}

impl FleetConnection {
    pub(crate) fn new(session: Session) -> Self {
        Self { session, client: Mutex::default(), backups: Mutex::default() }
    }

    /// Returns the user and their client. It reconnects after a new login or a renewal.
    pub(crate) fn get(&self) -> Result<(UserIdentity, Client)> {
        let config = Config::load(&self.session.user_dir()?)?;
        let user = config.user()?;
        user.require_unexpired(self.session.env().clock.now(), self.session.time_zone())?;
        let mut cached = lock(&self.client);
        match &*cached {
            Some(it) if it.0 == user && it.1.config().coordinators == config.coordinators => {
                Ok(it.clone())
            }
            _ => Ok(cached.insert((user, self.session.connect_with(config, None)?)).clone()),
        }
    }

    /// Decrypts a backup, unless that was done recently.
    pub(crate) async fn browse(
        &self,
        client: &Client,
        id: &str,
        keys: &[BackupKey],
    ) -> Result<Arc<BackupBrowser>> {
        if let Some((_, backup)) = lock(&self.backups).iter().find(|(_, it)| it.id() == id) {
            return Ok(backup.clone());
        }
        let backup =
            Arc::new(client.browse(&BackupRef::parse(id).map_err(Error::usage)?, keys).await?);
        lock(&self.backups).push((Instant::now(), backup.clone()));
        Ok(backup)
    }

    /// Closes expired backups and renews the user's certificate, until it is dropped.
    pub(crate) async fn maintain(&self) -> Infallible {
        let mut renew_at = Instant::now();
        loop {
            sleep(EXPIRY_INTERVAL).await;
            while self.take_expired().is_some() {}
            if renew_at <= Instant::now() && self.session.last_connection().is_some() {
                self.session.renew_if_due(true).await;
                // The next request loads the new certificate and CA.
                lock(&self.client).take();
                renew_at = Instant::now() + RENEWAL_INTERVAL;
            }
        }
    }

    fn take_expired(&self) -> Option<Arc<BackupBrowser>> {
        let mut backups = lock(&self.backups);
        let is_expired =
            backups.first()?.0.elapsed() > BACKUP_LIFETIME || backups.len() > OPEN_BACKUPS_MAX;
        let is_in_use = Arc::strong_count(&backups[0].1) > 1;
        (is_expired && !is_in_use).then(|| backups.remove(0).1)
    }
}
