//! `strongroom agent rbac`: the rights that an agent needs in a Kubernetes cluster.

use std::path::PathBuf;

use agent::kubernetes::{Account, Api, Connection, Kinds, KubernetesConfig};
use agent::sources::configs_of;
use clap::Args;
use serde::Serialize;

use crate::context::Context;
use crate::error::{CliError, Result};

/// Arguments of `agent rbac`.
#[derive(Debug, Args)]
pub struct RbacArgs {
    /// The agent's config file, which says what it backs up; the cluster is asked by its
    /// kubeconfig which kinds it serves
    #[arg(long, env = "STRONGROOM_CONFIG", value_name = "FILE")]
    pub config: PathBuf,
    /// Another kubeconfig for that question [default: that of the config, or KUBECONFIG]
    #[arg(long, value_name = "FILE")]
    pub kubeconfig: Option<PathBuf>,
    /// The kubernetes source, where there are several
    #[arg(long, value_name = "NAME")]
    pub source: Option<String>,
    /// Name of the account, its role and its binding
    #[arg(long, value_name = "NAME", default_value = "strongroom-agent")]
    pub name: String,
    /// Namespace of the account
    #[arg(long, value_name = "NAME", default_value = "strongroom")]
    pub namespace: String,
    /// Also what a restore needs
    #[arg(long)]
    pub restore: bool,
}

#[derive(Serialize)]
struct RbacView {
    objects: Vec<serde_json::Value>,
}

pub(super) async fn run(arguments: RbacArgs, context: &Context) -> Result<()> {
    let config = agent::config::Config::load(&arguments.config)?;
    let mut sources = configs_of(&config.sources);
    let wanted = |(name, _): &(&str, &KubernetesConfig)| {
        arguments.source.as_ref().is_none_or(|wanted| wanted == *name)
    };
    let (_, source) = sources.find(wanted).ok_or_else(|| {
        CliError::usage("the config has no such source of kind \"kubernetes\"")
            .with_remedy("name one with --source")
    })?;
    let connection = match &arguments.kubeconfig {
        Some(path) => Connection { kubeconfig: Some(path.clone()), context: None },
        None if source.connection.kubeconfig.is_some() => source.connection.clone(),
        // An agent in a pod has none. Whoever asks here is elsewhere, and finds the cluster as `kubectl` does.
        None => {
            let kubeconfig = std::env::var_os("KUBECONFIG").filter(|path| !path.is_empty());
            Connection { kubeconfig: kubeconfig.map(PathBuf::from), context: None }
        }
    };
    let api = Api::connect(&connection).await?;
    let kinds = Kinds::discover(&api).await?;
    let account = Account {
        name: arguments.name,
        namespace: arguments.namespace,
        follows: source.on_change,
        restores: arguments.restore,
        controllers: source.controllers.clone(),
        store_secret: config.store_secret.filter(|place| place.connection == source.connection),
    };
    for group in kinds.unread().filter(|group| source.policy.lists(group)) {
        context.screen.note(&format!(
            "the server behind {} does not answer: rights for its kinds are missing here; print them \
             again when it does, or exclude the group",
            group.group
        ));
    }
    let objects = agent::kubernetes::rbac(&source.policy, kinds.listable(), &account);
    let mut text = String::new();
    for object in &objects {
        let yaml = serde_saphyr::to_string(object).map_err(|error| {
            CliError::new(proto_types::Code::Internal, format!("no YAML: {error}"))
        })?;
        text.push_str(&format!("---\n{}\n", yaml.trim_end()));
    }
    context.screen.show(&RbacView { objects }, |_| text)
}
