//! The flags that select files and objects within a backup, and the detail of diffs, for
//! `backup show`, `history`, `backup diff`, `changes` and `find`.

use clap::Args;
use client::Result;
use client::backup::{DiffOptions, ItemFilter};
use client::selector::Selector;

// `-l` where it selects Kubernetes objects.
#[derive(Debug, Args)]
#[group(skip)]
pub(crate) struct ObjectSelectorArgs {
    /// Show only Kubernetes objects that match this label selector, such as app=web or 'tier in (a,b)'
    #[arg(long, short = 'l', value_name = "SELECTOR")]
    selector: Vec<String>,
}

impl ObjectSelectorArgs {
    pub(crate) fn parse(&self) -> Result<Selector> {
        Selector::parse("--selector", &self.selector)
    }
}

/// Selects items.
#[derive(Debug, Args)]
#[group(skip)]
pub struct ItemArgs {
    /// Show only objects in this namespace; separate several with commas, or repeat the flag
    #[arg(long, short = 'n', value_name = "NAME", value_delimiter = ',')]
    pub namespace: Vec<String>,
    /// Show only items from this source, as it is named in agent.toml
    #[arg(long, value_name = "NAME")]
    pub source: Option<String>,
}

impl ItemArgs {
    pub(crate) fn filter(&self) -> ItemFilter {
        ItemFilter { namespace: self.namespace.clone(), source: self.source.clone() }
    }
}

/// Sets the level of detail for each change.
#[derive(Debug, Args)]
#[group(skip)]
pub struct DiffOutputArgs {
    /// List the changed items without their diffs
    #[arg(long, conflicts_with = "full")]
    pub brief: bool,
    /// Do not truncate long diffs; secret values stay hidden
    #[arg(long = "no-truncate")]
    pub full: bool,
}

impl DiffOutputArgs {
    pub(crate) const fn options(&self) -> DiffOptions {
        DiffOptions { brief: self.brief, full: self.full }
    }
}
