//! The restore that an agent does by itself: a recovery point of what is there first, then the
//! Lease, then the objects, phase by phase; before each the Lease and the agent's epoch are proved
//! anew (invariant E1).

mod state;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;

use proto::ApiError;
use proto::env::{BoxFuture, Env};
use proto::v1::ReadPurpose;
use proto_types::{Code, Sequence, SessionId, count};
use tokio::runtime::Handle;

use super::own::OwnState;
use super::unfinished::{Begun, Unfinished};
use crate::backup::{Access, BackupError, tell};
use crate::home::HomeError;
use crate::kubernetes::controllers::lease::{Lease, LeaseError};
use crate::kubernetes::restore::{Cluster, PlannedObject, PointObjects};
use crate::kubernetes::{Api, ApiFailure, Connection, Controller};
use crate::local::Local;
use crate::opened::{OpenedPoint, Opener, PointError};
use crate::point_store::{FleetPointStore, PointSelector, SharedStore, StoreError};
use crate::progress::NoProgress;
use crate::restore::{Action, Choice, Fence, Outcome, Plan, Policy, Request, RestoreError, Run};

/// A restore that was done.
#[derive(Debug)]
pub(crate) struct Restored {
    /// Objects that were written.
    pub(crate) objects: usize,
    /// Objects that are not as the point has them: changed at once, left to somebody, or not to be read.
    pub(crate) unlike: usize,
    /// The point that holds what was there before.
    pub(crate) safety: Sequence,
}

/// Why it was not done, or not whole.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoringError {
    /// The point of what is there could not be made: nothing was touched.
    #[error("cannot create a safety backup, so nothing was changed: {0}")]
    Backup(#[from] BackupError),
    /// The point could not be read.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The point could not be opened.
    #[error(transparent)]
    Point(#[from] PointError),
    /// The cluster could not be asked.
    #[error(transparent)]
    Api(#[from] ApiFailure),
    /// Another agent is at it.
    #[error(transparent)]
    Lease(#[from] LeaseError),
    /// The restore itself.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// That it begins could not be noted: nothing was touched.
    #[error("cannot record the restore, so it was not started: {0}")]
    Note(#[from] HomeError),
    /// Something of it is there that no fresh installation makes: nothing was touched.
    #[error("{example} exists: only an empty controller is restored automatically")]
    NotEmpty {
        /// One object.
        example: String,
    },
    /// Some objects were not restored.
    #[error("cannot restore {}:\n{}", count(.0.len() as u64, "object"), .0.join("\n"))]
    Partial(
        /// Which, and why.
        Vec<String>,
    ),
}

impl RestoringError {
    pub(crate) fn code(&self) -> Code {
        match self {
            Self::Backup(error) => error.code(),
            Self::Note(error) => error.code(),
            Self::Store(error) => error.code(),
            Self::Point(error) => error.code(),
            Self::Api(error) | Self::Lease(LeaseError::Api(error)) => error.code(),
            Self::Lease(LeaseError::Held) => Code::Busy,
            Self::Lease(LeaseError::Newer { .. }) => Code::StaleEpoch,
            Self::Restore(error) => error.code(),
            Self::NotEmpty { .. } => Code::Conflict,
            Self::Partial(_) => Code::Partial,
        }
    }
}

/// What is restored, and by whom.
pub(super) struct Work {
    pub(super) service: Local,
    pub(super) env: Env,
    pub(super) source: String,
    pub(super) connection: Connection,
    /// None: its objects are all that it has.
    pub(super) own: Option<Arc<dyn OwnState>>,
    pub(super) controller: Controller,
    /// What findings and notes call it.
    pub(super) label: String,
    /// The point that has its objects.
    pub(super) point: Sequence,
    /// What an earlier try left.
    pub(super) unfinished: Option<Unfinished>,
    pub(super) state_dir: PathBuf,
}

/// How a try ended, and what it left.
pub(super) type Tried = (Result<Restored, RestoringError>, Option<Unfinished>);

impl Work {
    /// On a thread of its own: thousands of objects are compared, and backups go on beside it.
    pub(super) async fn restore(mut self) -> Tried {
        let (env, runtime) = (self.env.clone(), Handle::current());
        let (begun, label) = (Begun::at(&self.state_dir), self.label.clone());
        let work = move || {
            let result = runtime.block_on(self.restore_here());
            (result, self.unfinished)
        };
        match env.blocking("restore a controller", work).await {
            Ok(tried) => tried,
            Err(panicked) => {
                let noted =
                    env.blocking("read unfinished restores", move || begun.all().remove(&label));
                (Err(RestoreError::from(panicked).into()), noted.await.ok().flatten())
            }
        }
    }

    async fn restore_here(&mut self) -> Result<Restored, RestoringError> {
        let safety = match self.own {
            // No backup gets into one that is empty: a safety file is made of it.
            Some(_) => self.point,
            None => Sequence::new(self.service.back_up_all().await?.sequence),
        };
        let access = self.service.access().await.ok_or(BackupError::Lost)?;
        let api = Api::connect(&self.connection).await?;
        // A machine that was cloned has the same instance: only one of the two may hold the Lease.
        let holder = format!("{}/{}", access.instance, SessionId::random(&*self.env.random));
        let lease = Lease::take(&api, holder, access.epoch, &self.env).await?;
        let guarded = Guarded { lease: tokio::sync::Mutex::new(lease), access };
        let done = match self.own.clone() {
            Some(own) => self.restore_state(&guarded, &*own).await,
            None => self.restore_under(&guarded, safety).await,
        };
        guarded.lease.into_inner().end().await;
        done
    }

    async fn restore_under(
        &mut self,
        guarded: &Guarded,
        safety: Sequence,
    ) -> Result<Restored, RestoringError> {
        let first = self.unfinished.as_ref().map_or(safety, |unfinished| unfinished.safety);
        let mut points = Vec::new();
        let mut done = Ok(());
        let other = (first != safety).then_some(first);
        for sequence in [self.point, safety].into_iter().chain(other) {
            match open(&guarded.access, sequence, &self.env).await {
                Ok(point) => points.push(point),
                Err(error) => {
                    done = Err(error);
                    break;
                }
            }
        }
        let done = match (done, points.as_slice()) {
            (Ok(()), [point, newest]) => self.write(guarded, point, newest, newest).await,
            (Ok(()), [point, newest, first]) => self.write(guarded, point, newest, first).await,
            (Ok(()), _) => Err(BackupError::Lost.into()),
            (Err(error), _) => Err(error),
        };
        futures::future::join_all(points.iter().map(|point| point.store().end())).await;
        done
    }

    /// `newest` holds what is there now, `first` what was there before the first try.
    async fn write(
        &mut self,
        guarded: &Guarded,
        opened: &OpenedPoint,
        newest: &OpenedPoint,
        first: &OpenedPoint,
    ) -> Result<Restored, RestoringError> {
        let cluster = Cluster {
            connection: self.connection.clone(),
            namespaces: Default::default(),
            into_cluster: None,
        };
        let request = Request {
            choice: Choice {
                sources: Some([self.source.clone()].into()),
                include: self.controller.objects.clone(),
                ..Choice::default()
            },
            // What a fresh installation made by itself gives way to what was there.
            on_conflict: Policy::Overwrite,
            safety_directory: Some(self.state_dir.clone()),
        };
        if self.unfinished.is_none() {
            // People may have begun anew with other objects while this waited its turn.
            let mut there = newest.manifest().items.iter().filter(|i| i.key.source == self.source);
            if let Some(item) = there.find(|item| self.controller.owns(&item.key.path)) {
                let example = String::from_utf8_lossy(&item.key.path).into_owned();
                return Err(RestoringError::NotEmpty { example });
            }
        }
        let mut objects = cluster.objects(opened, request).await?;
        let plan = &mut objects.plan;
        plan.leave_runs();
        // The watches may not have told of everything that the policy leaves out.
        let is_kept = |object: &&PlannedObject| {
            let is_there = matches!(object.action, Action::Unchanged | Action::Overwrite);
            // Volumes come along with their claims, and wait for them.
            let is_its_own = self.controller.objects.matches(object.path.as_bytes());
            is_there && is_its_own && !self.controller.defaults.matches(object.path.as_bytes())
        };
        if self.unfinished.is_none()
            && let Some(object) = plan.objects.iter().find(is_kept)
        {
            return Err(RestoringError::NotEmpty { example: object.path.clone() });
        }
        let unfinished = self.unfinished.take().unwrap_or_else(|| Unfinished {
            point: self.point,
            safety: first.info().sequence,
            left: None,
            written: 0,
            tries: 1,
            begun_ms: self.env.clock.now().as_millis(),
        });
        let mut left_alone = 0;
        {
            // What a fresh installation made gives way, but not what somebody made of it since the first try.
            let before = PointObjects::of(first, Some(&self.source));
            let is_again = unfinished.tries > 1;
            for object in &mut plan.objects {
                let is_default = self.controller.defaults.matches(object.path.as_bytes());
                let gives_way =
                    is_default && !object.is_swapped() && !(is_again && before.has_other(object));
                let action = match object.was_ending() {
                    // Nobody is there to ask for what was being deleted.
                    true => Action::Skip,
                    false => unfinished.narrow(&object.path, object.action, gives_way),
                };
                left_alone +=
                    usize::from(object.action == Action::Overwrite && action != object.action);
                object.action = action;
            }
        }
        let begun = Begun::at(&self.state_dir);
        begun.note(&self.label, Some(&unfinished))?;
        let unfinished = self.unfinished.insert(unfinished);
        let run =
            Run { progress: Arc::new(NoProgress), newest: Some(newest), fence: Some(guarded) };
        let reports = Plan::of(vec![Box::new(objects)]).execute(&run).await?;
        let report = reports.into_iter().next().unwrap_or_default();
        let count = |outcomes: &[Outcome]| {
            outcomes.iter().map(|outcome| report.count(*outcome)).sum::<usize>()
        };
        let unlike = count(&[Outcome::NotEqual, Outcome::NotCompared]);
        unfinished.written += unlike + count(&[Outcome::Created, Outcome::Overwritten]);
        let failed = || report.items.iter().filter(|o| o.outcome == Outcome::Failed);
        if failed().next().is_some() {
            unfinished.left = Some(failed().map(|object| object.path.clone()).collect());
            begun.note(&self.label, Some(unfinished))?;
            let lines = failed().map(|object| format!("{}: {}", object.path, object.note));
            return Err(RestoringError::Partial(lines.collect()));
        }
        let safety = unfinished.safety;
        let restored =
            Restored { objects: unfinished.written, unlike: unlike + left_alone, safety };
        // Should the note stay, there is nothing left to do by it.
        unfinished.left = Some(BTreeSet::new());
        begun.note(&self.label, None)?;
        self.unfinished = None;
        Ok(restored)
    }
}

/// Opens a point of the agent's own cluster. Its store is the caller's to end.
pub(super) async fn open(
    access: &Access,
    point: Sequence,
    env: &Env,
) -> Result<OpenedPoint, RestoringError> {
    let (client, cluster) = (access.client.clone(), &access.cluster_name);
    let selector = PointSelector::Sequence(point);
    let store = FleetPointStore::open(client, cluster, selector, ReadPurpose::Restore).await?;
    let store: SharedStore = Arc::new(store);
    let opener = Opener::Keyring(access.keyring.clone());
    let mut heads = access.heads.clone();
    match OpenedPoint::open(store.clone(), &opener, &mut heads, env).await {
        Ok(opened) => Ok(opened),
        Err(error) => {
            store.end().await;
            Err(error.into())
        }
    }
}

/// The right to go on, proved before each phase.
struct Guarded {
    lease: tokio::sync::Mutex<Lease>,
    access: Access,
}

impl Fence for Guarded {
    fn check(&self) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let renewed = self.lease.lock().await.renew().await;
            renewed.map_err(|error| error.to_string())?;
            // Nothing is told: it is a question, and the fleet answers who is the active one.
            let asked = tell(&self.access.client, self.access.epoch, Vec::new(), Vec::new()).await;
            asked.map_err(|error: ApiError| error.to_string())
        })
    }
}
