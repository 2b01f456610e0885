//! Runs one test's shell commands against the shared cluster, and cleans up after it.

use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use serde_json::Value;
use tempfile::TempDir;
use tests::cli::CliOutput;
use tests::host::binary::workspace;
use tests::skip::{print_uncaptured, skip};

use crate::cluster::{Cluster, ClusterLease};

/// The limit for one command or one awaited condition. `fleet recover` can wait for seven minutes.
const TIMEOUT: Duration = Duration::from_secs(510);

/// Prints the state of the namespace `$n`.
const DIAGNOSTICS: &str = r#"
kubectl -n "$n" get pods,pvc,services -o wide
kubectl -n "$n" get events --sort-by .lastTimestamp | tail -n 25
for pod in $(kubectl -n "$n" get pods -o name); do
    echo "--- $pod"
    kubectl -n "$n" logs "$pod" --previous --tail 10 2>/dev/null || true
    kubectl -n "$n" logs "$pod" --tail 40 || true
done"#;

/// One test's use of the cluster. It has an empty home directory with a link to `deploy`.
///
/// On drop, it prints pod logs and events if the test failed, and deletes what the test created.
pub(crate) struct Scenario {
    home: TempDir,
    started: Instant,
    namespaces: Mutex<Vec<String>>,
    cleanup_commands: Mutex<Vec<String>>,
    lease: ClusterLease,
}

impl Scenario {
    /// Waits for the cluster. Reports a skip and returns `None` if there can be none.
    pub(crate) fn start() -> Option<Self> {
        Self::with_ip_family("ipv4")
    }

    pub(crate) fn with_ip_family(ip_family: &'static str) -> Option<Self> {
        let lease = or_skip(ClusterLease::acquire(ip_family))?;
        let home = tempfile::tempdir().expect("a temporary directory");
        std::os::unix::fs::symlink(workspace().join("deploy"), home.path().join("deploy"))
            .expect("a link");
        let (namespaces, cleanup_commands) = Default::default();
        let scenario = Self { home, started: Instant::now(), namespaces, cleanup_commands, lease };
        scenario.create_namespace("strongroom");
        scenario.create_namespace("strongroom-agent");
        Some(scenario)
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        self.lease.get()
    }

    /// Creates a namespace that enforces the `restricted` Pod Security Standard. Fails if it
    /// exists, so that the cleanup never deletes a namespace that the test did not create.
    pub(crate) fn create_namespace(&self, name: &str) {
        self.run(&format!("kubectl create namespace {name}"));
        self.namespaces.lock().unwrap().push(name.to_owned());
        self.run(&format!(
            "kubectl label namespace {name} pod-security.kubernetes.io/enforce=restricted"
        ));
    }

    /// Runs `script` when the test ends.
    pub(crate) fn defer(&self, script: &str) {
        self.cleanup_commands.lock().unwrap().push(script.to_owned());
    }

    /// Returns the path of a file in the home directory.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Writes a file in the home directory.
    pub(crate) fn write(&self, name: &str, content: impl ToString) {
        std::fs::write(self.path(name), content.to_string()).expect("a file");
    }

    fn bash(&self, script: &str, timeout: Duration) -> Command {
        let mut command = self.cluster().command("timeout", self.home.path());
        command.arg(timeout.as_secs().to_string()).args(["bash", "-euo", "pipefail", "-c", script]);
        command
    }

    /// Runs a Bash script, which may fail.
    pub(crate) fn attempt(&self, script: &str) -> CliOutput {
        let output = self.bash(script, TIMEOUT).output().expect("bash starts");
        CliOutput {
            exit: output.status.code().unwrap_or(-1),
            stdout: String::from_utf8_lossy(&output.stdout).trim().to_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }

    /// Runs a Bash script that must succeed, and returns its standard output.
    #[track_caller]
    pub(crate) fn run(&self, script: &str) -> String {
        println!("[{:.0?}] {script}", self.started.elapsed());
        self.attempt(script).success().stdout
    }

    /// Runs a command with `-o json`, and parses its output.
    #[track_caller]
    pub(crate) fn json(&self, command: &str) -> Value {
        self.attempt(&format!("{command} -o json")).success().json()
    }

    /// Starts a Bash script that runs until it exits or the result is dropped.
    pub(crate) fn spawn(&self, script: &str) -> BackgroundScript {
        BackgroundScript(self.bash(script, TIMEOUT * 10).spawn().expect("bash starts"))
    }

    /// Polls until `condition` returns `Some`.
    #[track_caller]
    pub(crate) fn until<T>(&self, what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
        println!("[{:.0?}] waiting for {what}", self.started.elapsed());
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(result) = condition() {
                return result;
            }
            assert!(Instant::now() < deadline, "timed out waiting for {what}");
            std::thread::sleep(Duration::from_secs(1));
        }
    }

    /// Repeats a script until it succeeds and prints `text`, and returns its output.
    #[track_caller]
    pub(crate) fn until_output(&self, script: &str, text: &str) -> String {
        self.until(&format!("{text:?} from `{script}`"), || {
            let output = self.attempt(script);
            (output.exit == 0 && output.stdout.contains(text)).then_some(output.stdout)
        })
    }

    /// Repeats a command with `-o json` until it succeeds and its output satisfies `condition`.
    #[track_caller]
    pub(crate) fn until_json(&self, command: &str, condition: impl Fn(&Value) -> bool) -> Value {
        self.until(&format!("the expected output from `{command}`"), || {
            let output = self.attempt(&format!("{command} -o json"));
            (output.exit == 0).then(|| output.json()).filter(&condition)
        })
    }

    /// Prints a measurement, even if the test passes.
    pub(crate) fn report(&self, measurement: &str) {
        print_uncaptured(&format!("{}: {measurement}", test_name()));
    }

    /// Returns the first node's IP address.
    pub(crate) fn node_address(&self) -> String {
        let path = r#"{.items[0].status.addresses[?(@.type=="InternalIP")].address}"#;
        let addresses = self.run(&format!("kubectl get nodes -o 'jsonpath={path}'"));
        addresses.split(' ').next().expect("an address").to_owned()
    }

    /// Checks that commands run in the node's network, as they do with `pods-cluster`.
    pub(crate) fn require_node_network(&self) -> Result<(), String> {
        let found = self.attempt(&format!("ip address show to {}", self.node_address())).stdout;
        if found.is_empty() { Err("needs to run in the node's network".to_owned()) } else { Ok(()) }
    }
}

/// Erases the bin and the held volumes, which the next test would otherwise find.
const REMOVE_VOLUME_GUARD: &str = "
kubectl get validatingadmissionpolicy strongroom-volume-guard &> /dev/null || exit 0
strongroom volumes list -o json | jq -r '.volumes[].name' | xargs -r strongroom volumes erase --yes || true
kubectl delete validatingadmissionpolicybindings,validatingadmissionpolicies -l app.kubernetes.io/name=strongroom-agent";

impl Drop for Scenario {
    fn drop(&mut self) {
        let namespaces = self.namespaces.lock().unwrap().clone();
        let print = |script: &str| {
            let output = self.attempt(script);
            println!("{}\n{}", output.stdout, output.stderr);
        };
        if std::thread::panicking() {
            for name in &namespaces {
                print(&format!("n={name}; echo \"=== namespace $n\"{DIAGNOSTICS}"));
            }
            print("timeout 20 strongroom status");
        }
        for script in self.cleanup_commands.lock().unwrap().iter() {
            print(script);
        }
        if !namespaces.is_empty() {
            // Helm also removes the cluster-scoped objects, except for the volume guard's policies.
            let namespaces = namespaces.join(" ");
            print(&format!(
                "for n in {namespaces}; do helm list -q -n $n | xargs -r helm uninstall -n $n || true; done
                 kubectl delete namespace --ignore-not-found {namespaces}"
            ));
            print(REMOVE_VOLUME_GUARD);
        }
    }
}

/// A script that is terminated on drop.
pub(crate) struct BackgroundScript(Child);

impl Drop for BackgroundScript {
    fn drop(&mut self) {
        // The child is `timeout`, which forwards the signal to all processes of the script.
        let pid = rustix::process::Pid::from_child(&self.0);
        let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        let _ = self.0.wait();
    }
}

/// Reports the current test as skipped if a prerequisite is missing.
pub(crate) fn or_skip<T>(prerequisite: Result<T, String>) -> Option<T> {
    prerequisite.map_err(|reason| skip(&test_name(), &reason)).ok()
}

fn test_name() -> String {
    std::thread::current().name().unwrap_or("pods").to_owned()
}
