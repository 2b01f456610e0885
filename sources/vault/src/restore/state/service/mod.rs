//! Checks the mounts and policies that each node serves. Equal storage does not show that a mount has
//! its plugin, that a policy can be parsed, or that a standby has dropped its caches.

mod marker;
mod members;
mod result;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use backon::{ConstantBuilder, Retryable};
use futures::stream::{self, StreamExt, TryStreamExt};
use http::Method;
use serde_json::{Value, json};
use source_http::{ServerClient, ServerError, ServerResponse, Token};
use vault_format::vault::{VaultCatalog, VaultOutline};

pub(super) use self::marker::ReloadMarker;
pub(super) use self::members::ClusterNodes;
use self::result::ProblemKind;
pub(super) use self::result::ServiceReport;
use super::compatibility::{UNUSED_ENGINE, require_version};
use crate::api::closed_namespace;
use crate::api::product::ServerProduct;
use crate::restore::list;
use crate::restore::nodes::PAUSE;

const CALLS_AT_ONCE: usize = 8;
/// How long a standby may lag behind the active node.
const LAG_MAX: Duration = Duration::from_secs(5);
/// How long the active node may take to list a standby, which reports to it every five seconds.
const LISTING_DELAY_MAX: Duration = Duration::from_secs(20);
/// Retry policy for rate limit quotas and gateways.
const BUSY_RETRY: ConstantBuilder =
    ConstantBuilder::new().with_delay(Duration::from_secs(1)).with_max_times(10);
const MOUNTS: &str = "sys/mounts";

/// The standbys that were running while a snapshot was uploaded to OpenBao.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RunningStandbys {
    None,
    /// They all had the [`ReloadMarker`].
    Marked,
    Unmarked,
}

/// The inputs of a check.
pub(super) struct ServiceCheck<'a> {
    pub(super) nodes: ClusterNodes,
    pub(super) token: &'a Token,
    pub(super) is_openbao: bool,
    /// The contents of the current snapshot, if it can be decrypted.
    pub(super) catalog: Option<&'a VaultCatalog>,
    pub(super) standbys: RunningStandbys,
    /// The snapshot for which every node must be new enough, and the server's product.
    pub(super) needed_version: Option<(&'a VaultOutline, &'a ServerProduct)>,
    /// The version that the user stated for the oldest node.
    pub(super) stated_release: Option<(u32, u32)>,
}

/// Returns whether the server or a restore has added a mount, rather than a user.
pub(super) fn is_own_mount(path: &str, engine: &str) -> bool {
    let own = ["cubbyhole", "identity", "system", "token", UNUSED_ENGINE];
    own.contains(&engine.trim_start_matches("ns_")) || path.starts_with(marker::PREFIX)
}

fn status_of(error: &ServerError) -> u16 {
    if let ServerError::Refused { status, .. } = error { status.as_u16() } else { 0 }
}

fn strings(list: &Value) -> impl Iterator<Item = &str> {
    list.as_array().into_iter().flatten().filter_map(Value::as_str)
}

impl ServiceCheck<'_> {
    pub(super) async fn run(&self) -> ServiceReport {
        let ClusterNodes { reachable, unreachable, members } = &self.nodes;
        let mut report = ServiceReport::default();
        report.nodes = reachable.len();
        let (answers, mut mounts) = self.survey(&mut report).await;
        if !answers.contains_key(MOUNTS) {
            let known = self.catalog.iter().flat_map(|catalog| &catalog.mounts);
            mounts = known.map(|mount| (mount.path.clone(), mount.engine.clone())).collect();
        }
        // The server's own mounts need no plugin.
        mounts.retain(|path, engine| !is_own_mount(path, engine));
        self.probe_mounts(self.active(), &mut mounts, &mut report).await;
        let may_be_stale = "may still serve the data from before the restore";
        for standby in reachable[1..].iter().map(|node| &node.server) {
            if self.forwards_reads(standby).await {
                continue;
            }
            report.has_standby_reads |= self.is_openbao;
            let address = standby.address();
            match (self.difference(standby, &answers).await, self.standbys) {
                (Ok(Some(cause)), _) => report.add(ProblemKind::Standby, address, cause),
                (Ok(None), RunningStandbys::None | RunningStandbys::Marked) => {
                    self.probe_mounts(standby, &mut mounts, &mut report).await;
                }
                (Err(cause), RunningStandbys::None) => {
                    report
                        .unchecked
                        .push(format!("the standby {address} was not checked: {cause}"));
                }
                (result, _) => {
                    let cause =
                        result.err().unwrap_or("the token cannot add a marker mount".to_owned());
                    report.add(
                        ProblemKind::Standby,
                        address,
                        format!("{may_be_stale}, and was not checked, so --diff cannot confirm its restart either: {cause}"),
                    );
                }
            }
        }
        if *members > reachable.len() {
            report.has_standby_reads |= self.is_openbao;
            let others =
                list(unreachable).map_or(String::new(), |all| format!(" (unreachable: {all})"));
            let cause = format!("only {} of {members} nodes were checked{others}", reachable.len());
            match self.standbys {
                RunningStandbys::None => report.unchecked.push(format!(
                    "{cause}. Run `vault status` to confirm that the others are unsealed, or pass each \
                     node's address with --vault-address"
                )),
                _ => report.add(ProblemKind::UnknownStandbys, "standby nodes", format!("{cause}, and the others {may_be_stale}; to check them, pass each node's address with --vault-address")),
            }
        }
        self.check_databases(&mounts, &mut report).await;
        self.check_versions(&mut report).await;
        report.mounts = mounts.into_keys().collect();
        report
    }

    fn active(&self) -> &ServerClient {
        &self.nodes.reachable[0].server
    }

    /// Sends a GET request with an optional query flag. Only 404 is not an error.
    async fn get(
        &self,
        server: &ServerClient,
        path: &str,
        flag: Option<&str>,
    ) -> Result<ServerResponse, ServerError> {
        let send = || async {
            let request = server.request(Method::GET, path, Some(self.token));
            let answer =
                flag.into_iter().fold(request, |it, flag| it.query(flag, true)).send().await?;
            if answer.is_not_found() { Ok(answer) } else { answer.ok() }
        };
        send.retry(BUSY_RETRY).when(|error| matches!(status_of(error), 429 | 502)).await
    }

    /// Reads a path, or lists one that ends with `/`. Returns the part of the answer that must be the
    /// same on every node.
    async fn read(&self, server: &ServerClient, path: &str) -> Result<Value, ServerError> {
        let folder = path.strip_suffix('/');
        let answer = self.get(server, folder.unwrap_or(path), folder.map(|_| "list")).await?;
        if answer.is_not_found() {
            return Ok(Value::Null);
        }
        let mut data = answer.json::<Value>()?["data"].take();
        Ok(match data.as_object() {
            _ if folder.is_some() => data["keys"].take(),
            Some(_) if data["policy"].is_string() => json!([data["policy"], data["version"]]),
            Some(table) if path.ends_with(MOUNTS) || path.ends_with("sys/auth") => {
                table.iter().map(|(path, it)| (path, json!([it["type"], it["accessor"]]))).collect()
            }
            _ => data,
        })
    }

    /// Returns whether a standby leaves every request to the active node, so that it has no caches.
    async fn forwards_reads(&self, standby: &ServerClient) -> bool {
        let request = standby.request(Method::GET, "auth/token/lookup-self", Some(self.token));
        let answer = request.header("x-vault-no-request-forwarding", "true").send().await;
        answer.is_ok_and(|answer| answer.status.is_redirection())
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
            let mut paths = vec![MOUNTS, "sys/auth", "sys/policies/acl/"];
            paths.extend(self.is_openbao.then_some("sys/namespaces/"));
            for own in paths {
                let path = format!("{namespace}{own}");
                let answer = match self.read(self.active(), &path).await {
                    Err(error) if let Some(cause) = closed_namespace(&error, &namespace) => {
                        report.closed_namespaces.insert(namespace.clone(), cause);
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
                    namespaces.extend(strings(&answer).map(|name| format!("{namespace}{name}")));
                } else {
                    let policies = strings(&answer).filter(|name| *name != "root");
                    let read = stream::iter(policies).map(async |name| {
                        let path = format!("{path}{name}");
                        (self.read(self.active(), &path).await, path)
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
                                report.add(ProblemKind::Policy, &path, message);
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
            report.unchecked.push(format!("the nodes were not checked for {paths}: {error}"));
        }
        (answers, mounts)
    }

    /// Describes how a standby's answers differ from those of the active node, if they keep differing.
    /// The error is the reason why they cannot be compared.
    async fn difference(
        &self,
        standby: &ServerClient,
        answers: &BTreeMap<String, Value>,
    ) -> Result<Option<String>, String> {
        if !answers.contains_key(MOUNTS) {
            return Err(format!("the token cannot read {MOUNTS}"));
        }
        let differs = async |path: &str| match self.read(standby, path).await {
            // A standby receives the keys of a namespace some seconds after the active node.
            Err(error) if closed_namespace(&error, "").is_some() => Ok(false),
            // It does not know the restored token.
            Err(error) if error.is_forbidden() => Ok(true),
            Err(error) => Err(error),
            Ok(answer) if answer == answers[path] => Ok(false),
            // A client may have changed the item.
            Ok(answer) => Ok(answer != self.read(self.active(), path).await?),
        };
        let (began, mut paths) = (Instant::now(), Vec::from_iter(answers.keys()));
        loop {
            let compared = stream::iter(paths)
                .map(async |path| differs(path).await.map(|is| is.then_some(path)));
            let compared: Result<Vec<_>, ServerError> =
                compared.buffered(CALLS_AT_ONCE).try_collect().await;
            paths = compared.map_err(|error| error.to_string())?.into_iter().flatten().collect();
            let Some(differing) = list(&paths) else { return Ok(None) };
            if began.elapsed() > LAG_MAX {
                let mounts = self.read(standby, MOUNTS).await.unwrap_or_default();
                return Ok(Some(match mounts.to_string().contains(marker::PREFIX) {
                    true => {
                        "still serves the mounts, policies and identities from before the restore"
                            .to_owned()
                    }
                    false => format!("answers differently from the active node for {differing}"),
                }));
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
            (self.get(server, &path, Some("help")).await.and_then(ServerResponse::ok), path, engine)
        });
        let (address, mut unchecked) = (server.address(), Vec::new());
        for (answer, path, engine) in probes.buffered(CALLS_AT_ONCE).collect::<Vec<_>>().await {
            let Err(error) = answer else { continue };
            mounts.remove(&path);
            match &error {
                ServerError::Refused { message, .. } if message.contains("backend is nil") => {
                    let cause = format!(
                        "its data is restored, but {address} has not loaded the plugin {engine}"
                    );
                    report.add(ProblemKind::Plugin, &path, cause);
                }
                _ if status_of(&error) == 500 => {
                    report.add(ProblemKind::Plugin, &path, error.to_string())
                }
                _ => unchecked.push((path, error)),
            }
        }
        if let (Some(paths), Some((_, error))) =
            (list(unchecked.iter().map(|it| &it.0)), unchecked.first())
        {
            report.unchecked.push(format!("these mounts were not checked: {paths} ({error})"));
        }
    }

    /// Reports the nodes that are older than the restored data and than another node or the stated
    /// version. It is no problem if all nodes were downgraded.
    async fn check_versions(&self, report: &mut ServiceReport) {
        let Some((backup, product)) = self.needed_version else { return };
        let (began, is_redacted) = (Instant::now(), product.version.is_empty());
        let expected = self.nodes.members.max(self.nodes.reachable.len());
        let mut members = loop {
            match product.of_members(self.active(), self.token).await {
                Some(listed)
                    if is_redacted
                        && listed.len() < expected
                        && began.elapsed() < LISTING_DELAY_MAX =>
                {
                    tokio::time::sleep(PAUSE).await;
                }
                listed => break listed.unwrap_or_default(),
            }
        };
        if members.len() < expected {
            for node in &self.nodes.reachable {
                if members.iter().any(|it| it.0 == node.server.address()) {
                    continue;
                }
                let own = ServerProduct::of(&node.server).await.filter(|it| !it.version.is_empty());
                members.extend(own.map(|own| (node.server.address().to_owned(), own)));
            }
        }
        let newest = members.iter().map(|it| it.1.release()).max().max(self.stated_release);
        for (address, member) in &members {
            if Some(member.release()) < newest && require_version(backup, None, member).is_err() {
                let cause = format!(
                    "runs the older version {}, and ignores newer access restrictions while it is active",
                    member.version
                );
                report.add(ProblemKind::OlderNode, address, cause);
            }
        }
        if is_redacted && members.len() < expected {
            report.unchecked.push(
                "the standbys do not report their versions. Check with `vault operator members` that none \
                 is older than the active node"
                    .to_owned(),
            );
        }
    }

    /// Reports the database connections whose plugin is missing. Their mount responds without it.
    async fn check_databases(&self, mounts: &BTreeMap<String, String>, report: &mut ServiceReport) {
        let Some(catalog) = self.catalog.filter(|it| !it.database_plugins.is_empty()) else {
            return;
        };
        let plugins = match self.read(self.active(), "sys/plugins/catalog").await {
            Ok(plugins) => plugins,
            Err(error) => {
                return report
                    .unchecked
                    .push(format!("the database plugins were not checked: {error}"));
            }
        };
        for (path, plugin) in &catalog.database_plugins {
            let is_mounted = mounts.keys().any(|mount| path.starts_with(mount));
            if is_mounted && !strings(&plugins["database"]).any(|name| name == plugin) {
                report.add(
                    ProblemKind::Plugin,
                    path,
                    format!("the server lacks the plugin {plugin}"),
                );
            }
        }
    }
}
