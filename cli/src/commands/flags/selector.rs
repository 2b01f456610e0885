//! The arguments that select clusters by name or by label (`-l/--selector`).

use std::collections::BTreeSet;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use client::selector::{Selector, unknown_cluster};
use client::{Client, Result};

// `-l` where it selects clusters.
#[derive(Debug, Args, Default)]
#[group(skip)]
pub(crate) struct SelectorArgs {
    /// Select clusters by label, such as env=prod, env!=lab, 'env in (a,b)' or '!env'
    #[arg(long, short = 'l', value_name = "SELECTOR")]
    selector: Vec<String>,
}

impl SelectorArgs {
    pub(crate) fn parse(&self) -> Result<Selector> {
        Selector::parse("--selector", &self.selector)
    }
}

// For commands that list objects, where `-l` would be expected to select those.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct ClusterSelectorArgs {
    /// Select clusters by label, such as env=prod, env!=lab, 'env in (a,b)' or '!env'
    #[arg(long = "cluster-selector", value_name = "SELECTOR")]
    selector: Vec<String>,
}

impl ClusterSelectorArgs {
    pub(crate) fn parse(&self) -> Result<Selector> {
        Selector::parse("--cluster-selector", &self.selector)
    }
}

// One cluster by name, or several by label.
#[derive(Debug, Args, Default)]
#[group(skip)]
pub(crate) struct ClusterArgs {
    /// The cluster's name [default: all clusters]
    #[arg(value_name = "CLUSTER", conflicts_with_all = ["cluster", "selector"], value_parser = NonEmptyStringValueParser::new())]
    cluster_name: Option<String>,
    /// The same as the CLUSTER argument
    #[arg(long, value_name = "NAME", conflicts_with = "selector", value_parser = NonEmptyStringValueParser::new())]
    cluster: Option<String>,
    #[command(flatten)]
    pub(crate) selector: SelectorArgs,
}

impl ClusterArgs {
    pub(crate) fn name(&self) -> Option<&str> {
        self.cluster_name.as_deref().or(self.cluster.as_deref())
    }

    /// Returns the names of the selected clusters, or `None` if all are selected.
    pub(crate) async fn names(
        &self,
        client: &Client,
        stale: bool,
    ) -> Result<Option<BTreeSet<String>>> {
        let selector = self.selector.parse()?;
        if self.name().is_none() && selector.is_empty() {
            return Ok(None);
        }
        let clusters = client.select_clusters(&selector, stale).await?;
        let mut names = clusters.into_iter().map(|cluster| cluster.name);
        Ok(Some(match self.name() {
            Some(name) => names
                .find(|other| other == name)
                .map(|name| [name].into())
                .ok_or_else(|| unknown_cluster(name))?,
            None => names.collect(),
        }))
    }
}
