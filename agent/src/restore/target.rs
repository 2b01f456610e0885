//! What a kind of source implements so that its items come back: a target plans its part of a point,
//! and the part is then kept, applied and compared, when [`super::Plan`] says so.

use std::path::PathBuf;
use std::sync::Arc;

use bundle::Item;
use futures::future::LocalBoxFuture;
use proto::env::BoxFuture;

use super::plan::{Dangling, Difference, Planned, Policy};
use super::report::{Kept, Report};
use super::{Choice, RestoreError};
use crate::history::Wanted;
use crate::opened::OpenedPoint;
use crate::progress::Progress;
use crate::shown;

/// A step of a restore. It stays on the thread of who restores, and may borrow whatever it likes there.
pub type Step<'a, T> = LocalBoxFuture<'a, Result<T, RestoreError>>;

/// What is restored, and what happens to what is in the way: the same for all targets.
#[derive(Debug, Clone, Default)]
pub struct Request {
    /// What of the point.
    pub choice: Choice,
    /// What to do where a target holds something else.
    pub on_conflict: Policy,
    /// Where safety files are put; by default where the target says.
    pub safety_directory: Option<PathBuf>,
}

/// How well an item is placed at a target. Its source goes where one of its items is placed best.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fit {
    /// It cannot be there.
    Never,
    /// It can be written there, whatever it came from.
    Copy,
    /// It is of the very kind of thing that the target is.
    Home,
}

/// Somewhere that items of a point can go back to.
pub trait Target {
    /// In a word, as a source of that kind is called in `agent.toml`.
    fn kind(&self) -> &'static str;
    /// Whether it can do what a policy says. What it does not know is refused.
    fn knows(&self, policy: Policy) -> bool;
    /// How well an item is placed there.
    fn fit(&self, item: &Item) -> Fit;
    /// Looks at what is there and decides what to do with every chosen item. Changes nothing.
    fn plan<'a>(&'a self, point: &'a OpenedPoint, request: Request)
    -> Step<'a, Box<dyn Part + 'a>>;
}

/// What one target does in a restore. The steps are called in the order that they have here.
pub trait Part {
    /// The kind of the target.
    fn target(&self) -> &'static str;
    /// Which one it is: a path, or a name.
    fn to(&self) -> String;
    /// The kubeconfig context through which it is written, if it has one.
    fn context(&self) -> Option<&str> {
        None
    }
    /// Where an item is, as people look for it.
    fn place(&self, path: &[u8]) -> String {
        shown::plain(&String::from_utf8_lossy(path))
    }
    /// The plan, in the order of names.
    fn planned(&self) -> Box<dyn Iterator<Item = Planned<'_>> + '_>;
    /// What would change, for people.
    fn differences(&self) -> Step<'_, Vec<Difference>>;
    /// What people should know before it begins, a sentence each.
    fn warnings(&self) -> Vec<String> {
        Vec::new()
    }
    /// Items of which it wants to see what became of them after the point, where they are lost now.
    fn wants_later(&self) -> Option<Wanted> {
        None
    }
    /// Adds to the plan what the last point before that loss has of them.
    fn take_later(&mut self, _later: Arc<OpenedPoint>) -> Step<'_, ()> {
        Box::pin(async { Ok(()) })
    }
    /// Links that come back without what they lead to.
    fn dangling(&self) -> Vec<Dangling> {
        Vec::new()
    }
    /// Whether points are made of it, so that the newest one may hold what is about to be overwritten.
    fn is_live(&self) -> bool {
        false
    }
    /// Whether a point holds all that is about to be overwritten, as it is now.
    fn is_kept_in(&self, _newest: &OpenedPoint) -> bool {
        false
    }
    /// Has the target try everything and keep nothing, where it can.
    fn rehearse<'a>(&'a mut self, _run: &'a Run<'_>) -> Step<'a, Option<Report>> {
        Box::pin(async move { Ok(None) })
    }
    /// Keeps what is about to be overwritten, and says where (invariant P1). Nothing else is changed yet,
    /// here or elsewhere.
    fn keep<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, Option<Kept>>;
    /// Carries the plan out.
    fn apply<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, ()>;
    /// Reads everything again that the plan did not skip, and compares it with the point.
    fn compare<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, Report>;
}

/// With what a plan is carried out.
#[derive(Clone)]
pub struct Run<'a> {
    /// Who watches.
    pub progress: Arc<dyn Progress>,
    /// The newest point in the fleet. A target that finds in it what is about to be overwritten needs no
    /// safety file.
    pub newest: Option<&'a OpenedPoint>,
    /// Asked again and again whether to go on.
    pub fence: Option<&'a dyn Fence>,
}

impl Run<'_> {
    /// A restore by a person, who may do so until it ends.
    #[must_use]
    pub fn shown_to(progress: Arc<dyn Progress>) -> Self {
        Self { progress, newest: None, fence: None }
    }

    /// Refuses to go on where another one took over.
    pub(crate) async fn may_go_on(&self) -> Result<(), RestoreError> {
        match self.fence {
            Some(fence) => fence.check().await.map_err(RestoreError::Fenced),
            None => Ok(()),
        }
    }
}

/// Whether who restores may still do so (invariant E1).
pub trait Fence: Send + Sync {
    /// Says why not.
    fn check(&self) -> BoxFuture<'_, Result<(), String>>;
}
