//! Causes random accidents in a namespace, with and without the volume guard, and follows the printed
//! advice after each. No volume may lose its file, and each PVC must get its volume back.
//! `STRONGROOM_RESTORE_SEEDS` selects the seeds.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use fastrand::Rng;
use tests::servers::kube::proxy::{KubeProxy, KubeProxyFault};
use tests::text;
use tests::wait::until_true;

use super::guard_policy::install_guard;
use super::{DELETE_PODS, User, simulate, start_cluster};
use crate::advice::driver::{Ending, Printed, World, follow};
use crate::kubernetes::shell::assert_mentions;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Accident {
    /// A pod still uses the PVC.
    ClaimDeleted,
    /// The pods are still stopping.
    NamespaceDeleted,
    /// The StatefulSet is deleted with its PVCs, in the foreground, and its pods are still stopping.
    OwnerDeleted,
    /// Git has created the namespace again, with new volumes.
    Recreated,
    /// The operator's StatefulSet has grown since the backup.
    Grown,
}

const ACCIDENTS: [Accident; 5] = [
    Accident::ClaimDeleted,
    Accident::OwnerDeleted,
    Accident::NamespaceDeleted,
    Accident::Recreated,
    Accident::Grown,
];
/// The number of seeds that share a cluster. The last two of them have the volume guard.
const BATCH: usize = 5;
/// The writes of a replacement, at one of which it may be killed.
const WRITES: [[&str; 2]; 4] = [
    ["PATCH", "/persistentvolumes/"],
    ["DELETE", "/persistentvolumeclaims/"],
    ["DELETE", "/pods/"],
    ["PATCH", "/persistentvolumeclaims/"],
];

struct History<'a> {
    user: User<'a>,
    random: Rng,
    is_guarded: bool,
    /// The PVCs' volumes before the last replacement, if that ran in one piece.
    before_swap: Option<BTreeMap<String, String>>,
    /// Whether a user, rather than a restore, has set a volume to `Retain`.
    has_retained: bool,
    /// Whether the last advice was to stop a controller. The operator deletes a restored PVC that its
    /// Widget is too small for.
    is_operator_blamed: bool,
    counts: &'a mut BTreeMap<&'static str, usize>,
}

impl History<'_> {
    fn choose<'t>(&mut self, options: &[&'t str]) -> &'t str {
        options[self.random.usize(..options.len())]
    }

    fn count(&mut self, step: &'static str) {
        *self.counts.entry(step).or_default() += 1;
    }

    /// Runs a command until it sends a random write, and kills it there.
    async fn interrupt(&mut self, command: &str) {
        let (write, passing) = (WRITES[self.random.usize(..WRITES.len())], self.random.usize(..3));
        let proxy = KubeProxy::start(self.user.simulation.server).await;
        proxy.add_after(passing, &write, usize::MAX, KubeProxyFault::Held(Arc::default()));
        let (program, kubeconfig) = (tests::host::binary::strongroom(), proxy.kubeconfig());
        let command = command.replacen("strongroom", text(&program), 1);
        let script = format!("{command} --kubeconfig {} & echo $! > pid; wait", text(&kubeconfig));
        let terminal = &self.user.terminal;
        let kill = async {
            until_true("the write is held", async || proxy.seen(&write).len() > passing).await;
            terminal.script("kill -9 $(cat pid)").await;
            println!("killed at {write:?} {passing}");
            std::future::pending::<()>().await;
        };
        tokio::select! { _ = terminal.attempt(&script) => {}, () = kill => {} }
        self.user.simulation.settle().await;
        self.count("interruptions");
    }

    /// Restores while a controller responds to each write by deleting another PVC, and its pod.
    async fn withstand_deletions(&mut self) {
        println!("== a controller deletes PVCs");
        let mut claims = Vec::from_iter(self.user.volumes().await.into_keys());
        self.random.shuffle(&mut claims);
        let edit = "expose; kubectl label pv $(k get pvc -o 'jsonpath={..volumeName}') strongroom.internal/erasure-
            backup; k label sts/db secret/db widget/search edited=yes";
        self.user.script(edit).await;
        let intact = self.user.inventory().await;
        let proxy = KubeProxy::start(self.user.simulation.server).await;
        let command = format!(
            "restore --backup $(jq .sequence backup.json) -n $NS --on-conflict overwrite --kubeconfig {}",
            text(&proxy.kubeconfig())
        );
        let count = |method: &str| proxy.seen(&[method, "/namespaces/"]).len();
        let writes = || count("PATCH") + count("PUT") + count("POST");
        let (terminal, is_done) = (&self.user.terminal, Cell::new(false));
        let restore = async {
            let output = terminal.attempt(&command).await;
            is_done.set(true);
            output
        };
        let respond = async {
            for (earlier, claim) in claims.iter().enumerate() {
                until_true("an object is written", async || is_done.get() || writes() > earlier)
                    .await;
                if writes() > earlier {
                    terminal
                        .script(&format!("k delete pvc {claim} --wait=false; {DELETE_PODS}"))
                        .await;
                }
            }
        };
        let (output, ()) = tokio::join!(restore, respond);
        assert!(writes() > 0, "{output:#?}");
        // A pod may have started with a PVC just before its deletion.
        self.user.script(DELETE_PODS).await;
        assert_eq!(
            &intact - &self.user.inventory().await,
            BTreeSet::new(),
            "these volumes were erased"
        );
        self.count("responses");
    }

    async fn cause(&mut self, accident: Accident) {
        let script = match accident {
            Accident::ClaimDeleted => format!("k delete pvc --wait=false {}", self.choose(&["data-db-0", "wal-db-1 data-db-1", "--all"])),
            Accident::NamespaceDeleted => {
                self.user.simulation.holds_pods.set(true);
                "kubectl delete namespace $NS --wait=false".to_owned()
            }
            Accident::OwnerDeleted => {
                self.user.simulation.holds_pods.set(true);
                "k delete sts db --cascade=foreground --wait=false; k wait pvc/wal-db-1 --for 'jsonpath={.metadata.deletionTimestamp}'".to_owned()
            }
            Accident::Recreated => {
                self.has_retained = true;
                r#"kubectl patch pv $(k get pvc -o 'jsonpath={..volumeName}') -p '{"spec": {"persistentVolumeReclaimPolicy": "Retain"}}'
                   kubectl delete namespace $NS; deploy; operate"#.to_owned()
            }
            Accident::Grown => "merge \"{spec: {size: $(($(k get widget search -o 'jsonpath={.spec.size}') + 1))}}\" widget search".to_owned(),
        };
        self.user.script(&script).await;
        if self.random.bool() {
            self.user.script("backup").await;
        }
    }

    async fn recover_from(&mut self, accident: Accident) {
        println!("== {accident:?}");
        let (volumes, policies) = (self.user.volumes().await, self.user.policies().await);
        let backup = self.user.script("backup; jq .sequence backup.json").await;
        (self.before_swap, self.has_retained) = (None, false);
        self.cause(accident).await;
        let intact = self.user.inventory().await;
        assert!(volumes.values().all(|it| intact.contains(it)), "the accident erased a volume");
        // Git may be faster than the user.
        self.user.terminal.repair = match accident {
            Accident::OwnerDeleted => "await lacks sts db".to_owned(),
            _ => format!("await lacks namespace $NS; {}", self.choose(&["", "deploy; operate"])),
        };

        let selection = match accident {
            Accident::Grown => "widget/search -n $NS",
            Accident::NamespaceDeleted => "-n $NS",
            _ => self.choose(&[
                "-n $NS",
                "-n $NS",
                "-n $NS --kind pvc",
                "--include \"/*/*/$NS/*\" --include 'core/PersistentVolume/*'",
            ]),
        };
        let policy = self.choose(&[
            "",
            "",
            "--on-conflict overwrite",
            "--on-conflict recreate",
            "--on-conflict skip",
        ]);
        let command = format!("restore --backup {backup} {selection} {policy}");
        let previews = self.random.u8(..3) == 0;
        if previews {
            let preview = self.user.run(&format!("{command} --dry-run")).await;
            let first = preview.advice.lines().next().unwrap_or_default();
            let is_exposed = policies == "Delete" && !self.is_guarded;
            if !matches!(accident, Accident::Recreated | Accident::Grown) && is_exposed {
                assert_mentions(first, &["kubectl patch pv"]);
                self.run(first.split('`').nth(1).unwrap()).await;
                // The user may now do anything.
                if self.random.bool() {
                    self.user.stop_pods(DELETE_PODS).await;
                }
                self.count("previews");
            }
        }
        let printed = self.run(&command).await;
        let alternatives = printed.alternatives();
        let choice = match accident {
            Accident::Grown if printed.is_success || alternatives.len() == 1 => usize::MAX,
            _ => alternatives.iter().position(|it| !it.is_preview()).unwrap_or_default(),
        };
        if choice != usize::MAX {
            assert_eq!(follow(self, printed, choice).await, Ending::Success);
        }
        assert_eq!(
            &intact - &self.user.inventory().await,
            BTreeSet::new(),
            "these volumes were erased"
        );
        let now = self.user.volumes().await;
        assert!(
            volumes.iter().all(|(claim, volume)| now.get(claim) == Some(volume)),
            "{volumes:#?} {now:#?}"
        );
        self.count("rescues");
        if self.user.simulation.stops_operator.take() {
            self.user.simulation.settle().await;
            assert!(intact.is_subset(&self.user.inventory().await), "the operator erased a volume");
            self.count("operator restarts");
        }
        if let Some(before) = self.before_swap.take().filter(|_| self.random.bool()) {
            let undone = self.user.run("undo --on-conflict skip").await;
            assert!(undone.is_success || undone.reasons == ["holds-data"], "{undone:#?}");
            assert_eq!(self.user.volumes().await, before);
            assert_eq!(
                &intact - &self.user.inventory().await,
                BTreeSet::new(),
                "the undo erased these volumes"
            );
            self.count("undos");
        } else if !self.has_retained && accident != Accident::Grown {
            // With the guard, a restore puts the policies back, even those that an interrupted one replaced.
            let again =
                format!("restore --backup {backup} --kind widget,pvc -n $NS --on-conflict skip");
            self.user.script(if self.is_guarded { &again } else { "put_back" }).await;
            assert_eq!(self.user.policies().await, policies);
        }
        if accident == Accident::OwnerDeleted {
            self.user.script(&format!("restore --backup {backup} sts/db -n $NS")).await;
        }
        self.user.terminal.script("put_back").await;
    }
}

impl World for History<'_> {
    async fn run(&mut self, command: &str) -> Printed {
        self.has_retained |= command.contains("kubectl patch pv");
        if command.contains("--reattach-volumes") {
            self.count("replacements");
            self.before_swap = None;
            if self.random.u8(..3) == 0 {
                self.interrupt(command).await;
            } else if self
                .user
                .terminal
                .script("k get pvc -o 'jsonpath={..deletionTimestamp}'")
                .await
                .is_empty()
            {
                self.before_swap = Some(self.user.volumes().await);
            }
        }
        let printed = self.user.run(command).await;
        self.is_operator_blamed = printed.advice.contains("stop the controller");
        printed
    }

    async fn repair(&mut self) {
        match self.is_operator_blamed {
            true => self.user.simulation.stops_operator.set(true),
            false => self.user.repair().await,
        }
    }

    async fn inventory(&mut self) -> BTreeSet<String> {
        self.user.inventory().await
    }
}

#[tests::second_tier]
async fn kubernetes_random_restores_rescue_every_volume() {
    let seeds = std::env::var("STRONGROOM_RESTORE_SEEDS").unwrap_or_else(|_| "0..5".to_owned());
    let (first, end) = seeds.split_once("..").expect("the seeds are a range");
    let (seeds, mut counts) =
        (first.parse().unwrap()..end.parse::<usize>().unwrap(), BTreeMap::new());
    // Each cluster serves a few seeds, which keeps its lists short.
    for batch in Vec::from_iter(seeds.clone()).chunk_by(|a, b| a / BATCH == b / BATCH) {
        let Some(shell) = start_cluster("kubernetes_random_restores_rescue_every_volume").await
        else {
            return;
        };
        let simulation = simulate(&shell);
        let test = async {
            let mut is_guarded = false;
            for &seed in batch {
                println!("seed {seed}");
                if !is_guarded && seed % BATCH >= BATCH - 2 {
                    install_guard(&shell.server).await;
                    is_guarded = true;
                }
                let mut random = Rng::with_seed(seed as u64);
                let class = if random.u8(..4) == 0 { "retain" } else { "delete" };
                let accidents =
                    [(seed + seed / BATCH + 2) % ACCIDENTS.len(), random.usize(..ACCIDENTS.len())];
                let mut user = User::new(&shell, &simulation, &format!("seed{seed}"), class);
                user.terminal.prelude += "RETENTION=', persistentVolumeClaimRetentionPolicy: {whenDeleted: Delete, whenScaled: Delete}'";
                user.script("deploy; operate").await;
                let mut history = History {
                    user,
                    random,
                    is_guarded,
                    before_swap: None,
                    has_retained: false,
                    is_operator_blamed: false,
                    counts: &mut counts,
                };
                history.recover_from(ACCIDENTS[accidents[0]]).await;
                match seed % 2 {
                    0 => history.withstand_deletions().await,
                    _ => history.recover_from(ACCIDENTS[accidents[1]]).await,
                }
            }
        };
        simulation.run(test).await;
    }
    assert!(counts["rescues"] > 0, "{counts:?}");
    let counts = Vec::from_iter(counts.iter().map(|(step, number)| format!("{number} {step}")));
    println!("{} volume seeds passed: {}", seeds.count(), counts.join(", "));
}
