//! The Kubernetes restore target. It plans each object, saves those it will overwrite, writes them
//! in waves and compares each with the backup.

mod added;
mod anew;
mod apply;
mod bound;
mod compare;
mod copies;
mod diff;
mod give_back;
mod guards;
mod make;
mod namespaces;
mod needed;
mod noted;
mod own_rights;
mod owners;
mod plan;
mod reference;
mod refused;
mod rules;
mod runs;
mod safety;
mod send;
mod status;
mod swapped;
mod tokens;
mod unwanted;
mod volume_snapshots;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bundle::{Item, ItemKind};
use proto_types::Code;
use serde_json::Value;

use super::CLUSTER_ITEM;
use super::api::{ApiFailure, Connection};
use crate::opened::{OpenedPoint, PointError};
use crate::progress::{Phase, ProgressEvent};
use crate::restore::{
    Choice, Difference, Fit, Kept, Part, Planned, Policy, Report, Request, RestoreError, Run, Step,
    Target, contents, hold,
};

use apply::Applied;
use plan::KubePlan;
pub(crate) use plan::PlannedObject;
pub use reference::{ObjectReference, default_namespace};
pub(crate) use safety::PointObjects;

/// A Kubernetes cluster to restore into.
#[derive(Debug, Clone)]
pub struct Cluster {
    pub connection: Connection,
    /// A mapping from namespaces in the backup to namespaces in the target.
    pub namespaces: BTreeMap<String, String>,
    /// The kubeconfig name of the target cluster, which permits restoring into a cluster other than
    /// the one backed up.
    pub into_cluster: Option<String>,
}

/// The options of a Kubernetes restore.
#[derive(Debug, Clone)]
struct KubeOptions {
    connection: Connection,
    choice: Choice,
    namespaces: BTreeMap<String, String>,
    on_conflict: Policy,
    into_cluster: Option<String>,
}

impl Target for Cluster {
    fn kind(&self) -> &'static str {
        "kubernetes"
    }

    fn knows(&self, _policy: Policy) -> bool {
        true
    }

    fn fit(&self, item: &Item) -> Fit {
        match item.kind {
            ItemKind::Object => Fit::Home,
            _ => Fit::Never,
        }
    }

    fn plan<'a>(
        &'a self,
        point: &'a OpenedPoint,
        request: Request,
    ) -> Step<'a, Box<dyn Part + 'a>> {
        Box::pin(async move {
            let objects = self.objects(point, request).await?;
            Ok(Box::new(objects) as Box<dyn Part>)
        })
    }
}

impl Cluster {
    /// Returns the backup's sources that were read from the cluster with this UID.
    pub(crate) async fn sources_in(
        point: &OpenedPoint,
        uid: &str,
    ) -> Result<BTreeSet<String>, PointError> {
        let items = &point.manifest().items;
        let is_about = |place: &usize| items[*place].key.path == CLUSTER_ITEM;
        let places: Vec<usize> = (0..items.len()).filter(is_about).collect();
        let is_it = |bytes: &[u8]| {
            serde_json::from_slice::<Value>(bytes).is_ok_and(|about| about["kubeSystemUid"] == uid)
        };
        let found = contents(point, &places).await?.into_iter().filter(|(_, bytes)| is_it(bytes));
        Ok(found.map(|(place, _)| items[place].key.source.clone()).collect())
    }

    /// Inspects the cluster and plans an action for every selected object. Changes nothing.
    pub(crate) async fn objects<'p>(
        &self,
        point: &'p OpenedPoint,
        request: Request,
    ) -> Result<Objects<'p>, RestoreError> {
        let Request { mut choice, on_conflict, safety_directory } = request;
        // Objects are not in directories, so a pattern with a trailing `/` also matches them.
        choice.exclude = choice.exclude.of_anything();
        let options = KubeOptions {
            connection: self.connection.clone(),
            choice,
            namespaces: self.namespaces.clone(),
            on_conflict,
            into_cluster: self.into_cluster.clone(),
        };
        let plan = plan::plan(point, &options).await?;
        Ok(Objects { point, plan, on_conflict, safety_directory, applied: None })
    }
}

/// A planned restore into a Kubernetes cluster.
pub(crate) struct Objects<'p> {
    point: &'p OpenedPoint,
    pub(crate) plan: KubePlan,
    on_conflict: Policy,
    safety_directory: Option<PathBuf>,
    applied: Option<Applied>,
}

impl Part for Objects<'_> {
    fn target(&self) -> &'static str {
        "kubernetes"
    }

    fn to(&self) -> String {
        self.plan.cluster.clone()
    }

    fn context(&self) -> Option<&str> {
        self.plan.api.context()
    }

    fn planned(&self) -> Box<dyn Iterator<Item = Planned<'_>> + '_> {
        Box::new(self.plan.planned())
    }

    fn differences(&self) -> Step<'_, Vec<Difference>> {
        Box::pin(async move { Ok(diff::diff(&self.plan)) })
    }

    fn is_live(&self) -> bool {
        true
    }

    fn is_kept_in(&self, newest: &OpenedPoint) -> bool {
        safety::holds(newest, &self.plan)
    }

    fn rehearse<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, Option<Report>> {
        Box::pin(async move {
            let applied = apply::apply(&self.plan, self.on_conflict, true, run).await?;
            let report = applied.report(&self.plan, 0);
            Ok(Some(Report { bytes_written: 0, ..report }))
        })
    }

    fn keep<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, Option<Kept>> {
        Box::pin(async move {
            if self.plan.overwritten().next().is_none() {
                return Ok(None);
            }
            if let Some(newest) = run.newest.filter(|newest| self.is_kept_in(newest))
                && hold(newest).await
            {
                let info = newest.info();
                return Ok(Some(Kept::Point(format!("{}@{}", info.cluster_name, info.sequence))));
            }
            let directory = self.safety_directory.as_deref().unwrap_or(Path::new("."));
            let file = safety::make(self.point, &self.plan, directory, &run.progress).await?;
            Ok(Some(Kept::File(file)))
        })
    }

    fn apply<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, ()> {
        Box::pin(async move {
            self.applied = Some(apply::apply(&self.plan, self.on_conflict, false, run).await?);
            Ok(())
        })
    }

    fn compare<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, Report> {
        Box::pin(async move {
            run.progress.on(ProgressEvent::begin(Phase::Comparing));
            // There is nothing to compare if the plan was not applied.
            let Some(mut applied) = self.applied.take() else { return Ok(Report::default()) };
            let compared = apply::compare(&self.plan, &mut applied).await;
            Ok(applied.report(&self.plan, compared))
        })
    }
}

/// An error that prevents a Kubernetes restore from starting.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KubeError {
    /// The backup could not be read.
    #[error(transparent)]
    Point(#[from] PointError),
    /// A Kubernetes API request failed.
    #[error(transparent)]
    Api(#[from] ApiFailure),
    #[error("no object in the backup matches the selection")]
    NothingMatches,
    #[error(
        "--map-namespace maps the namespace {namespace}, but no selected object is in it; nothing was changed"
    )]
    NothingMoved {
        namespace: String,
    },
    #[error("item {index} of the backup is not a valid Kubernetes object")]
    NotAnObject {
        /// The item's index in the manifest.
        index: usize,
    },
    #[error(
        "two objects would both be restored as {path}: map their namespaces to different names, or select \
         one --source"
    )]
    Collision {
        path: String,
    },
    #[error(
        "the kubeconfig points to cluster {name:?}, which is not the cluster that was backed up (its \
         kube-system UID is {found}, not {expected}); nothing was changed. Select another --context, or \
         pass --into-cluster {name} to restore into this cluster"
    )]
    OtherCluster {
        /// The `kube-system` UID in the backup.
        expected: String,
        /// The `kube-system` UID of the target.
        found: String,
        /// The target's name in the kubeconfig.
        name: String,
    },
    #[error("--into-cluster is {expected:?}, but the kubeconfig points to cluster {found:?}")]
    OtherName {
        /// The value of `--into-cluster`.
        expected: String,
        /// The target's name in the kubeconfig.
        found: String,
    },
}

impl KubeError {
    fn code(&self) -> Code {
        match self {
            Self::Point(error) => error.code(),
            Self::Api(error) => error.code(),
            Self::NothingMatches => Code::NothingMatches,
            Self::NotAnObject { .. } => Code::Damaged,
            Self::Collision { .. } | Self::NothingMoved { .. } => Code::InvalidArgument,
            Self::OtherCluster { .. } | Self::OtherName { .. } => Code::WrongCluster,
        }
    }
}

impl From<KubeError> for RestoreError {
    fn from(error: KubeError) -> Self {
        match error {
            KubeError::Point(error) => Self::Point(error),
            KubeError::NothingMatches => Self::NothingMatches,
            error => {
                let remedy = match &error {
                    KubeError::Api(failure) => failure.remedy(),
                    _ => None,
                };
                Self::Target { code: error.code(), remedy, source: Box::new(error) }
            }
        }
    }
}
