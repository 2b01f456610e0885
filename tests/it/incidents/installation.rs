//! A fleet that is installed with the commands of the guide for plain machines, and the steps that
//! incidents share. All settings are the guide's.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value;
use tests::cli::CliOutput;
use tests::cli::machines::SimulatedMachines;
use tests::host::ports::Port;
use tests::host::test_directory::TestDirectory;
use tests::servers::peers;
use tests::wait::{until, until_true, until_with_timeout};
use tests::{KubeServer, skip};

pub(crate) use crate::advice::driver::recommended;

/// The user's machine.
const WORKSTATION: &str = "home";
const COORDINATORS: [&str; 3] = ["10.0.0.1", "10.0.0.2", "10.0.0.3"];
const AGENT: &str = "10.0.1.1";
/// The guide's source, which directory incidents replace.
const SOURCE: &str = "kind = \"kubernetes\"\nkubeconfig = \"/etc/kubernetes/admin.conf\"";
/// Creates the keys of the guide's share holders, as default identities.
const HOLDERS: &str = "mkdir -p .config/age
for holder in alice bob carol dave erin; do
    age-keygen | tee -a .config/age/keys.txt | age-keygen -y > $holder.pub
done";
/// Longer than the default policy keeps every backup.
const OUTAGE_HOURS: u64 = 4 * 24;
/// The number of newest backups that the default policy keeps.
const KEPT_LAST: usize = 10;

/// Three coordinators, the agent of the cluster `harbour`, and a workstation with a personal key.
pub(crate) struct Installation {
    pub(crate) page: SimulatedMachines,
    pub(crate) ports: [Port; 7],
    /// Whether a green `status` fails the test.
    is_at_risk: bool,
    _server: Option<KubeServer>,
    /// Declared last, so that the servers are stopped before it is removed.
    directory: TestDirectory,
}

impl Installation {
    /// Prepares empty machines. Returns `None` if the test is skipped.
    pub(crate) fn prepare(test: &str) -> Option<Self> {
        skip::faketime().map_err(|reason| skip::skip(test, &reason)).ok()?;
        skip::programs(&["age-keygen"]).map_err(|reason| skip::skip(test, &reason)).ok()?;
        let directory = TestDirectory::new("sri-");
        let mut page =
            SimulatedMachines::for_page("start-machines.md", &directory.path().join("machines"));
        let ports: [Port; 7] = std::array::from_fn(|_| Port::reserve());
        let grpc = COORDINATORS.map(|host| format!("{host}:7401"));
        let metrics = COORDINATORS.into_iter().chain([AGENT]).map(|host| format!("{host}:9464"));
        for (written, port) in grpc.into_iter().chain(metrics).zip(&ports) {
            page.substitute(&written, &port.address());
        }
        std::fs::create_dir_all(page.root_of(COORDINATORS[0]).join("root")).expect("made");
        Some(Self { page, ports, is_at_risk: false, _server: None, directory })
    }

    /// Prepares machines, and a Kubernetes cluster with controllers that `kubectl` is set up for.
    pub(crate) async fn prepare_with_kubernetes(test: &str) -> Option<Self> {
        let kubectl = peers::program("kubectl").map_err(|reason| skip::skip(test, &reason)).ok()?;
        let mut this = Self::prepare(test)?;
        let mut server = KubeServer::start(test, &this.directory.path().join("server")).await?;
        server.start_controllers();
        let (kubeconfig, kube) = (server.kubeconfig("admin"), this.home().join(".kube"));
        this.page.substitute("/etc/kubernetes/admin.conf", &kubeconfig.display().to_string());
        this.page.install(&kubectl);
        std::fs::create_dir_all(&kube).expect("made");
        std::fs::copy(&kubeconfig, kube.join("config")).expect("copied");
        Some(Self { _server: Some(server), ..this })
    }

    /// Returns the user's home directory, in which commands run.
    pub(crate) fn home(&self) -> PathBuf {
        self.page.root_of(WORKSTATION)
    }

    /// Makes the agent back up a directory instead of a Kubernetes cluster.
    pub(crate) fn use_directory(&mut self, path: &Path) {
        std::fs::create_dir_all(path).expect("made");
        self.page.substitute(SOURCE, &format!("kind = \"directory\"\npath = {path:?}"));
    }

    /// Follows the guide up to its restore, and waits until `status` is green.
    pub(crate) async fn install(&mut self) {
        self.run(HOLDERS).await;
        let page = &mut self.page;
        page.run_on_workstation().await;
        page.on(COORDINATORS[0]).await;
        let tokens = page.run_on_workstation().await;
        let (two, three) = tokens.split_once("three").expect("two tokens");
        // The guide says to repeat this step on the third host, with its own token and address.
        let mut join = page.take();
        for (host, printed) in [(COORDINATORS[1], two), (COORDINATORS[2], three)] {
            page.substitute("TOKEN", token(printed));
            join.text = join.text.replace(COORDINATORS[1], host);
            page.run_block_on(&join, host).await;
        }
        let status = page.run_on_workstation().await;
        assert!(status.contains("two") && status.contains("three"), "{status}");
        until_true("both coordinators are promoted", async || {
            let list = self.json("strongroom node list").await;
            (0..3).all(|index| list["nodes"][index]["voter"] == true)
        })
        .await;
        let enrolled = self.page.run_on_workstation().await;
        self.page.substitute("TOKEN", token(&enrolled));
        self.page.on(AGENT).await;
        self.expect_green().await;
        let granted = self.page.run_on_workstation().await;
        assert!(granted.contains("1 cluster: harbour"), "{granted}");
    }

    /// Runs commands on the workstation.
    pub(crate) async fn try_run(&self, commands: &str) -> CliOutput {
        let done = self.page.shell(WORKSTATION, commands).await;
        if self.is_at_risk {
            self.status().await;
        }
        done
    }

    /// Runs commands on the workstation, and returns their output. Panics if one fails.
    pub(crate) async fn run(&self, commands: &str) -> String {
        let done = self.try_run(commands).await;
        assert_eq!(done.exit, 0, "{commands}\n{}{}", done.stdout, done.stderr);
        done.stdout
    }

    /// Runs a `strongroom` command, and returns its JSON output. Panics if it fails.
    pub(crate) async fn json(&self, command: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{command} --output json")).await).expect("JSON")
    }

    /// Returns the fleet's status, unless it has no quorum. Panics if it is green while data is at risk.
    async fn status(&self) -> Option<Value> {
        let done = self.page.shell(WORKSTATION, "strongroom status --output json").await;
        let status = (done.exit == 0).then(|| done.json())?;
        assert!(!(self.is_at_risk && is_green(&status)), "green while data is at risk: {status}");
        Some(status)
    }

    /// Fails the test if `status` is green at any step from now on, until the risk ends.
    pub(crate) async fn expect_risk(&mut self) {
        self.is_at_risk = true;
        self.status().await;
    }

    /// Allows `status` to be green again.
    pub(crate) const fn end_risk(&mut self) {
        self.is_at_risk = false;
    }

    /// Waits until `status` is green.
    pub(crate) async fn expect_green(&self) {
        self.status_when("status is green", is_green).await;
    }

    /// Waits until the status meets a condition, and returns it.
    pub(crate) async fn status_when(&self, what: &str, is_met: impl Fn(&Value) -> bool) -> Value {
        let mut last = String::new();
        until(what, async || {
            let status = self.status().await?;
            // A failed test shows how the status changed.
            let shown = format!("{} {}", status["clusters"][0]["verdict"], status["findings"]);
            if shown != last {
                eprintln!("waiting until {what}: {shown}");
                last = shown;
            }
            is_met(&status).then_some(status)
        })
        .await
    }

    /// Waits for a finding, and returns its remedy.
    pub(crate) async fn remedy(&self, kind: &str) -> String {
        let remedy = |status: &Value| {
            let finding = findings(status).find(|finding| finding["kind"] == kind)?;
            finding["remedy"].as_str().map(str::to_owned)
        };
        remedy(&self.status_when(kind, |status| remedy(status).is_some()).await).expect("found")
    }

    /// Clears every finding for which that is recommended, as a user does after a recovery.
    pub(crate) async fn clear_findings(&self) {
        for finding in findings(&self.status().await.expect("a quorum")) {
            let remedy = finding["remedy"].as_str().expect("a remedy");
            if remedy.contains("strongroom finding clear") {
                // The finding may have ended automatically by now.
                let done = self.try_run(&recommended(remedy, "finding clear")).await;
                assert!([0, 5].contains(&done.exit), "{}", done.stderr);
            }
        }
    }

    /// Takes a backup, as the nightly schedule would, and returns its number.
    pub(crate) async fn back_up(&self) -> u64 {
        let now = "strongroom backup now --config /var/lib/strongroom/agent/agent.toml -o json";
        let done = self.page.shell(AGENT, now).await;
        assert!(!done.stdout.is_empty(), "{}", done.stderr);
        self.status().await;
        done.json()["sequence"].as_u64().expect("a backup")
    }

    /// Stops the agent and all coordinators.
    pub(crate) async fn stop_fleet(&self) {
        self.systemctl(AGENT, "stop strongroom-agent").await;
        for host in COORDINATORS {
            self.systemctl(host, "stop strongroom-coordinator").await;
        }
    }

    /// Advances all clocks by four days, and starts the coordinators.
    pub(crate) async fn start_coordinators_days_later(&mut self) {
        let mut environment = skip::clock_ahead(OUTAGE_HOURS);
        environment.push(("NO_FAKE_STAT", "1".to_owned()));
        self.page.set_environment(environment);
        for host in COORDINATORS {
            self.systemctl(host, "start strongroom-coordinator").await;
        }
        self.status_when("there is a quorum", |_| true).await;
    }

    /// Starts the agent after an outage, and waits until it accepts requests.
    pub(crate) async fn start_agent(&self) {
        self.systemctl(AGENT, "start strongroom-agent").await;
        until_true("the agent listens", async || {
            let socket = self.page.root_of(AGENT).join("var/lib/strongroom/agent/state/agent.sock");
            std::os::unix::net::UnixStream::connect(socket).is_ok()
        })
        .await;
    }

    async fn systemctl(&self, host: &str, arguments: &str) {
        let _ = self.page.shell(host, &format!("systemctl {arguments}")).await.success();
    }

    /// Runs the command that the finding after an outage recommends.
    pub(crate) async fn confirm_time(&self) {
        let command = recommended(&self.remedy("clock-jumped").await, "fleet confirm-time");
        self.run(&format!("{command} --yes")).await;
    }

    /// Takes backups until the older ones are no longer among the newest, and waits until retention
    /// has pruned some.
    pub(crate) async fn wait_for_pruning(&self) {
        for _ in 0..KEPT_LAST {
            self.back_up().await;
        }
        // The leader reads back a cluster's backups at most once a minute.
        until_with_timeout(Duration::from_secs(300), "backups are pruned", async || {
            let list = self.json("strongroom backup list harbour --limit 0").await;
            let list = list.as_array().expect("a list");
            (list[0]["sequence"].as_u64() > Some(list.len() as u64)).then_some(())
        })
        .await;
    }

    /// Lets a loss go unnoticed for longer than the default policy keeps every backup.
    pub(crate) async fn let_days_pass(&mut self) {
        self.stop_fleet().await;
        self.start_coordinators_days_later().await;
        self.confirm_time().await;
        self.start_agent().await;
        self.wait_for_pruning().await;
    }
}

fn findings(status: &Value) -> impl Iterator<Item = &Value> {
    status["findings"].as_array().expect("a list").iter()
}

/// Returns whether the status calls the cluster protected, and warns of nothing.
fn is_green(status: &Value) -> bool {
    status["clusters"][0]["verdict"]["protected"] == true
        && findings(status).all(|finding| finding["severity"] == "info")
}

/// Extracts the token from a command's output.
fn token(printed: &str) -> &str {
    let mut words = printed.split_whitespace();
    let word = words.find(|word| word.starts_with("strongroom-") && word.len() > 60);
    word.unwrap_or_else(|| panic!("no token: {printed}"))
}
