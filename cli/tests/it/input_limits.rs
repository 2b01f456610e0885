//! Tests that every flag that reads a file quickly rejects oversized and endless input. No server
//! is needed.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Write;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use clap::{CommandFactory, ValueHint};

use crate::{CliRunOutput, run_in};

/// The end of "KiB" and "MiB". The error for oversized input states the size limit.
const SIZE_UNIT: &str = "iB";

/// One command line per flag.
///
/// `@` is a file that is loaded into memory and has a size limit. `@streamed` is a file of any
/// size, which is rejected for its content. `{a,b}` repeats the line for each alternative.
const COMMANDS: &str = "
access {init,grant a --all,revoke a,sync,signer add a,signer remove a} {--recovery-key,--share} @
agent {run,rbac} --config @
agent rbac --config kubernetes.toml --kubeconfig @
agent enroll --dir new --token-file @
agent up --dir new --config @
audit list --file @streamed
audit verify @streamed
audit verify --continues @streamed
backup now --config @
backup {show,verify} --from @streamed
backup {show,verify} --from point.srx {--kek,--recovery-key,--share} @
backup diff a@1 a@2 {--kek,--recovery-key,--share} @
history x {--kek,--recovery-key,--share} @
history x --recovery-key recovery.key --from @streamed
{backup diff a@1 a@2,history x,backup verify a,changes,ui --no-browser} {--seal-config,--seal-key} @
{changes,find x} {--kek,--recovery-key,--share} @
cluster enroll --file @
cluster enroll a {--recovery-pub,--recovery-key} @
cluster enroll a --again {--kek,--share,--recovery-key recovery.key --kubeconfig} @
cluster {approve-lineage,pin} a --kubeconfig @
cluster register a --signing-key @
cluster token create --count 1 --recovery-pub @
consul {list,verify} @streamed
consul get @streamed key
{consul,vault} {list,get} a@1 a {--kek,--recovery-key,--share} @
coordinator run --config @
coordinator up --check --config @
coordinator join --dir new --listen ADDRESS --token-file @
coordinator move --address ADDRESS --config @
coordinator recover --force-single --config @
drill --cluster a --to-kubernetes --kubeconfig k {--kek,--recovery-key,--share} @
drill --cluster a --to-kubernetes --recovery-key recovery.key --kubeconfig @
fleet init --dir new --listen ADDRESS {--name a --recovery-pub,--from-snapshot point.srx --recovery-key} @
fleet init --dir new --listen ADDRESS --name a --recovery-pub k/recovery.pub {--settings,--policy} @
fleet init --dir new --listen ADDRESS --recovery-key recovery.key --from-snapshot @streamed
fleet init --dir new --listen ADDRESS --from-snapshot point.srx --share @
fleet recover --namespace a --kubeconfig @
fleet recover --from file:///proc/self/cwd/k --dir new --listen ADDRESS {--settings @,--snapshot @streamed}
fleet renew --recovery-key recovery.key --config @
fleet renew --config c/coordinator.toml {--recovery-key,--share} @
fleet authority rotate {--recovery-key,--share} @
fleet recover --finish --recovery-pub @
key attest --offline share.txt --recovery-pub @
key attest --offline share.txt --recovery-pub k/recovery.pub --identity @
key answer --request age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p @
key init --out new --recipient @
key attest --offline --recovery-pub k/recovery.pub @
key recover --out new --recovery-key recovery.key --from @streamed
key recover --out new --from point.srx {--kek,--recovery-key,--share} @
key rotate --out new {--recovery-key,--share} @
key split --out new --recovery-key @
key status --recovery-pub @
key verify --recovery-key recovery.key --file @streamed
key verify --recovery-key recovery.key --file key.bundle --wraps @
key verify --file point.srx {--recovery-key,--share} @
login {--token-file,--namespace a --kubeconfig,--recovery-key,--share} @
neuvector {verify,list,get} @
neuvector {verify,list,get} export.conf --keys @
neuvector diff {@ export.conf,export.conf @,export.conf export.conf --keys @}
neuvector {split,join} --to new {@,export.conf --keys @}
open --from point.srx {--kek,--recovery-key,--share} @
open --recovery-key recovery.key --from @streamed
user add a --role viewer --recovery-pub @
user profile --recovery-pub @
user enroll --dir new --token-file @
user recover --dir new --recovery-key recovery.key --config @
user recover --dir new --config c/coordinator.toml {--recovery-key,--share} @
policy {check,diff,apply} @
report --expect @
restore --to new --recovery-key recovery.key {--from,--partial --from} @streamed
restore --to new --from point.srx {--kek,--recovery-key,--share} @
RESTORE --to-kubernetes {--kubeconfig,--transform,--rules} @
RESTORE --to-vault --vault-address https://ADDRESS {--vault-token-file,--seal-config,--seal-key,--vault-keys} @
RESTORE --to-consul --consul-address https://ADDRESS --consul-token-file @
RESTORE --to-neuvector --neuvector-address https://ADDRESS {--neuvector-secret,--neuvector-key-file,--neuvector-password-file} @
snapshot fetch new --config @
snapshot inspect @streamed
snapshot restore --recovery-key recovery.key @streamed
snapshot restore point.srx {--recovery-key,--share} @
source discover --kubeconfig @
ui --no-browser {--kek,--recovery-key,--share,--kubeconfig} @
undo {--kek,--recovery-key,--share} @
vault {list,verify} {@streamed,vault.snap --keys @}
vault {list vault.snap,verify vault.snap,get vault.snap a,diff vault.snap vault.snap} {--seal-config,--seal-key} @
vault get {@streamed a,vault.snap a --keys @}
vault diff {@streamed vault.snap --keys shares.json,vault.snap @streamed --keys shares.json,vault.snap vault.snap --keys @}
volumes --kubeconfig @
";

/// Flags that are read only once a backup has such a source, a bucket has a fleet, or a journal has a cluster. They share their readers with the `ca`
/// key of a source, which `tests/it/agent/sources/source_errors.rs` covers, and with `fleet renew`.
const READ_LATER: [&str; 13] = [
    "user revoke: recovery_key",
    "user revoke: share",
    "undo: kubeconfig",
    "undo: vault_token_file",
    "undo: vault_keys",
    "undo: consul_token_file",
    "undo: neuvector_key_file",
    "undo: neuvector_password_file",
    "restore: vault_ca",
    "restore: consul_ca",
    "restore: neuvector_ca",
    "fleet recover: recovery_key",
    "fleet recover: share",
];

/// Arguments that name a directory, a socket or an output file.
const NOT_INPUT_FILES: [&str; 16] = [
    "bundles_from",
    "data",
    "data_dir",
    "dir",
    "keys_to",
    "new_seed_file",
    "offline",
    "operator",
    "operator_dir",
    "out",
    "restore_to",
    "safety_dir",
    "seed_file",
    "socket",
    "source",
    "to",
];
const NOT_INPUT_FILES_OF: [&str; 6] = [
    "agent enroll: keys",
    "audit export: file",
    // `find` only copies these paths into the commands that it prints.
    "find: seal_config",
    "find: seal_key",
    "snapshot fetch: file",
    "snapshot save: file",
];

const KUBECONFIG: &str = "current-context: c\ncontexts: [{name: c, context: {cluster: c, user: u}}]\n\
    clusters: [{name: c, cluster: {server: 'https://ADDRESS', CLUSTER}}]\nusers: [{name: u, user: {USER}}]\n";
const AGENT_CONFIG: &str = "cluster = 'a'\ncoordinators = ['ADDRESS']\nstate_dir = 'a'\n\
    recovery_key = 'k/recovery.pub'\n[tls]\nca = 'x'\ncertificate = 'x'\nkey = 'x'\n\
    [[sources]]\nkind = 'kubernetes'\n";

fn expand(line: &str) -> Vec<String> {
    let Some((before, rest)) = line.split_once('{') else { return vec![line.to_owned()] };
    let (alternatives, after) = rest.split_once('}').unwrap();
    alternatives.split(',').flat_map(|one| expand(&format!("{before}{one}{after}"))).collect()
}

fn command_lines() -> Vec<String> {
    let text = COMMANDS.replace("RESTORE", "restore --from point.srx --recovery-key recovery.key");
    text.trim().lines().flat_map(expand).collect()
}

/// A directory with a valid file of each kind.
struct InputFixtures {
    directory: tempfile::TempDir,
    /// Reserves the address used in commands and configs. It never accepts a connection.
    listener: TcpListener,
}

impl InputFixtures {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let files = Self { directory: tempfile::tempdir().unwrap(), listener };
        for (from, to) in [
            ("tests/fixtures/export/export-v1.tar", "point.srx"),
            ("tests/fixtures/export/recovery.key", "recovery.key"),
            ("sources/vault/format/tests/fixtures/vault/one-term.snap", "vault.snap"),
            ("sources/vault/format/tests/fixtures/vault/shares-1.json", "shares.json"),
            ("sources/neuvector/format/tests/fixtures/example.conf", "export.conf"),
            ("bundle/tests/fixtures/v1/key.bundle", "key.bundle"),
            ("bundle/tests/fixtures/shares-v1/share-1-of-5.txt", "share.txt"),
        ] {
            let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(from);
            std::fs::copy(from, files.path(to)).unwrap();
        }
        for line in [
            "agent init --dir a",
            "key init --out k --seed-file k/recovery.key",
            "fleet init --dir c --name a --listen ADDRESS --recovery-pub k/recovery.pub",
        ] {
            let ran = run_in(files.directory.path(), files.with_address(line).split(' '));
            assert_eq!(ran.code, 0, "{}", ran.stderr);
        }
        files.write("kubernetes.toml", AGENT_CONFIG);
        File::create(files.path("sparse")).unwrap().set_len(8 << 30).unwrap();
        assert!(Command::new("mkfifo").arg(files.path("fifo")).status().unwrap().success());
        files
    }

    fn path(&self, name: &str) -> std::path::PathBuf {
        self.directory.path().join(name)
    }

    fn with_address(&self, text: &str) -> String {
        text.replace("ADDRESS", &self.listener.local_addr().unwrap().to_string())
    }

    fn write(&self, name: &str, text: &str) {
        std::fs::write(self.path(name), self.with_address(text)).unwrap();
    }

    /// Runs a command with limited time and memory. Its standard input and the file `fifo` both supply `prefix`
    /// and then endless zeros, but only to the first reader.
    fn run(&self, line: &str, prefix: &str) -> CliRunOutput {
        let writer = |target: &str| -> Child {
            let mut command = Command::new("sh");
            command.args(["-c", &format!("exec cat {prefix} /dev/zero {target}")]);
            command.current_dir(self.directory.path()).stdout(Stdio::piped()).stderr(Stdio::null());
            command.spawn().unwrap()
        };
        let mut writers = [writer(""), writer("> fifo")];
        let output = Command::new("sh")
            .args(["-c", "ulimit -d 800000; exec timeout -s KILL 20 \"$0\" \"$@\""])
            .arg(env!("CARGO_BIN_EXE_strongroom"))
            .args(self.with_address(line).split(' '))
            .current_dir(self.directory.path())
            .env_clear()
            .envs([("PATH", "/usr/bin:/bin"), ("STRONGROOM_USER_DIR", "c/operator")])
            .stdin(writers[0].stdout.take().unwrap())
            .output()
            .unwrap();
        for writer in &mut writers {
            writer.kill().unwrap();
            writer.wait().unwrap();
        }
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let code = output.status.code().unwrap_or(-1);
        CliRunOutput { code, stdout: text(&output.stdout), stderr: text(&output.stderr) }
    }
}

/// Returns a failure description unless the command exited with an error that contains all of
/// `parts`.
fn problem(what: &str, ran: &CliRunOutput, parts: &[&str]) -> Option<String> {
    let is_refused = (1..=9).contains(&ran.code) && parts.iter().all(|p| ran.stderr.contains(p));
    (!is_refused).then(|| format!("{what}: exit {}: {}", ran.code, ran.stderr))
}

#[test]
fn input_limits_apply_to_every_file_flag() {
    const THREADS: usize = 4;
    std::thread::scope(|scope| {
        for first in 0..THREADS {
            scope.spawn(move || assert_limits_apply(first, THREADS));
        }
    });
}

/// Checks every `step`th command line.
fn assert_limits_apply(first: usize, step: usize) {
    let files = InputFixtures::new();
    let mut problems = Vec::new();
    for (number, line) in command_lines().iter().enumerate().skip(first).step_by(step) {
        let is_streamed = line.contains("@streamed");
        let endless = ["/dev/zero", "fifo", "/dev/stdin"];
        // Reading up to the limit of an export takes a while, so each such flag gets one of the three.
        let is_slow = line.contains("--wraps") || line.starts_with("neuvector");
        let mut inputs = if is_slow { vec![endless[number % 3]] } else { endless.to_vec() };
        // A damaged snapshot file is searched to its end for intact parts.
        if !(is_streamed && line.contains("snapshot")) {
            inputs.push("sparse");
        }
        for input in inputs {
            let words =
                line.split(' ').map(|word| if word.starts_with('@') { input } else { word });
            let line = words.collect::<Vec<_>>().join(" ");
            let parts = [input, if is_streamed { "" } else { SIZE_UNIT }];
            problems.extend(problem(&line, &files.run(&line, ""), &parts));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn input_limits_apply_to_files_named_in_configs() {
    let files = InputFixtures::new();
    let mut problems = Vec::new();
    let mut check = |file: &str, text: String, line: &str| {
        assert!(text.contains("/dev/zero"), "{text}");
        files.write(file, &text);
        let what = format!("{line} with {text}");
        problems.extend(problem(&what, &files.run(line, ""), &["/dev/zero", SIZE_UNIT]));
    };
    for (cluster, user) in [
        ("certificate-authority: /dev/zero", ""),
        (
            "insecure-skip-tls-verify: true",
            "client-certificate: /dev/zero, client-key: recovery.key",
        ),
        (
            "insecure-skip-tls-verify: true",
            "client-certificate: recovery.key, client-key: /dev/zero",
        ),
        ("insecure-skip-tls-verify: true", "tokenFile: /dev/zero"),
    ] {
        let text = KUBECONFIG.replace("CLUSTER", cluster).replace("USER", user);
        check("kubeconfig", text, "source discover --kubeconfig kubeconfig");
    }
    let run_coordinator = "coordinator run --config c/coordinator.toml";
    let coordinator = std::fs::read_to_string(files.path("c/coordinator.toml")).unwrap();
    for (file, line) in
        [("c/operator/operator.toml", "cluster list"), ("c/coordinator.toml", run_coordinator)]
    {
        let original = std::fs::read_to_string(files.path(file)).unwrap();
        for key in ["ca", "certificate", "key"] {
            // The old value becomes a comment.
            let changed = format!("\n{key} = '/dev/zero' # ");
            check(file, original.replacen(&format!("\n{key} = "), &changed, 1), line);
        }
    }
    files.write("c/credentials", "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\n");
    // The coordinator starts to listen before it opens the bucket.
    let coordinator = coordinator.replacen("listen = ", "listen = '127.0.0.1:0' # ", 1);
    for keys in ["credentials = '/dev/zero'", "credentials = 'credentials'\nca = '/dev/zero'"] {
        let bucket = format!("\n[bucket]\nurl = 's3://b'\nendpoint = 'https://ADDRESS'\n{keys}\n");
        check("c/coordinator.toml", coordinator.clone() + &bucket, run_coordinator);
    }
    let agent = AGENT_CONFIG.replace("k/recovery.pub", "/dev/zero").replace("'x'", "'/dev/zero'");
    check("agent.toml", agent, "agent run --config agent.toml");
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn input_limits_apply_after_a_valid_beginning() {
    let files = InputFixtures::new();
    for (line, prefix, part) in [
        ("backup verify --from point.srx --shares", "share.txt", SIZE_UNIT),
        ("backup verify --from point.srx --recovery-key fifo", "recovery.key", SIZE_UNIT),
        ("vault list vault.snap --keys fifo", "shares.json", SIZE_UNIT),
        ("vault verify fifo", "vault.snap", "error[DAMAGED]"),
    ] {
        assert_eq!(problem(line, &files.run(line, prefix), &[part]), None);
    }
}

#[test]
fn input_limits_still_allow_valid_input_from_pipes() {
    let files = InputFixtures::new();
    for (line, input) in [
        ("vault verify /dev/stdin --keys shares.json", "vault.snap"),
        ("vault verify vault.snap --keys /dev/stdin", "shares.json"),
        ("neuvector list /dev/stdin", "export.conf"),
        ("backup verify --from point.srx --recovery-key /dev/stdin", "recovery.key"),
    ] {
        let mut command = crate::strongroom();
        command.current_dir(files.directory.path()).args(line.split(' '));
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
        child.stdin.take().unwrap().write_all(&std::fs::read(files.path(input)).unwrap()).unwrap();
        assert!(child.wait().unwrap().success(), "{line}");
    }
}

/// Collects every argument that takes a path, as `COMMAND: ID`.
fn path_arguments(command: &clap::Command, name: &str, found: &mut BTreeSet<String>) {
    let paths = command.get_arguments().filter(|arg| arg.get_value_hint() == ValueHint::AnyPath);
    let ids = paths.map(|arg| arg.get_id().as_str()).filter(|id| !NOT_INPUT_FILES.contains(id));
    found.extend(ids.map(|id| format!("{name}: {id}")));
    for inner in command.get_subcommands() {
        path_arguments(inner, format!("{name} {}", inner.get_name()).trim(), found);
    }
}

#[test]
fn input_limits_table_lists_every_file_flag() {
    let command = cli::args::Cli::command();
    let mut missing = BTreeSet::new();
    path_arguments(&command, "", &mut missing);
    missing.retain(|arg| !READ_LATER.iter().chain(&NOT_INPUT_FILES_OF).any(|known| known == arg));
    // Every command reads this flag in the same place, before it starts.
    missing.retain(|arg| !arg.ends_with(": identity"));
    for line in command_lines() {
        let line = format!("strongroom {}", line.replace("ADDRESS", "127.0.0.1:1"));
        let parsed = command.clone().try_get_matches_from(line.split(' ')).expect(&line);
        let (mut names, mut matches) = (Vec::new(), &parsed);
        while let Some((name, inner)) = matches.subcommand() {
            names.push(name);
            matches = inner;
        }
        for id in matches.ids() {
            let mut values = matches.get_raw(id.as_str()).into_iter().flatten();
            if values.any(|value| value.to_string_lossy().starts_with('@')) {
                missing.remove(&format!("{}: {id}", names.join(" ")));
            }
        }
    }
    assert!(missing.is_empty(), "add these to COMMANDS: {missing:?}");
}
