//! The context that `main` passes to every command: output, environment and the operator directory.

use std::path::PathBuf;
use std::sync::Arc;

use client::datetime::{self, TimeArgument, TimeArgumentUsage};
use client::{Client, Result, Session};
use jiff::{Timestamp, Zoned};
use proto::env::Env;
use proto_types::LogTime;

use crate::global_args::GlobalArgs;
use crate::output::Screen;

/// The external dependencies of a command.
#[derive(Clone)]
pub struct Context {
    /// Destination of the command's output.
    pub screen: Screen,
    /// Clock, randomness, network and task spawning.
    pub env: Env,
    /// The current time in the user's time zone.
    pub now: Zoned,
    /// The user's operator directory and credentials.
    pub session: Session,
    /// The value of `--bucket-at`.
    pub bucket_at: Option<LogTime>,
    /// The user's home directory.
    pub home: Option<PathBuf>,
    /// Whether later commands find the operator directory without `--user-dir`.
    pub has_default_user_dir: bool,
    /// Builds the definition of all commands and flags, for the commands that inspect it.
    pub root_command: fn() -> clap::Command,
}

impl Context {
    /// Returns the flags with which a recommended command uses the same fleet as this one.
    pub(crate) fn fleet_args(&self) -> Vec<String> {
        let directory = self.session.user_dir().ok().filter(|_| !self.has_default_user_dir);
        directory
            .iter()
            .flat_map(|it| ["--user-dir".to_owned(), it.display().to_string()])
            .collect()
    }

    /// Creates the context for a command. `home` is the user's home directory.
    pub fn new(
        global: &GlobalArgs,
        screen: Screen,
        env: Env,
        home: Option<PathBuf>,
        root_command: fn() -> clap::Command,
    ) -> Self {
        let variable = std::env::var_os(crate::global_args::USER_DIR_VARIABLE).map(PathBuf::from);
        let has_default_user_dir = global.user_dir.is_none() || global.user_dir == variable;
        let state_home = home.as_ref().map(|home| home.join(".local/state"));
        let user_dir = global
            .user_dir
            .clone()
            .or_else(|| home.as_ref().map(|home| home.join(".config").join("strongroom")));
        let now = datetime::local_now(std::env::var("TZ").ok().as_deref());
        let injected = i64::try_from(env.clock.now().as_millis()).ok();
        let injected = injected.and_then(|millis| Timestamp::from_millisecond(millis).ok());
        let now = injected.unwrap_or(now.timestamp()).to_zoned(now.time_zone().clone());
        Self {
            session: Session::new(user_dir, env.clone(), Arc::new(screen.clone()))
                .with_time_zone(now.time_zone().clone()),
            bucket_at: None,
            home,
            has_default_user_dir,
            screen,
            env,
            now,
            root_command,
        }
        .with_state_home(state_home)
    }

    /// Keeps the undo journals under this base directory, as `XDG_STATE_HOME` does. `None` changes
    /// nothing.
    #[must_use]
    pub fn with_state_home(mut self, base: Option<PathBuf>) -> Self {
        if let Some(base) = base.filter(|base| base.is_absolute()) {
            self.session = self.session.with_undo_directory(base.join("strongroom/undo"));
        }
        self
    }

    /// Connects to the fleet of the operator directory that was selected on the command line.
    pub fn connect(&self) -> Result<Client> {
        self.session.connect()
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
        time_usage: TimeArgumentUsage<'_>,
    ) -> Result<TimeArgument> {
        let moment = datetime::parse_labeled_time(option, text, time_usage, &self.now)?;
        self.screen.note(&format!("{option} is {}", moment.description));
        Ok(moment)
    }

    /// Sets the message to print if the command is interrupted from now on. Fails if the signal
    /// handler cannot be installed.
    pub(crate) fn set_interrupt_message(&self, message: &'static str) -> Result<()> {
        self.session.set_interrupt_message(message)
    }
}
