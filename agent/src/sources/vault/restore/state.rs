//! The whole state back into Vault. The keys come first, for the next restart needs them; then the snapshot; and its
//! 204 is no end: each node is followed until it serves, and a snapshot of theirs is compared with the point's.
//! Whatever step a restore ended at, the same command goes on from there.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use http::Method;
use proto_types::{Code, Sha256, count};

use super::super::api::{Canary, FORCE, Node};
use super::super::key_file::KeyFile;
use super::super::records;
use super::nodes::{self, PAUSE};
use super::preflight::{self, RAISE, Seen, Serving};
use super::private::Private;
use super::reach::{Reach, of_cluster};
use super::{KIND, Vault, verdict};
use crate::archives::{self, KEYS, Line, Patience, ServerError, Share, Taken, Token, refusal};
use crate::restore::{
    Action, Difference, Kept, Outcome, Part, Planned, Report, RestoreError, Run, SafetyFile, Step,
};
use crate::shown;

/// For nodes to take in a state, and to elect.
const SETTLING: Duration = Duration::from_secs(300);
/// For a sealed Vault to open, whose keys may not be at hand.
const OPENING: Duration = Duration::from_secs(30);
/// After it has taken in a snapshot Vault rests for five seconds.
const RESTING: Duration = Duration::from_secs(8);

/// How the target stands.
enum Start {
    /// No node is initialised.
    Fresh,
    /// An earlier run initialised it, with these keys.
    Begun(KeyFile),
    /// It holds something, and says nothing before it is unsealed.
    Sealed,
    Serving(Box<Serving>),
}

pub(super) struct State<'p> {
    vault: &'p Vault,
    share: Share<'p>,
    reach: Reach,
    nodes: Vec<Node>,
    past: Seen,
    /// Those that open the point's state.
    keys: KeyFile,
    start: Start,
    /// Where the keys of a Vault wait that was made only to be given the snapshot.
    first_keys: PathBuf,
    line: Line,
    /// Of the unsealer's Secret.
    secret: Option<Line>,
    /// By which path the snapshot went in.
    sent_to: Option<&'static str>,
}

pub(super) async fn plan<'p>(
    vault: &'p Vault,
    share: Share<'p>,
) -> Result<State<'p>, RestoreError> {
    if share.origin.folder.is_some() {
        let remedy = "stop Vault and restore with --to-consul; or choose secrets with --include";
        return Err(refusal(
            Code::InvalidArgument,
            "this Vault's state is a part of its Consul's",
            remedy,
        ));
    }
    let reach = Reach::of(vault, &share, true).await?;
    let nodes = answering(vault, &reach).await?;
    let snapshot = share.snapshot().await?;
    snapshot.require_exact(agent_archive::Product::Vault)?;
    let past = Seen::of(snapshot.vault(None)?, &reach).await?;
    preflight::require_seal(&nodes, &past.outline)?;
    let shares = past.opened.as_ref().map_or(&[][..], |opened| &opened.shares);
    let mut keys = KeyFile::new(
        &past.outline.seal,
        shares,
        &reach.of_point.keys(""),
        reach.of_point.key_prefix.clone(),
    );
    keys.root_token =
        keys.root_token.take().or(vault.keys.root_token.as_ref().map(|token| token.to_string()));

    let of_address = hex::encode(&Sha256::digest(nodes[0].server.address())[..6]);
    let first_keys = share.safety_directory().join(format!("vault-first-keys-{of_address}.json"));
    let begun = std::fs::read(&first_keys)
        .ok()
        .and_then(|bytes| serde_json::from_slice::<KeyFile>(&bytes).ok());
    let open = nodes.iter().find(|node| node.standing.initialized && !node.standing.sealed);
    let start = match (begun, open) {
        _ if nodes.iter().all(|node| !node.standing.initialized) => Start::Fresh,
        (Some(first), None) => Start::Begun(first),
        (Some(first), Some(node)) if knows_root(node, &first).await? => Start::Begun(first),
        (None, None) => Start::Sealed,
        (_, Some(_)) => Start::Serving(Box::new(preflight::look(&reach, &nodes, &past).await?)),
    };
    let line = Line::new("vault.snap", "snapshot", Action::Create, "");
    let mut state = State {
        vault,
        share,
        reach,
        nodes,
        past,
        keys,
        start,
        first_keys,
        line,
        secret: None,
        sent_to: None,
    };
    state.decide()?;
    Ok(state)
}

/// Those that were named have to; of those that the point or the cluster knows, any.
async fn answering(vault: &Vault, reach: &Reach) -> Result<Vec<Node>, RestoreError> {
    let (mut nodes, mut silent) = (Vec::new(), None);
    for endpoint in &reach.nodes.endpoints {
        // A Service stands for nodes that are not known one by one.
        if reach.is_service(endpoint) && !nodes.is_empty() {
            continue;
        }
        match reach.nodes.reach(endpoint).await {
            Ok(node) => nodes.push(node),
            Err(error) if vault.addresses.is_empty() => silent = Some(error),
            Err(error) => return Err(error.into()),
        }
    }
    match silent.filter(|_| nodes.is_empty()) {
        Some(error) => {
            Err(refusal(error.code(), error, "start its nodes, and name each with --vault-address"))
        }
        None => Ok(nodes),
    }
}

/// Whether a node knows the root token that came with these keys.
async fn knows_root(node: &Node, keys: &KeyFile) -> Result<bool, ServerError> {
    let token = Token::new(keys.root_token.clone().unwrap_or_default());
    match node.server.get("auth/token/lookup-self", Some(&token)).await?.ok() {
        Err(error) if error.is_forbidden() => Ok(false),
        known => known.map(|_| true),
    }
}

impl State<'_> {
    /// Makes the lines, and refuses what would leave a Vault that nobody can open.
    fn decide(&mut self) -> Result<(), RestoreError> {
        let (outline, policy) = (&self.past.outline, self.share.request.on_conflict);
        let serving =
            if let Start::Serving(serving) = &self.start { Some(&**serving) } else { None };
        let changes_keys = serving.map_or(outline.seal.is_shamir(), |serving| serving.changes_keys);
        if changes_keys && let Err(error) = outline.fitting(&self.reach.keys) {
            let words = format!("nothing at hand would unseal the point's state: {error}");
            return Err(refusal(
                error.code(),
                words,
                "give its unseal keys with --vault-keys, or take a proved point",
            ));
        }
        let place = self.reach.cluster.as_ref().and_then(|cluster| cluster.keys_place());
        self.secret = place.filter(|_| self.past.opened.is_some()).map(|place| {
            let (action, reason) = match &self.reach.of_unsealer {
                None => (Action::Create, "it has no unseal keys"),
                Some(keys) if outline.fitting(keys).is_ok() => {
                    (Action::Unchanged, "its unseal keys open the state")
                }
                Some(_) => (Line::by_policy(policy), "it has other unseal keys than the state"),
            };
            Line { is_companion: true, ..Line::new(&place, "keys", action, reason) }
        });
        let is_quiet = serving.is_some_and(|serving| serving.changes_keys && serving.is_same);
        if is_quiet && self.secret.is_none() && self.vault.keys_to.is_none() {
            let words = format!(
                "the point has other unseal keys than this Vault, those of generation {}. It would go on serving, and \
                 at its next restart open with those alone: nothing was changed",
                outline.short_generation()
            );
            let remedy = "say where they go: into a new file by --keys-to, or to an unsealer by --app-binding";
            return Err(refusal(Code::KeyMissing, words, remedy));
        }
        if let Some(path) = &self.vault.keys_to {
            let is_other =
                path.exists() && std::fs::read(path).ok().as_deref() != Some(&self.keys.bytes());
            if is_other || self.past.opened.is_none() {
                let what = if is_other {
                    "is there already"
                } else {
                    "would be empty: no unseal keys are at hand"
                };
                let words = format!("--keys-to: {} {what}", shown::path(path));
                return Err(refusal(Code::AlreadyExists, words, "name a new file, or none"));
            }
        }
        let (action, reason) = match (&self.start, serving) {
            (Start::Fresh, _) => (Action::Create, "no node is initialised"),
            (Start::Begun(_), _) => {
                (Action::Create, "an earlier restore initialised it, and did not end")
            }
            (_, None) => (
                Line::by_policy(policy),
                "it is sealed, and is unsealed first to keep what it holds",
            ),
            (_, Some(Serving { is_same: false, .. })) => {
                (Line::by_policy(policy), "it is another Vault, and loses all it has")
            }
            (_, Some(_)) => (Line::by_policy(policy), "all that it holds is replaced"),
        };
        let is_held_back = self.secret.as_ref().is_some_and(|secret| secret.action == Action::Skip);
        self.line = Line::new(
            "vault.snap",
            "snapshot",
            if is_held_back { Action::Skip } else { action },
            reason,
        );
        if self.line.action == Action::Skip {
            self.secret = None;
        }
        self.line.bytes = outline.snapshot().archive.meta.size;
        let verdict = serving.and_then(|serving| verdict::compare(&self.past, &serving.now));
        let differing = verdict
            .map(|of| format!("{} of the secrets and mounts", of.differing.len() + of.moved.len()));
        let keys = changes_keys
            .then(|| format!("unseal keys of generation {}", outline.short_generation()));
        let doubt = preflight::check_size(
            self.line.bytes,
            serving.and_then(|serving| serving.read_timeout),
        )?;
        self.line.changes = [differing, keys, doubt].into_iter().flatten().collect();
        Ok(())
    }

    fn lines(&self) -> impl Iterator<Item = &Line> {
        self.secret.iter().chain([&self.line])
    }

    /// What the unsealer has before the restore.
    fn keys_before(&self) -> Option<KeyFile> {
        let seal = match &self.start {
            Start::Serving(serving) => &serving.now.outline.seal,
            _ => &self.past.outline.seal,
        };
        let (keys, prefix) = (self.reach.of_unsealer.as_ref()?, self.keys.key_prefix.clone());
        Some(KeyFile::new(seal, &keys.shares, keys, prefix))
    }

    /// Opens a sealed Vault with whatever keys are at hand, and plans again.
    async fn unseal(&mut self) -> Result<(), RestoreError> {
        let mut seal = self.past.outline.seal.clone();
        seal.threshold = self.nodes.iter().map(|node| node.standing.threshold).max().unwrap_or(1);
        let given = KeyFile::new(&seal, &self.vault.keys.shares, &self.vault.keys, None);
        let mut before = self.keys_before().unwrap_or_default();
        before.unseal_threshold = seal.threshold;
        nodes::follow(&mut self.nodes, &[&self.keys, &given, &before], OPENING).await.map_err(|error| {
            let remedy = "give its own unseal keys with --vault-keys; or, if what it holds is lost, empty the storage of \
                          all its nodes and start them again";
            refusal(Code::KeyMissing, format!("what it holds cannot be kept: {error}"), remedy)
        })?;
        self.start =
            Start::Serving(Box::new(preflight::look(&self.reach, &self.nodes, &self.past).await?));
        self.decide()
    }

    /// Sends the snapshot by the first path that takes it, and waits until the leader has left its old state.
    async fn send(
        &self,
        token: &Token,
        paths: &[&'static str],
    ) -> Result<&'static str, RestoreError> {
        let active = Patience::briefly(async |_| self.reach.nodes.active().await).await?;
        let canary = Canary::write(&active.server, token).await?;
        let mut sent = Err(ServerError::Config("no path takes it".to_owned()));
        for path in paths {
            let request = active.server.request(Method::POST, path, Some(token));
            sent = request
                .upload(self.past.outline.snapshot())
                .await
                .and_then(|answer| answer.ok())
                .map(|_| *path);
            // Its seal does not open the sums.
            if !matches!(&sent, Err(ServerError::Refused { status, .. }) if status.as_u16() == 400)
            {
                break;
            }
        }
        let path = match sent {
            Ok(path) => path,
            Err(error) => return Err(self.not_taken(error, canary).await),
        };
        let began = Instant::now();
        while match &canary {
            Some(canary) => !canary.is_gone().await && began.elapsed() < SETTLING,
            None => began.elapsed() < RESTING,
        } {
            tokio::time::sleep(PAUSE).await;
        }
        Ok(path)
    }

    /// A Vault that has its old state gets its old keys back.
    async fn not_taken(&self, error: ServerError, canary: Option<Canary<'_>>) -> RestoreError {
        let is_refused = matches!(error, ServerError::Refused { .. });
        let is_as_before = is_refused
            || match &canary {
                Some(canary) => canary.stays(RESTING).await,
                None => false,
            };
        if let Some(canary) = canary {
            canary.remove().await;
        }
        let mut words = format!("Vault did not take the snapshot: {error}");
        let is_replaced =
            self.secret.as_ref().is_some_and(|secret| secret.action == Action::Overwrite);
        if let (Some(cluster), Some(before), true) =
            (&self.reach.cluster, self.keys_before(), is_replaced)
        {
            let is_back = is_as_before
                && matches!(self.start, Start::Serving(_))
                && cluster.put_keys(&before).await.is_ok();
            words += if is_back {
                "; the unsealer has its keys back"
            } else {
                "; the unsealer has the point's keys"
            };
        }
        let is_slow = !is_refused || words.contains("timeout");
        refusal(
            error.code(),
            words,
            if is_slow { RAISE } else { "see Vault's log, then give the same command again" },
        )
    }

    /// Makes a Vault of the nodes, unless an earlier run did, and gives it the snapshot, unless that one did too.
    async fn found(&mut self) -> Result<(), RestoreError> {
        let first = match &self.start {
            Start::Begun(first) => first.clone(),
            _ => {
                let file = Private::begin(&self.first_keys)?;
                let first = nodes::initialise(&self.nodes[0], &self.past.outline.seal).await?;
                file.finish(&first.bytes())?;
                first
            }
        };
        nodes::follow(&mut self.nodes, &[&first, &self.keys], SETTLING).await?;
        if knows_root(&self.nodes[0], &first).await? {
            let token = Token::new(first.root_token.clone().unwrap_or_default());
            self.sent_to = Some(self.send(&token, &[FORCE]).await?);
        }
        Ok(())
    }

    /// Its state now, by any token of the point's.
    async fn state_now(&self) -> Result<Seen, String> {
        let mut why = "no token is at hand that it knows now".to_owned();
        for token in self.reach.tokens_after() {
            match preflight::snapshot(&self.reach, token).await {
                Ok((outline, _)) => {
                    return Seen::of(outline, &self.reach).await.map_err(|flaw| flaw.to_string());
                }
                Err(miss) if miss.code() == Code::PermissionDenied => {}
                Err(miss) => why = miss.to_string(),
            }
        }
        Err(why)
    }

    fn judge(&self, now: &Seen, report: &mut Report) {
        let unequal = |note: &str| self.line.ended(Outcome::NotEqual, note);
        let id = &self.nodes[0].standing.cluster_id;
        if now.outline.generation != self.past.outline.generation {
            report.items.push(unequal("Vault has other unseal keys than the point"));
        } else if self.nodes.iter().any(|node| node.standing.cluster_id != *id) {
            report.items.push(unequal("its nodes are not all of one Vault"));
        } else if let Some(verdict) = verdict::compare(&self.past, now) {
            report.compared += verdict.compared;
            report.items.push(self.line.as_planned());
            for (path, how) in &verdict.differing {
                report.items.push(
                    Line::new(path, "secret", Action::Overwrite, "").ended(Outcome::NotEqual, how),
                );
            }
            if !verdict.moved.is_empty() {
                let moved = shown::plain(&verdict.moved.join(", "));
                report
                    .notes
                    .push(format!("not compared, for Vault has written there since: {moved}"));
                report.compared -= verdict.moved.len() as u64;
            }
        } else if verdict::is_same_sealed(&self.past, now) {
            report.compared += 1;
            report.items.push(self.line.as_planned());
            report.notes.push(
                "without keys only the root key and the versioned secrets were compared, sealed"
                    .to_owned(),
            );
        } else {
            report.items.push(unequal("its versioned secrets are others than the point's"));
        }
        let members = now.outline.snapshot().archive.meta.servers().len();
        if members > self.nodes.len() {
            report.notes.push(format!(
                "of its {members} nodes {} followed: see with `vault status` that the others are unsealed, or name each \
                 with --vault-address",
                if self.nodes.len() == 1 { "1 was".to_owned() } else { format!("{} were", self.nodes.len()) }
            ));
        }
    }
}

impl Part for State<'_> {
    fn target(&self) -> &'static str {
        KIND.name
    }

    fn to(&self) -> String {
        self.nodes.iter().map(|node| node.server.address()).collect::<Vec<_>>().join(", ")
    }

    fn planned(&self) -> Box<dyn Iterator<Item = Planned<'_>> + '_> {
        Box::new(self.lines().map(Line::planned))
    }

    fn differences(&self) -> Step<'_, Vec<Difference>> {
        Box::pin(async move {
            let mut all: Vec<Difference> = self.lines().filter_map(Line::difference).collect();
            if let (Start::Serving(serving), Some(last)) = (&self.start, all.last_mut())
                && let Some(verdict) = verdict::compare(&self.past, &serving.now)
            {
                let moved = verdict.moved.into_iter().map(|path| (path, "differs"));
                last.changes.extend(
                    verdict
                        .differing
                        .into_iter()
                        .chain(moved)
                        .map(|(path, how)| format!("{path}: {how}")),
                );
            }
            Ok(all)
        })
    }

    fn keep<'a>(&'a mut self, run: &'a Run<'_>) -> Step<'a, Option<Kept>> {
        Box::pin(async move {
            if self.lines().all(|line| line.action != Action::Overwrite) {
                return Ok(None);
            }
            if matches!(self.start, Start::Sealed) {
                self.unseal().await?;
            }
            let now =
                if let Start::Serving(serving) = &self.start { Some(&serving.now) } else { None };
            let about = now.map_or("unseal keys".to_owned(), |now| records::about(&now.outline));
            let mut taken = Taken::new(
                SafetyFile::SOURCE,
                &self.reach.origin(now.map(|now| &now.outline)),
                about,
            );
            let mut keys = self.keys_before();
            if let Some(Seen { outline, opened }) = now {
                taken.add_snapshot(outline.snapshot().clone());
                if let Some(opened) = opened {
                    records::all(&opened.catalog)
                        .for_each(|(path, record)| taken.add_record(path, record));
                    keys = keys.or(Some(KeyFile::new(
                        &outline.seal,
                        &opened.shares,
                        &self.reach.keys,
                        None,
                    )));
                }
            }
            keys.iter().for_each(|keys| taken.add_key(KEYS, keys.bytes()));
            let directory = self.share.safety_directory();
            archives::keep(self.share.point, &directory, KIND.name, taken, &run.progress).await
        })
    }

    fn apply<'a>(&'a mut self, _run: &'a Run<'_>) -> Step<'a, ()> {
        Box::pin(async move {
            if !self.line.action.writes() {
                return Ok(());
            }
            if let Some(path) = &self.vault.keys_to {
                Private::begin(path)?.finish(&self.keys.bytes())?;
            }
            if let (Some(cluster), Some(secret)) = (&self.reach.cluster, &self.secret)
                && secret.action.writes()
            {
                cluster.put_keys(&self.keys).await.map_err(|failure| of_cluster(&failure))?;
            }
            match &self.start {
                Start::Serving(serving) => {
                    self.sent_to = Some(self.send(&serving.token, &serving.paths).await?)
                }
                _ => self.found().await?,
            }
            nodes::follow(&mut self.nodes, &[&self.keys], SETTLING).await?;
            // They open nothing any more.
            let _ = std::fs::remove_file(&self.first_keys);
            Ok(())
        })
    }

    fn compare<'a>(&'a mut self, _run: &'a Run<'_>) -> Step<'a, Report> {
        Box::pin(async move {
            let mut report = Report::default();
            if !self.line.action.writes() {
                report.items.push(self.line.as_planned());
                return Ok(report);
            }
            if let (Some(cluster), Some(secret)) = (&self.reach.cluster, &self.secret) {
                report.compared += 1;
                report.items.push(match cluster.keys_now().await {
                    Ok(Some(keys)) if self.past.outline.fitting(&keys).is_ok() => {
                        secret.as_planned()
                    }
                    Ok(_) => {
                        secret.ended(Outcome::NotEqual, "its unseal keys do not open the state")
                    }
                    Err(failure) => secret.ended(Outcome::NotCompared, failure),
                });
            }
            match self.state_now().await {
                Ok(now) => self.judge(&now, &mut report),
                Err(why) => report.items.push(self.line.ended(Outcome::NotCompared, why)),
            }
            let outline = &self.past.outline;
            let keys = match &self.vault.keys_to {
                Some(path) => format!("they are in {}", shown::path(path)),
                None if self.secret.is_some() => "the unsealer has them".to_owned(),
                None => format!("`restore --to DIR --include {KEYS}` gives those of the point"),
            };
            let serve = count(self.nodes.len() as u64, "node");
            report.notes.push(match outline.seal.is_shamir() {
                true => format!(
                    "{serve} serving; it opens with {} of generation {}: {keys}",
                    outline.seal,
                    outline.short_generation()
                ),
                false => format!("{serve} serving"),
            });
            report.bytes_written = self.sent_to.map_or(0, |_| self.line.bytes);
            report
                .details
                .insert("forced".to_owned(), self.sent_to.is_none_or(|path| path == FORCE).into());
            report.details.insert("generation".to_owned(), outline.generation.clone().into());
            report.details.insert("nodes".to_owned(), self.nodes.len().into());
            Ok(report)
        })
    }
}
