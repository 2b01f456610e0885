//! The objects of the cluster that belong to a whole NeuVector. At the end of an import it removes the policy of custom
//! resources that are not there, so they come back before it. What is there already stays: it is the newer.

use std::sync::Arc;

use bundle::{Item, ItemKind};

use super::super::cluster::{CUSTOM_RULES, GROUP, INIT};
use super::super::items::Installation;
use super::reach::Reach;
use crate::archives::Line;
use crate::history::Wanted;
use crate::kubernetes::restore::{Cluster, Objects};
use crate::opened::OpenedPoint;
use crate::patterns::Patterns;
use crate::restore::{
    Action, Choice, ItemReport, Outcome, Part, Policy, Request, RestoreError, Run,
};

/// Which objects, and when.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// Its namespace, and the point's custom resources with their definitions.
    Before,
    /// What it is set up from. Earlier, controllers that are replaced could begin with another admin's password.
    After,
    /// The custom resources of a later point, in place of those of `Before`.
    Later,
}

pub(super) fn wanted_later() -> Wanted {
    let group = format!("{GROUP}/");
    Arc::new(move |item: &Item| {
        item.kind == ItemKind::Object && item.key.path.starts_with(group.as_bytes())
    })
}

/// Objects of one point.
pub(super) struct Resources<'a> {
    pub(super) point: &'a OpenedPoint,
    pub(super) reach: &'a Reach<'a>,
    /// Where NeuVector was.
    pub(super) installation: &'a Installation,
    pub(super) turn: Turn,
}

impl Resources<'_> {
    /// None where the point has no such object.
    async fn plan(&self) -> Result<Option<Objects<'_>>, RestoreError> {
        let (was, is) = (&*self.installation.route.namespace, &self.reach.cluster.route.namespace);
        let mut globs = match self.turn {
            Turn::After => [("Secret", INIT), ("ConfigMap", INIT), ("ConfigMap", CUSTOM_RULES)]
                .map(|(kind, name)| format!("core/{kind}/{was}/{name}"))
                .to_vec(),
            Turn::Before | Turn::Later => {
                vec![
                    format!("{GROUP}/**"),
                    format!("apiextensions.k8s.io/CustomResourceDefinition/*.{GROUP}"),
                ]
            }
        };
        globs.extend((self.turn == Turn::Before).then(|| format!("core/Namespace/{was}")));
        let include = Patterns::new(&globs).unwrap_or_default();
        let items = self.point.manifest().items.iter();
        let chosen: Vec<&Item> = items
            .filter(|item| item.kind == ItemKind::Object && include.matches(&item.key.path))
            .collect();
        if chosen.is_empty() {
            return Ok(None);
        }
        let is_within =
            |item: &&Item| item.key.path.split(|byte| *byte == b'/').nth(2) == Some(was.as_bytes());
        let moved =
            (was != is && chosen.iter().any(is_within)).then(|| (was.to_owned(), is.clone()));
        let cluster = Cluster {
            connection: self.reach.target.connection.clone(),
            namespaces: moved.into_iter().collect(),
            into_cluster: self.reach.target.into_cluster.clone(),
        };
        let sources = Some(Cluster::sources_in(self.point, &self.installation.cluster).await?);
        let on_conflict = if self.turn == Turn::Later { Policy::Overwrite } else { Policy::Skip };
        let request = Request {
            choice: Choice { sources, include, ..Choice::default() },
            on_conflict,
            safety_directory: None,
        };
        let mut objects = match cluster.objects(self.point, request).await {
            Err(RestoreError::NothingMatches) => return Ok(None),
            objects => objects?,
        };
        for object in &mut objects.plan.objects {
            // A definition that is there belongs to the chart that is installed.
            let stays = object.action == Action::Overwrite && !object.path.starts_with(GROUP);
            if stays || object.was_ending() {
                object.action = Action::Skip;
            }
        }
        Ok(Some(objects))
    }

    /// Those that are not there as they should be.
    pub(super) async fn lines(&self) -> Result<Vec<Line>, RestoreError> {
        let Some(objects) = self.plan().await? else { return Ok(Vec::new()) };
        let when = match self.turn {
            Turn::Before => "before the import".to_owned(),
            Turn::After => "after the import".to_owned(),
            Turn::Later => {
                format!("after the import, from backup {}", self.point.info().sequence)
            }
        };
        let planned =
            objects.planned().filter(|of| of.action.writes() || of.action == Action::Refused);
        let line = |planned: crate::restore::Planned<'_>| {
            let (action, reason) = match planned.action {
                Action::Refused => (Action::Refused, planned.reason),
                _ => (Action::Create, &*when),
            };
            let line = Line::new(&String::from_utf8_lossy(planned.path), "object", action, reason);
            Line { bytes: planned.bytes, is_companion: self.turn == Turn::Before, ..line }
        };
        Ok(planned.map(line).collect())
    }

    /// Plans anew, for another target may have been faster; and tells of what it wrote or could not.
    pub(super) async fn restore(&self, run: &Run<'_>) -> Result<Vec<ItemReport>, RestoreError> {
        let Some(mut objects) = self.plan().await? else { return Ok(Vec::new()) };
        objects.apply(run).await?;
        let mut items = objects.compare(run).await?.items;
        items.retain(|item| !matches!(item.outcome, Outcome::Unchanged | Outcome::Skipped));
        Ok(items)
    }
}
