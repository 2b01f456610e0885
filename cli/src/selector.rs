//! The `-l/--selector` flag.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;

use agent::label_selector::LabelSelector;
use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use proto::fleet_client::FleetClient;
use proto::v1;
use proto_types::Code;

use crate::error::{CliError, Result};
use crate::listing;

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
        client: &FleetClient,
        stale: bool,
    ) -> Result<Option<BTreeSet<String>>> {
        let selector = self.selector.parse()?;
        if self.name().is_none() && selector.is_empty() {
            return Ok(None);
        }
        let clusters = listing::selected(client, &selector, stale).await?;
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

/// Returns the error for an unknown cluster name.
pub(crate) fn unknown_cluster(name: &str) -> CliError {
    CliError::new(Code::ClusterNotFound, format!("cluster {name:?} not found"))
}

/// A label selector from the command line.
#[derive(Debug, Clone, Default)]
pub(crate) struct Selector(LabelSelector);

impl Selector {
    /// Parses all values of `flag`. A repeated flag adds requirements.
    pub(crate) fn parse(flag: &str, values: &[String]) -> Result<Self> {
        if values.is_empty() {
            return Ok(Self::default());
        }
        let selector: LabelSelector = values.join(",").parse().map_err(|error| {
            CliError::usage(format!("{flag}: {error}")).with_remedy(
                "use KEY=VALUE, KEY!=VALUE, 'KEY in (A,B)', 'KEY notin (A,B)', KEY or '!KEY', separated by commas",
            )
        })?;
        // `env=a,env=b` is valid in Kubernetes, but is always a mistake for `env in (a,b)`.
        let equal = selector.terms().iter().filter(|term| !term.negated && term.values.len() == 1);
        for one in equal.clone() {
            if let Some(other) = equal.clone().find(|term| term.key == one.key && *term != one) {
                let (key, one, other) = (&one.key, &one.values[0], &other.values[0]);
                return Err(CliError::usage(format!(
                    "{flag}: label {key} cannot be both {one:?} and {other:?}"
                ))
                .with_remedy(format!("to match either value, use '{key} in ({one},{other})'")));
            }
        }
        Ok(Self(selector))
    }

    /// Keeps the matching clusters. It is an error if a selector matches none.
    pub(crate) fn select(&self, mut clusters: Vec<v1::Cluster>) -> Result<Vec<v1::Cluster>> {
        clusters.retain(|cluster| self.matches(|key| cluster.labels.get(key)));
        if clusters.is_empty() && !self.is_empty() {
            let message = format!("no cluster matches the selector {self}");
            return Err(CliError::new(Code::NothingMatches, message)
                .with_remedy("run `strongroom cluster list` to see the labels"));
        }
        Ok(clusters)
    }
}

impl Deref for Selector {
    type Target = LabelSelector;

    fn deref(&self) -> &LabelSelector {
        &self.0
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
