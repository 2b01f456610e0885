//! Asks every node what it serves. Equal storage does not show that a mount has its plugin, that a
//! policy can be parsed, or that a standby has dropped its caches.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use backup::restore::{FailureReason, ItemOutcome, RestoreAction, TargetReport};
use backup::text::escape::plain;
use futures::stream::{self, StreamExt};
use http::Method;
use proto_types::count;
use serde_json::{Value, json};
use source_http::{ServerClient, ServerError, ServerPlanEntry, Token};
use vault_format::vault::VaultCatalog;

use super::compatibility::UNUSED_ENGINE;
use super::marker;
use crate::api::{VaultEndpoints, VaultNode, closed_namespace};
use crate::restore::list;
use crate::restore::nodes::PAUSE;

const CALLS_AT_ONCE: usize = 8;
/// How long a standby may lag behind the active node.
const LAG_MAX: Duration = Duration::from_secs(5);
const RESTART: &str = "restart the standby nodes one at a time, and unseal them. Until then, keep \
                       clients away from them";
const INSTALL: &str = "install the missing plugin and restart the nodes, or delete the item if you \
                       no longer need it. The server's log shows the cause";
const REWRITE: &str =
    "delete the policy, and write it again without the syntax that the error names";

/// Something that a restored server does not serve as it should.
struct ServiceProblem {
    /// An API path, or a node's address.
    path: String,
    kind: &'static str,
    cause: String,
    step: &'static str,
}

/// What the nodes serve.
#[derive(Default)]
pub(super) struct ServiceReport {
    problems: Vec<ServiceProblem>,
    pub(super) nodes: usize,
    /// The mounts that respond on every node that was asked.
    mounts: Vec<String>,
    policies: usize,
    /// The sealed or locked namespaces, each with its cause.
    closed: BTreeMap<String, String>,
    /// Statements of what was not checked.
    unchecked: Vec<String>,
}

/// The nodes of one cluster.
pub(super) struct ClusterNodes {
    pub(super) reachable: Vec<VaultNode>,
    /// The advertised addresses of the other members.
    unreachable: Vec<String>,
}

/// Returns the part of a node's answer that must be the same on every node.
async fn ask(server: &ServerClient, path: &str, token: &Token) -> Result<Value, ServerError> {
    let folder = path.strip_suffix('/');
    let request = server.request(Method::GET, folder.unwrap_or(path), Some(token));
    let answer =
        if folder.is_some() { request.query("list", true) } else { request }.send().await?;
    if answer.is_not_found() {
        return Ok(Value::Null);
    }
    let mut data = answer.json::<Value>()?["data"].take();
    Ok(match data.as_object() {
        _ if folder.is_some() => data["keys"].take(),
        Some(table) if path.ends_with("sys/mounts") || path.ends_with("sys/auth") => {
            table.iter().map(|(path, it)| (path, json!([it["type"], it["accessor"]]))).collect()
        }
        Some(_) if data["policy"].is_string() => json!([data["policy"], data["version"]]),
        _ => data,
    })
}

fn names(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

async fn is_active(node: &VaultNode) -> bool {
    let answer = node.server.probe("sys/leader").await.and_then(|answer| answer.json::<Value>());
    answer.is_ok_and(|status| status["is_self"] == true)
}

impl ClusterNodes {
    /// Adds the members that `known` lacks, at the addresses that they advertise.
    pub(super) async fn discover(
        endpoints: &VaultEndpoints,
        known: &[VaultNode],
        members: &[String],
        token: &Token,
    ) -> Self {
        let mut all = Self { reachable: known.to_vec(), unreachable: Vec::new() };
        let Some(first) = known.first().filter(|_| known.len() < members.len()) else { return all };
        let status = ask(&first.server, "sys/ha-status", token).await.unwrap_or_default();
        let advertised = status["nodes"].as_array().into_iter().flatten();
        let addresses: BTreeSet<&str> =
            advertised.filter_map(|it| it["api_address"].as_str()).collect();
        let mut found = Vec::new();
        for address in &addresses {
            // The token is never sent in plaintext to a cluster that was reached over TLS.
            let is_safe =
                address.starts_with("https:") || first.server.address().starts_with("http:");
            let endpoint = first.server.endpoint.at(address);
            match if is_safe { endpoints.connect(&endpoint).await.ok() } else { None } {
                Some(node) if node.seal_status.cluster_id == first.seal_status.cluster_id => {
                    found.push(node);
                }
                _ => all.unreachable.push((*address).to_owned()),
            }
        }
        // A known address may be a load balancer or a port forward, so it is not added to the others.
        if found.len() >= known.len() {
            all.reachable = found;
        }
        if addresses.len() < members.len() {
            all.unreachable = members.to_vec();
        }
        all
    }
}

/// The inputs of a check.
pub(super) struct ServiceCheck<'a> {
    /// A connection to the active node that does not repeat requests.
    pub(super) active: &'a ServerClient,
    pub(super) nodes: &'a ClusterNodes,
    /// The number of Raft members.
    pub(super) members: usize,
    pub(super) token: &'a Token,
    pub(super) is_openbao: bool,
    pub(super) catalog: Option<&'a VaultCatalog>,
    /// Whether standbys were running during an upload.
    pub(super) had_standbys: bool,
    /// Whether they all had the [`marker`] by then.
    pub(super) is_marked: bool,
}

impl ServiceCheck<'_> {
    pub(super) async fn run(&self) -> ServiceReport {
        let mut report = ServiceReport { nodes: self.nodes.reachable.len(), ..Default::default() };
        let (answers, mut mounts) = self.survey(&mut report).await;
        let is_comparable = answers.contains_key("sys/mounts");
        if !is_comparable {
            let known = self.catalog.iter().flat_map(|catalog| &catalog.mounts);
            mounts = known.map(|mount| (mount.path.clone(), mount.engine.clone())).collect();
        }
        // The server's own mounts need no plugin.
        let own = ["cubbyhole", "identity", "system", "token", UNUSED_ENGINE];
        mounts.retain(|_, engine| !own.contains(&engine.trim_start_matches("ns_")));
        self.probe_mounts(self.active, &mut mounts, &mut report).await;
        let may_be_stale = self.is_openbao && self.had_standbys;
        for node in &self.nodes.reachable {
            if is_active(node).await {
                continue;
            }
            let cause = match self.difference(&node.server, &answers).await {
                None if may_be_stale && !(self.is_marked && is_comparable) => Some(
                    "may still serve the data from before the restore; checking that needs a token \
                     that can read and add mounts"
                        .to_owned(),
                ),
                cause => cause,
            };
            match cause {
                Some(cause) => report.add(node.server.address(), "node", cause, RESTART),
                None => self.probe_mounts(&node.server, &mut mounts, &mut report).await,
            }
        }
        if self.members > report.nodes {
            let others = list(&self.nodes.unreachable).unwrap_or_default();
            let (members, asked) = (self.members, report.nodes);
            let cause =
                format!("only {asked} of {members} nodes could be asked (members: {others})");
            match may_be_stale {
                true => {
                    let cause = format!(
                        "{cause}, and the others may still serve the data from before the restore"
                    );
                    report.add("standby nodes", "node", cause, RESTART);
                }
                false => report.unchecked.push(format!("{cause}; pass each with --vault-address")),
            }
        }
        self.check_databases(&mounts, &mut report).await;
        report.mounts = mounts.into_keys().collect();
        report
    }

    /// Reads the mount tables and policies of every namespace from the active node. Returns the
    /// answers by path, and the type of each mount.
    async fn survey(
        &self,
        report: &mut ServiceReport,
    ) -> (BTreeMap<String, Value>, BTreeMap<String, String>) {
        let (mut answers, mut mounts, mut unread) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        let mut namespaces = vec![String::new()];
        while let Some(namespace) = namespaces.pop() {
            let mut paths = vec!["sys/mounts", "sys/auth", "sys/policies/acl/"];
            paths.extend(self.is_openbao.then_some("sys/namespaces/"));
            for own in paths {
                let path = format!("{namespace}{own}");
                let answer = match ask(self.active, &path, self.token).await {
                    Err(error) if let Some(cause) = closed_namespace(&error, &namespace) => {
                        report.closed.insert(namespace.clone(), cause);
                        break;
                    }
                    Err(error) => {
                        unread.push((path, error));
                        continue;
                    }
                    Ok(answer) => answer,
                };
                let folder = if own == "sys/auth" { "auth/" } else { "" };
                for (mount, entry) in answer.as_object().into_iter().flatten() {
                    let engine = entry[0].as_str().unwrap_or_default().to_owned();
                    mounts.insert(format!("{namespace}{folder}{mount}"), engine);
                }
                if own == "sys/namespaces/" {
                    namespaces.extend(names(&answer).map(|name| format!("{namespace}{name}")));
                } else {
                    let policies = names(&answer).filter(|name| *name != "root");
                    let read = stream::iter(policies).map(async |name| {
                        let path = format!("{path}{name}");
                        (ask(self.active, &path, self.token).await, path)
                    });
                    for (policy, path) in read.buffered(CALLS_AT_ONCE).collect::<Vec<_>>().await {
                        match policy {
                            Ok(policy) => {
                                report.policies += 1;
                                answers.insert(path, policy);
                            }
                            Err(ServerError::Refused { message, .. })
                                if message.contains("parse policy") =>
                            {
                                report.add(&path, "policy", message, REWRITE);
                            }
                            Err(error) => unread.push((path, error)),
                        }
                    }
                }
                answers.insert(path, answer);
            }
        }
        if let (Some(paths), Some((_, error))) =
            (list(unread.iter().map(|it| &it.0)), unread.first())
        {
            report.unchecked.push(format!("the nodes were not asked for {paths}: {error}"));
        }
        (answers, mounts)
    }

    /// Describes how a standby's answers differ from those of the active node, if they keep differing.
    async fn difference(
        &self,
        standby: &ServerClient,
        answers: &BTreeMap<String, Value>,
    ) -> Option<String> {
        let differs =
            async |path: &str, expected: Option<&Value>| match ask(standby, path, self.token).await
            {
                // This standby answers nothing itself.
                Err(ServerError::Refused { status, .. }) if status.is_redirection() => false,
                // A standby receives the keys of a namespace some seconds after the active node.
                Err(error) if closed_namespace(&error, "").is_some() => false,
                Ok(answer) if Some(&answer) == expected => false,
                // A client may have changed the item.
                answer => answer.ok() != ask(self.active, path, self.token).await.ok(),
            };
        let (began, mut paths) = (Instant::now(), Vec::from_iter(answers.keys()));
        loop {
            let asked = stream::iter(paths)
                .map(async |path| differs(path, answers.get(path)).await.then_some(path));
            paths = asked
                .buffered(CALLS_AT_ONCE)
                .collect::<Vec<_>>()
                .await
                .into_iter()
                .flatten()
                .collect();
            let differing = list(&paths)?;
            if began.elapsed() > LAG_MAX {
                let mounts = ask(standby, "sys/mounts", self.token).await.unwrap_or_default();
                let mut mounts = mounts.as_object().into_iter().flatten();
                return Some(match mounts.any(|(path, _)| path.starts_with(marker::PREFIX)) {
                    true => {
                        "still serves the mounts, policies and identities from before the restore"
                            .to_owned()
                    }
                    false => format!("answers differently from the active node for {differing}"),
                });
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// Removes the mounts that do not respond on a node, and reports them. Any valid token may request
    /// a mount's help, which its plugin serves.
    async fn probe_mounts(
        &self,
        server: &ServerClient,
        mounts: &mut BTreeMap<String, String>,
        report: &mut ServiceReport,
    ) {
        let probes = stream::iter(mounts.clone()).map(async |(path, engine)| {
            let request = server.request(Method::GET, &path, Some(self.token)).query("help", 1);
            (request.send().await.and_then(|answer| answer.ok()).err(), path, engine)
        });
        let mut inaccessible = Vec::new();
        for (error, path, engine) in probes.buffered(CALLS_AT_ONCE).collect::<Vec<_>>().await {
            let cause = match error {
                None => continue,
                Some(ServerError::Refused { status, .. }) if status.is_redirection() => continue,
                Some(error) if error.is_forbidden() || closed_namespace(&error, "").is_some() => {
                    inaccessible.push(path.clone());
                    None
                }
                Some(ServerError::Refused { address, message, .. })
                    if message.contains("backend is nil") =>
                {
                    Some(format!(
                        "its data is restored, but {address} has not loaded the plugin {engine}"
                    ))
                }
                Some(error) => Some(format!("does not respond: {error}")),
            };
            mounts.remove(&path);
            cause.into_iter().for_each(|cause| report.add(&path, "mount", cause, INSTALL));
        }
        report.unchecked.extend(list(inaccessible).map(|all| {
            let address = server.address();
            format!("not checked on {address}, because their namespace is sealed or locked there, or denies the token: {all}")
        }));
    }

    /// Reports the database connections whose plugin is missing. Their mount responds without it.
    async fn check_databases(&self, mounts: &BTreeMap<String, String>, report: &mut ServiceReport) {
        let Some(catalog) = self.catalog.filter(|it| !it.database_plugins.is_empty()) else {
            return;
        };
        let Ok(plugins) = ask(self.active, "sys/plugins/catalog", self.token).await else {
            return report.unchecked.push("the token cannot list the database plugins".to_owned());
        };
        for (path, plugin) in &catalog.database_plugins {
            let is_mounted = mounts.keys().any(|mount| path.starts_with(mount));
            if is_mounted && !names(&plugins["database"]).any(|name| name == plugin) {
                report.add(path, "mount", format!("the server lacks the plugin {plugin}"), INSTALL);
            }
        }
    }
}

impl ServiceReport {
    /// Returns the result of a check that could not start.
    pub(super) fn not_run(cause: &dyn std::fmt::Display) -> Self {
        Self {
            unchecked: vec![format!("the nodes were not asked what they serve: {cause}")],
            ..Self::default()
        }
    }

    fn add(&mut self, path: &str, kind: &'static str, cause: String, step: &'static str) {
        self.problems.push(ServiceProblem { path: path.to_owned(), kind, cause, step });
    }

    /// Describes the nodes of a Vault that is about to be overwritten.
    pub(super) fn node_warnings(&self) -> Vec<String> {
        let stale = self.problems.iter().filter(|it| it.kind == "node");
        let stale = Vec::from_iter(
            stale.map(|it| plain(&format!("{} {}; {}", it.path, it.cause, it.step))),
        );
        match stale.is_empty() && self.unchecked.is_empty() && self.nodes > 1 {
            true => vec![format!(
                "at present, all {} nodes serve the same mounts and policies",
                self.nodes
            )],
            false => stale,
        }
    }

    /// Returns a refused plan line for each problem.
    pub(super) fn lines(&self) -> Vec<ServerPlanEntry> {
        let line = |ServiceProblem { path, kind, cause, step }: &ServiceProblem| {
            ServerPlanEntry::new(path, kind, RestoreAction::Refused, &format!("{cause}; {step}"))
        };
        self.problems.iter().map(line).collect()
    }

    /// Returns the statements of what was not checked.
    pub(super) fn caveats(&self) -> Vec<String> {
        let closed = self
            .closed
            .values()
            .map(|cause| format!("{cause}. Its mounts and policies were not checked"));
        closed.chain(self.unchecked.iter().cloned()).map(|note| plain(&note)).collect()
    }

    /// Adds the result to a report, and returns the addresses of the nodes that need a restart.
    pub(super) fn add_to(&self, report: &mut TargetReport) -> Vec<String> {
        for ServiceProblem { path, kind, cause, step } in &self.problems {
            let line = ServerPlanEntry::new(path, kind, RestoreAction::Overwrite, "");
            let item = line.report_with(ItemOutcome::NotEqual, cause);
            // Repeating the restore would not help, and would make every standby stale again.
            report.items.push(item.because(FailureReason::Unverified.with_step(*step)));
        }
        let stale = self.problems.iter().filter(|it| it.kind == "node" && it.path.contains("://"));
        let stale: Vec<String> = stale.map(|it| it.path.clone()).collect();
        if let Some(mounts) = list(&self.mounts) {
            let nodes = count(self.nodes.saturating_sub(stale.len()) as u64, "node");
            let policies = if self.policies == 0 {
                String::new()
            } else {
                format!("{} policies load, and ", self.policies)
            };
            report.notes.push(format!("on {nodes}, {policies}these mounts respond: {mounts}"));
        }
        report.notes.extend(self.caveats());
        report.details.insert("working_mounts".to_owned(), self.mounts.clone().into());
        if !self.closed.is_empty() {
            let closed = Vec::from_iter(self.closed.keys().cloned());
            report.details.insert("closed_namespaces".to_owned(), closed.into());
        }
        stale
    }
}
