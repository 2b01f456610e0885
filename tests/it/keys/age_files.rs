//! Tests shares and personal keys that are encrypted with age against the real `age`, and runs the
//! commands of `docs/keys.md`.

use std::ffi::OsString;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::Command;

use proto::identity::Role;
use proto_types::Code;
use serde_json::json;
use tests::cli::runbook::section_blocks;
use tests::cli::{CliOutput, clear_inherited_env};
use tests::host::binary::{strongroom, workspace};
use tests::host::ports::Port;
use tests::host::process::Process;
use tests::servers::vault::{Vault, VaultClusterOptions};
use tests::servers::{http_helpers, peers};
use tests::wait::until;
use tests::{Cli, Fleet, skip, text};

use crate::keys::personal::{User, share_flags};

/// Creates the key pairs of five holders: age, Ed25519, RSA, a plugin, and Ed25519 with a
/// passphrase. Erin's is a default identity.
const HOLDERS: &str = "
age-keygen -o alice.key; age-keygen -y alice.key > alice.pub
ssh-keygen -q -t ed25519 -N '' -f bob.key; mv bob.key.pub bob.pub
ssh-keygen -q -t rsa -b 2048 -N '' -f carol.key; cut -d ' ' -f 1,2 carol.key.pub > carol.pub
echo age1test1pzry9x8g6ykldn > dave.pub; echo AGE-PLUGIN-TEST-1PZRY9X8GQUE0Y0 > dave.key
mkdir .ssh; ssh-keygen -q -t ed25519 -a 1 -N erins-passphrase -f .ssh/id_ed25519
cp .ssh/id_ed25519.pub erin.pub";
const RECIPIENTS: &str = "--recipient={alice,bob,carol,dave,erin}.pub";
/// The public test recipient of age's `tagtest` plugin.
const TAGGED: &str = "age1tag1qwe0kafsjrar4txm6heqnhpfuggzr0gvznz7fvygxrlq90u5mq2pysxtw6h";
const ATTEST: &str = "strongroom key attest --offline --recovery-pub keys/recovery.pub";

/// A home directory with the holders' keys, in which scripts run.
struct Workstation {
    home: tempfile::TempDir,
    env: Vec<(OsString, OsString)>,
}

impl Workstation {
    /// Returns `None` if the test is skipped.
    async fn new(test: &str) -> Option<Self> {
        let programs = skip::programs(&["age", "ssh-keygen", "python3", "script"]);
        programs.map_err(|reason| skip::skip(test, &reason)).ok()?;
        let this = Self { home: tempfile::tempdir().unwrap(), env: Vec::new() };
        std::fs::create_dir(this.home.path().join("bin")).unwrap();
        this.install(&strongroom(), "strongroom");
        this.install(&workspace().join("tests/peers/age-plugin-test"), "age-plugin-test");
        this.run(HOLDERS).await;
        Some(this)
    }

    fn install(&self, program: &Path, name: &str) {
        symlink(program, self.home.path().join("bin").join(name)).unwrap();
    }

    async fn attempt(&self, script: &str) -> CliOutput {
        let (home, mut command) = (self.home.path(), Command::new("bash"));
        command.args(["-euo", "pipefail", "-c", script]).current_dir(home);
        clear_inherited_env(&mut command);
        // Prefer /usr/bin, because wrappers such as pyenv's may need the real home directory.
        let path = format!("{}/bin:/usr/bin:{}", text(home), std::env::var("PATH").unwrap());
        command.env("PATH", path).env("HOME", home).env("TMPDIR", home).env("SHELL", "/bin/bash");
        command.envs(self.env.iter().cloned());
        Cli::finish(command).await
    }

    /// Runs a script that must succeed, and returns its output.
    async fn run(&self, script: &str) -> String {
        let done = self.attempt(script).await;
        assert_eq!(done.exit, 0, "{script}\n{}{}", done.stdout, done.stderr);
        done.stdout + &done.stderr
    }

    async fn assert_refused(&self, command: &str, code: Code, part: &str) -> CliOutput {
        let done = self.attempt(&format!("{command} -o json")).await;
        done.assert_refused(command, code, &[part]);
        done
    }

    /// Runs a command in a pseudo-terminal, with the lines of `answers` as input.
    async fn run_in_terminal(&self, command: &str, answers: &str) -> String {
        self.run(&format!("echo '{answers}' | script -qec '{command}' /dev/null")).await
    }

    /// Asserts that no file has a share or a recovery key in plain text.
    async fn assert_no_plaintext(&self) {
        let found = self.attempt("grep -rliE 'srshare1|strongroom-recovery-key' .").await;
        assert_eq!((found.exit, found.stdout.as_str()), (1, ""));
    }
}

fn page_blocks() -> [String; 6] {
    let blocks = section_blocks("keys.md", "Encrypt the shares");
    let all: Vec<String> = blocks.into_iter().map(|block| block.text).collect();
    all.try_into().expect("the page has the blocks that the tests run")
}

#[tests::second_tier]
async fn age_shares_work_with_the_real_age() {
    let Some(it) = Workstation::new("age_shares_work_with_the_real_age").await else { return };
    let [init, attest, verify, ..] = page_blocks();
    let created = it.run(&init).await;
    assert!(created.contains("share-2-of-5.age for bob.pub"), "{created}");
    assert!(!created.contains("warning"), "{created}");
    assert!(it.run(&attest).await.contains("Share 1 of 5 is intact"));
    let opened = it.run("age -d -i dave.key keys/share-4-of-5.age").await;
    assert!(opened.contains("srshare1"), "{opened}");

    let fixtures = workspace().join("tests/fixtures/export");
    let fixtures = text(&fixtures);
    it.run(&format!(
        "rm -r keys; cp {fixtures}/export-v1.tar harbour.srx
         strongroom key split --recovery-key {fixtures}/recovery.key --out keys {RECIPIENTS}"
    ))
    .await;
    assert!(it.run(&verify).await.contains("The shares of set"));
    it.run(
        "STRONGROOM_IDENTITY=dave.key:carol.key:bob.key \
         strongroom restore --from harbour.srx --to out --share=keys/share-{2,3,4}-of-5.age",
    )
    .await;

    it.run(
        "share() { age -d -i alice.key keys/share-1-of-5.age; }
         share | age -R bob.pub > binary.age
         share | age -a -R carol.pub | sed 's/$/\\r/' > crlf.age
         share | age -a -R carol.pub | sed 's/$/  /' > spaces.age
         share | age -R dave.pub > plugin.age
         head -c -1 binary.age > truncated.age",
    )
    .await;
    for file in ["binary.age", "crlf.age", "spaces.age", "plugin.age"] {
        it.run(&format!("{ATTEST} {file} --identity={{dave,bob,carol}}.key")).await;
    }
    let truncated = format!("{ATTEST} truncated.age --identity bob.key");
    it.assert_refused(&truncated, Code::Damaged, "damaged age file").await;
    // Neither the plugin that the file names nor an unrelated default key is consulted.
    it.run("rm plugin.log").await;
    let other = format!("{ATTEST} plugin.age");
    let refused = it.assert_refused(&other, Code::WrongKey, "id_ed25519: not a recipient").await;
    assert!(refused.stderr.contains("--identity") && refused.stderr.contains("--shares"));
    assert!(!it.home.path().join("plugin.log").exists());
    it.assert_refused(&format!("HOME=/nonexistent {other}"), Code::KeyMissing, "no identity").await;
    it.assert_no_plaintext().await;
}

#[tests::second_tier]
async fn age_passphrases_and_pins_need_a_terminal() {
    let Some(it) = Workstation::new("age_passphrases_and_pins_need_a_terminal").await else {
        return;
    };
    it.run(&format!("strongroom key init --out keys {RECIPIENTS}")).await;
    let encrypt = "age -d -i alice.key keys/share-1-of-5.age | age -p -o passphrase.age";
    it.run_in_terminal(encrypt, "words\nwords").await;
    let ssh = format!("{ATTEST} keys/share-5-of-5.age");
    let plugin = format!("TEST_PIN=1234 {ATTEST} keys/share-4-of-5.age --identity dave.key");
    let passphrase = format!("{ATTEST} passphrase.age");
    for (command, code, cause, prompt, answer) in [
        (ssh, Code::WrongKey, "needs its passphrase", "id_ed25519: ", "erins-passphrase"),
        (plugin, Code::WrongKey, "wrong PIN", "PIN of the test token: ", "1234"),
        (passphrase, Code::KeyMissing, "needs a passphrase", "passphrase.age: ", "words"),
    ] {
        it.assert_refused(&command, code, cause).await;
        let shown = it.run_in_terminal(&command, answer).await;
        assert!(shown.contains(prompt) && shown.contains("is intact"), "{shown}");
    }
}

#[tests::second_tier]
async fn age_recipients_are_checked_before_writing() {
    let Some(it) = Workstation::new("age_recipients_are_checked_before_writing").await else {
        return;
    };
    let init = "strongroom key init --out keys --share-count 3 --threshold 2 --recipient alice.pub";
    for (flags, part) in [
        ("--recipient bob.pub", "2 recipients for 3 shares"),
        ("--recipient={bob,carol}.pub --seed-file seed", "--seed-file"),
        ("--recipient={bob,nobody}.pub", "no such file"),
        ("--recipient={bob.pub,age1absent1pzry9x8g6yscrs}", "age-plugin-absent"),
        (&format!("--recipient={{bob.pub,{TAGGED}}}"), "tagged recipient"),
        ("--recipient={bob.pub,alice.key}", "is a private key"),
        ("--recipient bob.pub --recipient \"$(tail -1 alice.key)\"", "is a private key"),
    ] {
        let command = format!("{init} {flags}");
        let refused = it.assert_refused(&command, Code::InvalidArgument, part).await;
        assert!(!refused.stderr.contains("AGE-SECRET-KEY"), "{}", refused.stderr);
        assert!(!it.home.path().join("keys").exists(), "{flags}");
    }
    let warned = it
        .run(&format!(
            "cat bob.pub carol.pub > both.pub
             {init} --recipient both.pub --recipient \"$(cut -d ' ' -f 1,2 bob.pub)\"
             {ATTEST} keys/share-2-of-3.age --identity bob.key
             {ATTEST} keys/share-2-of-3.age --identity carol.key"
        ))
        .await;
    assert!(warned.contains("alone can reconstruct the recovery key"), "{warned}");

    // One recipient serves all shares, even from a pipe.
    let warned = it
        .run(&format!(
            "rm -r keys; strongroom key init --out keys --recipient <(cat alice.pub)
             for n in 1 2 3 4 5; do {ATTEST} keys/share-$n-of-5.age --identity alice.key; done"
        ))
        .await;
    assert!(warned.contains("it decrypts 5 shares"), "{warned}");
    it.assert_no_plaintext().await;
}

#[tests::second_tier]
async fn age_protects_personal_keys_and_rotated_shares() {
    let Some(mut it) = Workstation::new("age_protects_personal_keys_and_rotated_shares").await
    else {
        return;
    };
    let fleet = Fleet::start_single().await;
    let admin = User::new(&fleet, "root", Role::Admin).await;
    it.env.push(("STRONGROOM_USER_DIR".into(), admin.directory.clone().into()));
    let key = admin.directory.join("personal.key");
    let (key, shares) = (text(&key), share_flags(&fleet.recovery_shares()));
    let fingerprint = async |flags: &str| {
        let done = it.attempt(&format!("strongroom access fingerprint {flags}")).await;
        done.success().stdout.trim().to_owned()
    };

    // A key that its owner could not decrypt afterwards is left unchanged.
    let protect = "strongroom access passphrase --recipient bob.pub";
    it.assert_refused(protect, Code::WrongKey, "was not changed").await;
    assert_eq!(fingerprint("").await, admin.fingerprint);
    it.run(&format!("{protect} --identity bob.key")).await;
    it.assert_refused("strongroom access fingerprint", Code::WrongKey, "personal.key").await;
    assert_eq!(fingerprint("--identity bob.key").await, admin.fingerprint);
    it.run("strongroom access passphrase --remove --identity bob.key").await;
    assert_eq!(fingerprint("").await, admin.fingerprint);

    // A new key needs no identity, and signs after one request to the plugin.
    let log = it
        .run(&format!(
            "rm {key}; strongroom access init {shares} --recipient dave.pub
             age -d -i dave.key {key} | grep -c strongroom-personal-key
             rm plugin.log; strongroom access signer add root --identity dave.key; cat plugin.log"
        ))
        .await;
    assert_eq!(log.matches("identity-v1").count(), 1, "{log}");

    for (share, holder) in fleet.recovery_shares().iter().zip(["alice", "bob", "carol"]) {
        it.run(&format!("age -R {holder}.pub -o {holder}.age {}", text(share))).await;
    }
    let rotate = "strongroom key rotate --out keys --share={alice,bob,carol}.age \
                  --identity={alice,bob,carol}.key";
    let status = async || admin.json("key status").await["fingerprint"].take();
    // Only two of the new shares can be decrypted, so the key stays.
    let before = status().await;
    it.run("age-keygen | age-keygen -y > lost.pub").await;
    let unreadable = format!("{rotate} --recipient={{alice,bob,lost,lost,lost}}.pub");
    let screen = it.run_in_terminal(&format!("! {unreadable}"), "y\n\n").await;
    assert!(screen.contains("2 shares opened") && screen.contains("was not replaced"), "{screen}");
    assert!(before.is_string() && status().await == before);
    let screen = it.run_in_terminal(&format!("{rotate} {RECIPIENTS}"), "y").await;
    assert!(screen.contains("3 shares opened") && status().await != before, "{screen}");
    it.run("age -d -i bob.key keys/share-2-of-5.age | strongroom key attest --recovery-pub keys/recovery.pub")
        .await;
    it.assert_no_plaintext().await;
}

#[tests::second_tier]
async fn age_recipes_work_with_vault_and_kms() {
    let test = "age_recipes_work_with_vault_and_kms";
    let moto = peers::server("moto_server", "5.2.7");
    let Ok(moto) = moto.inspect_err(|reason| skip::skip(test, reason)) else { return };
    let Some(mut it) = Workstation::new(test).await else { return };
    let (port, logs) = (Port::reserve(), tempfile::tempdir().unwrap());
    let mut command = peers::tied_to_stdin(&moto);
    command.args(["--host", "127.0.0.1", "--port", &port.number().to_string()]);
    command.env("AWS_EC2_METADATA_DISABLED", "true");
    let _moto = Process::start("moto", &mut command, &logs.path().join("moto.log"));
    let Some(vault) = Vault::start(test, VaultClusterOptions::default()).await else { return };
    vault.call("POST", "sys/mounts/transit", json!({"type": "transit"})).await;
    vault.call("POST", "transit/keys/strongroom", json!({})).await;

    let (endpoint, client) = (format!("http://{}", port.address()), http_helpers::client(None));
    let call_kms = async |action: &str, body: serde_json::Value| {
        let scope = "AWS4-HMAC-SHA256 Credential=dummy/20260101/us-east-1/kms/aws4_request";
        let request = client.post(&endpoint).header("authorization", scope).body(body.to_string());
        let request = request.header("content-type", "application/x-amz-json-1.1");
        let request = request.header("x-amz-target", format!("TrentService.{action}"));
        http_helpers::request_json(request, 30).await
    };
    let key = until("moto creates a key", async || {
        let (_, created) = call_kms("CreateKey", json!({})).await?;
        created["KeyMetadata"]["KeyId"].as_str().map(str::to_owned)
    })
    .await;
    call_kms("CreateAlias", json!({"AliasName": "alias/strongroom", "TargetKeyId": key})).await;

    let vault_command = vault.command(&[]).await;
    it.install(Path::new(vault_command.get_program()), "vault");
    it.install(&moto.with_file_name("aws"), "aws");
    it.env.extend(vault_command.get_envs().map(|(name, to)| (name.into(), to.unwrap().into())));
    let aws_env = [
        ("AWS_ENDPOINT_URL", endpoint.as_str()),
        ("AWS_EC2_METADATA_DISABLED", "true"),
        ("AWS_ACCESS_KEY_ID", "dummy"),
        ("AWS_SECRET_ACCESS_KEY", "dummy"),
        ("AWS_DEFAULT_REGION", "us-east-1"),
        ("AWS_CONFIG_FILE", "/dev/null"),
        ("AWS_SHARED_CREDENTIALS_FILE", "/dev/null"),
        ("no_proxy", "127.0.0.1"),
    ];
    it.env.extend(aws_env.map(|(name, value)| (name.into(), value.into())));

    let [.., with_vault, with_kms, use_both] = page_blocks();
    let output = it.run(&[with_vault, with_kms, use_both].concat()).await;
    assert_eq!(output.matches("is intact").count(), 2, "{output}");
    it.assert_no_plaintext().await;
    assert_eq!(it.run("grep -rl AGE-SECRET-KEY .").await, "./alice.key\n");
}
