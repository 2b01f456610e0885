//! What a source watches over beside its backups.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use bundle::Manifest;
use proto::env::{BoxFuture, Env};
use proto::v1;
use proto_types::{FindingKind, LogTime, Sequence};
use serde_json::Value;
use tokio_util::sync::CancellationToken;

use super::{Follower, SourceConfig};
use crate::backup::BackupError;
use crate::local::Local;

/// A recovery point that was acknowledged, or found in the fleet.
#[derive(Clone)]
pub(crate) struct SeenPoint {
    pub(crate) sequence: Sequence,
    pub(crate) committed: LogTime,
    pub(crate) manifest: Arc<Manifest>,
    /// Whether it is known to have a source as the point before has it, because that is costly to read.
    pub(crate) is_partial: bool,
}

/// Hears of each new point at once, whatever else goes on.
pub(crate) trait Listener: Send + Sync {
    /// Takes note of it.
    fn point(&self, point: &SeenPoint);
}

/// Watches over something, tells people how it is, and may do something about it.
pub(crate) trait Guard: Send + Sync {
    /// What findings and notes call it: the source's name, `/`, and its own.
    fn label(&self) -> String;

    /// What hears of new points for it.
    fn listener(&self) -> Arc<dyn Listener>;

    /// What is to be told of it now, by a clock of milliseconds that nobody sets.
    fn look(&mut self, now: u64) -> Vec<v1::Finding>;

    /// The kinds of findings that are over when it does not tell them any more.
    fn kinds(&self) -> &'static [&'static FindingKind];

    /// Whether nobody can say now if a finding of this kind is over.
    fn is_unsure(&self, now: u64, kind: &str) -> bool;

    /// Points that it may have to go back to, with for how many milliseconds each is to be held.
    fn wanted(&self) -> Vec<(Sequence, u64)>;

    /// What is to be remembered while the agent does not run.
    fn notes(&self) -> Value;

    /// Does what is to be done now, which may take minutes.
    ///
    /// # Errors
    /// What the agent may not go on after.
    fn act<'a>(&'a mut self, service: &'a Local) -> BoxFuture<'a, Result<(), BackupError>>;
}

/// What a source's guards begin with.
pub(crate) struct Watch<'a> {
    /// The source's name.
    pub(crate) source: &'a str,
    /// All sources of the agent.
    pub(crate) sources: &'a [SourceConfig],
    /// What hears of its changes.
    pub(crate) follower: Option<&'a dyn Follower>,
    /// What guards before these noted, by label.
    pub(crate) notes: &'a BTreeMap<String, Value>,
    /// The agent's own directory.
    pub(crate) state_dir: &'a Path,
    pub(crate) env: &'a Env,
    /// Ends what they begin.
    pub(crate) stop: &'a CancellationToken,
}
