//! Tests `fleet recover --finish`, and the runbook that describes it.

use proto_types::Code;
use serde_json::{Value, json};
use tests::cli::dialog::Dialog;
use tests::cli::runbook::{self, blocks};
use tests::faults::crash_points::copy_tree;
use tests::wait::until_true;
use tests::{Cli, text};

use super::{BucketFleet, OFF, words};
use crate::access::enroll::{EnrolledAgent, cluster_token};
use crate::advice::driver::recommended;

const UNFINISHED: &str = "the recovery is unfinished: run `strongroom fleet recover --finish`";

impl BucketFleet {
    /// Grants `harbour` to the admin and to Alice, and returns Alice's login.
    async fn grant(&self) -> Cli {
        let alice = self.user("alice", "operator").await;
        self.admin.json(&["access", "fingerprint"]).await;
        self.admin.json(&words(&format!("access init {}", self.shares()))).await;
        for (name, cli) in [("admin", &self.admin), ("alice", &alice)] {
            let key = cli.json(&["access", "fingerprint"]).await["fingerprint"].take();
            let key = key.as_str().unwrap();
            let grant = format!("access grant {name} --user-fingerprint {key} --cluster harbour");
            self.admin.json(&words(&grant)).await;
        }
        until_true("the bucket has Alice's keys", async || {
            self.restore_from_bucket(&alice).await.exit == 0
        })
        .await;
        alice
    }

    async fn restore_from_bucket(&self, cli: &Cli) -> tests::cli::CliOutput {
        let from = format!("file://{}", text(&self.bucket));
        let to = self.fleet.directory().join(format!("from-bucket-{}", fastrand::u32(..)));
        cli.run(&["restore", "harbour", "--from", &from, "--to", text(&to)]).await
    }

    /// Recovers the only coordinator in a terminal, and agrees to undo later changes of access.
    async fn recover_earlier_state(&mut self) {
        let directory = self.fleet.hosts[0].directory().to_owned();
        let command = format!(
            "fleet recover --from file://{} --dir {} --listen {} {} {OFF} --no-wait",
            text(&self.bucket),
            text(&directory),
            self.fleet.hosts[0].address(),
            self.shares()
        );
        let dialog = Dialog::start(&self.admin.table_command(&words(&command)));
        let start = async {
            until_true("its files exist", async || directory.join("coordinator.toml").exists())
                .await;
            self.fleet.hosts[0].start();
        };
        let _ = tokio::join!(dialog.agree(), start).0.success();
    }

    /// Copies the bucket while the coordinator is stopped.
    async fn copy_bucket(&mut self) -> std::path::PathBuf {
        let copy = self.fleet.directory().join("earlier");
        self.fleet.hosts[0].kill();
        copy_tree(&self.bucket, &copy);
        self.fleet.hosts[0].start();
        until_true("it serves", async || self.admin.run(&["cluster", "list"]).await.exit == 0)
            .await;
        copy
    }

    fn lose_all_but(&mut self, copy: &std::path::Path) {
        self.lose_coordinators();
        std::fs::remove_dir_all(&self.bucket).unwrap();
        copy_tree(copy, &self.bucket);
    }

    /// Recovers all coordinators.
    async fn recover_all(&mut self) {
        let recovered = self.recover(OFF).await.success().json();
        for (host, command) in (1_usize..).zip(recovered["join_commands"].as_array().unwrap()) {
            let _ = self.fleet.join(host, words(command.as_str().unwrap())[3]).await.success();
            self.fleet.hosts[host].start();
        }
        until_true("all coordinators vote", async || {
            let nodes = self.admin.json(&["node", "list"]).await["nodes"].take();
            let voters = nodes.as_array().unwrap().iter().filter(|node| node["voter"] == true);
            voters.count() == self.fleet.hosts.len()
        })
        .await;
    }

    /// Restarts the agent, so that it need not wait for its next attempt to connect.
    async fn reconnect_agent(&mut self) {
        drop(self.agent.process.take());
        self.agent.start().await;
    }

    /// Enrolls and starts an agent with new keys, and returns its signing key's fingerprint.
    async fn replace_agent(&mut self, token: &str) -> String {
        drop(self.agent.process.take());
        std::fs::remove_dir_all(&self.agent.directory).unwrap();
        let _ = self.agent.enroll(token, &[]).await.success();
        self.agent.start().await;
        self.signing_key().await
    }

    async fn until_key_is_unapproved(&self) {
        until_true("the new key is reported", async || {
            self.agent.backup().await;
            self.finding_kinds().await.contains(&json!("key-lineage-unapproved"))
        })
        .await;
    }

    async fn signing_key(&self) -> String {
        let state = self.agent.directory.join("state");
        let keys = Cli::without_user().json(&["agent", "keys", "--dir", text(&state)]).await;
        keys["signing_key_fingerprint"].as_str().unwrap_or_else(|| panic!("{keys}")).to_owned()
    }

    /// Starts the runbook's command in a terminal.
    fn finish(&self, flags: &str) -> Dialog {
        let page = blocks(&runbook::read("lost-coordinators.md#finish-the-recovery"));
        let command = format!("{} {flags}", page[0].text);
        Dialog::start(&self.admin.table_command(&words(&command)[1..]))
    }

    /// Runs the command without a terminal.
    async fn finish_in_script(&self, flags: &str) -> Value {
        let output = self.admin.run(&words(&format!("fleet recover --finish --yes {flags}"))).await;
        let report = output.json();
        assert_eq!(output.exit, if report["finished"] == true { 0 } else { 6 }, "{output:?}");
        report
    }

    async fn is_unfinished(&self) -> bool {
        let status = Cli::finish(self.admin.table_command(&["status"])).await;
        status.stdout.contains(UNFINISHED)
    }
}

fn field(list: &Value, name: &str) -> Value {
    list.as_array().unwrap().iter().map(|it| it[name].clone()).collect()
}

#[tests::second_tier]
async fn finish_decrypts_a_new_backup_after_each_of_two_disasters() {
    let mut it = BucketFleet::start(3).await;
    let mut others = ["pier", "quay"].map(|name| EnrolledAgent::in_directory(&it.fleet, name));
    for (agent, name) in others.iter_mut().zip(["pier", "quay"]) {
        let _ = agent.enroll(&cluster_token(&it.fleet, &[name]).await, &[]).await.success();
        agent.start().await;
        drop(agent.process.take());
    }
    it.admin.json(&["cluster", "revoke", "quay"]).await;
    let alice = it.grant().await;
    assert!(!it.is_unfinished().await);
    it.lose_coordinators();
    drop(it.agent.process.take());
    it.recover_all().await;
    others[0].start().await;
    assert!(it.is_unfinished().await);

    // Neither --yes nor a refused review leads to any other step.
    assert_eq!(
        field(&it.finish_in_script("").await["remaining"], "step"),
        json!(["review-access"])
    );
    let mut dialog = it.finish("--yes");
    assert!(dialog.answer("have this access?", "n").await.contains("alice"));
    assert_eq!(dialog.agree().await.exit, 6);
    assert!(it.finding_kinds().await.contains(&json!("access-unreviewed")));

    let mut dialog = it.finish("");
    dialog.answer("have this access?", "y").await;
    dialog.answer("The agent of harbour is offline", "y").await;
    let shown = dialog.expect("waiting for the new agent").await;
    let token = shown.split_whitespace().find(|it| it.starts_with("strongroom-enroll-")).unwrap();
    let fingerprint = it.replace_agent(token).await;
    dialog.expect("Enter to skip: ").await;
    dialog.type_line(&fingerprint).await;
    dialog.answer("Sign this?", "n").await;
    assert_eq!(dialog.agree().await.exit, 6);

    // The finding and the error name the missing step.
    let unreadable = it.back_up("unsigned").await;
    until_true("the grants are reported", async || {
        it.finding_kinds().await.contains(&json!("grant-unsigned"))
    })
    .await;
    let to = it.fleet.directory().join("refused");
    let refused = alice.run(&["restore", &unreadable, "--to", text(&to)]).await;
    assert!(refused.error().1.contains("strongroom access sync"), "{refused:?}");

    let mut dialog = it.finish("--yes");
    dialog.answer("Sign this?", "y").await;
    dialog.answer("resume pruning", "y").await;
    let shown = dialog.agree().await.success().stdout;
    for part in ["decrypted  harbour@", "pier: no user has a grant", "quay: it is revoked"] {
        assert!(shown.contains(part), "{part} in {shown}");
    }
    assert!(!it.is_unfinished().await);
    assert_eq!(it.restore(&alice, "harbour", "").await, "unsigned");
    assert_eq!(it.restore(&alice, "harbour@1", "").await, "first");
    assert_ne!(it.admin.run(&["restore", "pier", "--to", text(&to)]).await.exit, 0);

    // After the second disaster, a backup that fails cannot be accepted.
    until_true("the bucket has the new keys", async || {
        it.restore_from_bucket(&alice).await.exit == 0
    })
    .await;
    it.lose_coordinators();
    it.recover_all().await;
    it.reconnect_agent().await;
    it.back_up("second").await;
    let source = it.agent.directory.with_extension("source");
    let away = source.with_extension("away");
    std::fs::rename(&source, &away).unwrap();
    let failed = it.finish("--yes").agree().await;
    assert!(failed.exit == 6 && failed.stdout.contains("the check failed"), "{failed:?}");
    assert!(it.is_unfinished().await);
    std::fs::rename(&away, &source).unwrap();
    assert!(it.finish("").agree().await.success().stdout.contains("decrypted  harbour@"));
    assert!(!it.is_unfinished().await);
    assert_eq!(it.restore(&alice, "harbour", "").await, "second");
}

#[tests::second_tier]
async fn printed_commands_finish_a_recovery_in_any_order() {
    let mut it = BucketFleet::start(1).await;
    let alice = it.grant().await;
    for seed in 0..3 {
        let mut random = fastrand::Rng::with_seed(seed);
        it.lose_coordinators();
        drop(it.agent.process.take());
        it.recover_all().await;
        let mut done = Vec::new();
        let report = loop {
            let report = it.finish_in_script("").await;
            let mut commands: Vec<String> =
                serde_json::from_value(field(&report["remaining"], "command")).unwrap();
            if it.agent.process.is_none() {
                // The cluster is not accepted as unchecked.
                commands.retain(|it| !it.contains("finding clear"));
                commands.push("strongroom cluster enroll harbour --again".to_owned());
            }
            let Some(mut command) = random.choice(commands) else { break report };
            assert!(!done.contains(&command), "the same advice appears twice: {done:?} {report}");
            assert!(it.is_unfinished().await, "{command}");
            done.push(command.clone());
            if command.ends_with("access sync") || command.ends_with("--confirm") {
                command += " --yes";
            } else if command.contains("approve-lineage") {
                command += &format!(" --fingerprint {}", it.signing_key().await);
            }
            let user =
                if command.contains("--user-dir") { &Cli::without_user() } else { &it.admin };
            if let Some(token) = user.json(&words(&command)[1..]).await["token"].as_str() {
                it.replace_agent(token).await;
                it.until_key_is_unapproved().await;
            }
        };
        assert_eq!(field(&report["clusters"], "result"), json!(["decrypted"]), "{done:?}");
        assert!(!it.is_unfinished().await);
        assert_eq!(it.restore(&alice, "harbour", "").await, "content");
        until_true("the bucket has the new keys", async || {
            it.restore_from_bucket(&alice).await.exit == 0
        })
        .await;
    }
}

#[tests::second_tier]
async fn finish_repeats_an_undone_key_rotation() {
    for has_grants in [false, true] {
        let mut it = BucketFleet::start(1).await;
        let reader = if has_grants { it.grant().await } else { it.admin.clone() };
        let (earlier, keys) = (it.copy_bucket().await, it.fleet.directory().join("newer"));
        it.admin.json(&words(&format!("key rotate --out {} {}", text(&keys), it.shares()))).await;
        it.back_up("rotated").await;
        it.lose_all_but(&earlier);
        it.recover_earlier_state().await;
        it.reconnect_agent().await;
        until_true("the agent reports the retired key", async || {
            assert_ne!(it.agent.backup().await.exit, 0);
            it.finding_kinds().await.contains(&json!("recovery-key-retired"))
        })
        .await;
        let steps = field(&it.finish_in_script("").await["remaining"], "step");
        assert_eq!(steps, json!(["repeat-rotation"]));

        let public = keys.join("recovery.pub");
        let mut dialog = it.finish(&format!("--recovery-pub {} {}", text(&public), it.shares()));
        if !has_grants {
            // Only a login with a verified access log knows of the rotation.
            dialog.answer("its shares exist?", "y").await;
        }
        dialog.answer("have this access?", "n").await;
        assert_eq!(dialog.agree().await.exit, 6);
        it.admin.json(&["access", "list", "--confirm", "--yes"]).await;
        let shares = it.shares().replace("/keys/", "/newer/");
        let shown = it.finish(&shares).agree().await.success().stdout;
        assert!(shown.contains("decrypted  harbour@"), "{shown}");
        assert!(!it.is_unfinished().await);
        let newest = it.back_up("recovered").await;
        let key = if has_grants { "" } else { &shares };
        assert_eq!(it.restore(&reader, &newest, key).await, "recovered");
        assert_eq!(it.restore(&reader, "harbour@1", key).await, "first");
        let retired = format!("restore {newest} --to {}/out {}", text(&keys), it.shares());
        assert_ne!(it.admin.run(&words(&retired)).await.exit, 0);
    }
}

#[tests::second_tier]
async fn lost_setting_is_reported_until_it_is_back() {
    let port = tests::host::ports::Port::reserve();
    let notify = format!("\n[[notify]]\nname = \"pager\"\nurl = \"http://{}\"\n", port.address());
    let mut it = BucketFleet::start_with(1, &notify, "default").await;
    it.lose_coordinators();
    it.recover_all().await;
    let weaknesses = it.finish_in_script("").await["weaknesses"].to_string();
    assert!(weaknesses.contains("no notifications are sent"), "{weaknesses}");
    let config = it.fleet.hosts[0].directory().join("coordinator.toml");
    std::fs::write(&config, std::fs::read_to_string(&config).unwrap() + &notify).unwrap();
    it.restart().await;
    until_true("the finding ends", async || {
        !it.finding_kinds().await.contains(&json!("setting-lost"))
    })
    .await;
}

#[tests::second_tier]
async fn personal_key_detects_a_rollback_without_a_pin() {
    let mut it = BucketFleet::start(1).await;
    let alice = it.grant().await;
    let earlier = it.copy_bucket().await;
    it.back_up("second").await;
    assert_eq!(it.restore(&alice, "harbour", "").await, "second");
    it.lose_all_but(&earlier);
    it.restore_from_bucket(&alice).await.assert_refused("older", Code::Rollback, &[]);

    // A recovery raises no false alarm.
    it.recover_all().await;
    it.reconnect_agent().await;
    it.back_up("later").await;
    assert!(it.finish("").agree().await.success().stdout.contains("decrypted  harbour@"));
    assert_eq!(it.restore(&alice, "harbour", "").await, "later");
}

#[tests::second_tier]
async fn readers_keep_earlier_backups_when_the_log_and_the_agent_are_replaced() {
    let mut it = BucketFleet::start(1).await;
    let alice = it.grant().await;
    let earlier = it.copy_bucket().await;
    it.admin.json(&["access", "revoke", "alice"]).await;
    drop(it.agent.process.take());
    it.lose_all_but(&earlier);
    it.recover_earlier_state().await;
    let token = it.admin.json(&words("cluster enroll harbour --again")).await["token"].take();
    let fingerprint = it.replace_agent(token.as_str().unwrap()).await;
    it.until_key_is_unapproved().await;
    let mut dialog = it.finish(&it.shares());
    dialog.answer("have this access?", "y").await;
    dialog.expect("Enter to skip: ").await;
    dialog.type_line(&fingerprint).await;
    assert!(dialog.agree().await.success().stdout.contains("The access log has lost entries"));
    assert_eq!(it.restore(&alice, "harbour@1", "").await, "first");
    assert_eq!(it.restore(&alice, "harbour", "").await, "content");
}

#[tests::second_tier]
async fn readers_regain_earlier_backups_when_a_new_cluster_key_is_undone() {
    let mut it = BucketFleet::start(1).await;
    let alice = it.grant().await;
    let earlier = it.copy_bucket().await;
    it.admin.json(&words("cluster rotate-kek harbour")).await;
    it.back_up("rotated").await;
    it.admin.json(&["access", "revoke", "alice"]).await;
    it.lose_all_but(&earlier);
    it.recover_earlier_state().await;
    it.reconnect_agent().await;
    it.back_up("recovered").await;
    let _ = it.finish(&it.shares()).agree().await.success();
    let synced = it.admin.json(&words(&format!("access sync --yes {}", it.shares()))).await;
    assert_eq!(synced["shared"], json!(["harbour"]));
    assert_eq!(it.restore(&alice, "harbour@1", "").await, "first");
}

#[tests::second_tier]
async fn new_agent_without_a_source_fails_the_check() {
    let mut it = BucketFleet::start(1).await;
    it.grant().await;
    let token = it.admin.json(&words("cluster enroll harbour --again")).await["token"].take();
    let config = it.agent.directory.join("agent.toml");
    let second = format!(
        "\n[[sources]]\nkind = \"directory\"\nname = \"certs\"\npath = {:?}\n",
        text(&it.fleet.directory().join("certs"))
    );
    std::fs::create_dir(it.fleet.directory().join("certs")).unwrap();
    std::fs::write(it.fleet.directory().join("certs/file"), "certificate").unwrap();
    std::fs::write(&config, std::fs::read_to_string(&config).unwrap() + &second).unwrap();
    it.reconnect_agent().await;
    it.back_up("two sources").await;
    let fingerprint = it.replace_agent(token.as_str().unwrap()).await;
    it.until_key_is_unapproved().await;
    it.admin.json(&["cluster", "approve-lineage", "harbour", "--fingerprint", &fingerprint]).await;
    let report = it.finish_in_script("").await;
    let reason = report["clusters"][0]["reason"].as_str().unwrap_or_else(|| panic!("{report}"));
    assert!(report["finished"] == false && reason.contains("sources: certs"), "{report}");
    it.admin.json(&words(&recommended(reason, "finding clear"))[1..]).await;
    assert_eq!(it.finish_in_script("").await["finished"], true);
}

#[tests::second_tier]
async fn finish_needs_a_key_and_trusts_no_single_agent() {
    let mut it = BucketFleet::start(1).await;
    let other = it.fleet.directory().join("other");
    Cli::without_user().json(&["key", "init", "--out", text(&other)]).await;
    it.lose_coordinators();
    it.recover_all().await;
    it.reconnect_agent().await;
    it.back_up("second").await;
    it.admin.json(&words("access list --confirm --yes")).await;
    it.admin.json(&words("finding clear --kind restored")).await;
    assert!(!it.is_unfinished().await);
    assert_eq!(it.finish_in_script("").await["finished"], false);
    it.admin.json(&words(&format!("access init {}", it.shares()))).await;
    let report = it.finish_in_script(&it.shares()).await;
    assert_eq!(report["clusters"][0]["key"], "recovery");
    assert!(report["weaknesses"].to_string().contains("no personal key decrypts"), "{report}");

    let public = other.join("recovery.pub");
    let pinned = it.agent.directory.join("recovery.pub");
    let correct = std::fs::read(&pinned).unwrap();
    std::fs::copy(&public, &pinned).unwrap();
    it.reconnect_agent().await;
    until_true("the agent reports its key", async || {
        it.agent.backup().await;
        it.finding_kinds().await.contains(&json!("recovery-key-retired"))
    })
    .await;
    assert!(!it.is_unfinished().await);
    let rotate =
        format!("fleet recover --finish --yes --recovery-pub {} {}", text(&public), it.shares());
    it.admin.run(&words(&rotate)).await.assert_refused("one report", Code::WrongKey, &["terminal"]);

    std::fs::write(&pinned, correct).unwrap();
    it.reconnect_agent().await;
    it.back_up("third").await;
    until_true("the finding ends", async || {
        !it.finding_kinds().await.contains(&json!("recovery-key-retired"))
    })
    .await;
}

#[tests::second_tier]
async fn admin_who_enrolled_after_the_recovered_state_is_refused() {
    let mut it = BucketFleet::start(1).await;
    let earlier = it.copy_bucket().await;
    let dave = it.user("dave", "admin").await;
    it.lose_all_but(&earlier);
    it.recover_all().await;
    dave.run(&["user", "list"]).await.assert_refused("lost", Code::Unauthenticated, &["new token"]);

    let token = it.admin.json(&words("user add dave --role viewer")).await["token"].take();
    let viewer = Cli::with_user_dir(&it.fleet.directory().join("viewer"));
    viewer.json(&["login", token.as_str().unwrap()]).await;
    viewer.json(&["cluster", "list"]).await;
    dave.run(&["user", "list"]).await.assert_refused("replaced", Code::Unauthenticated, &[]);
}

#[tests::second_tier]
async fn login_recovers_a_state_from_before_a_ca_rotation() {
    let mut it = BucketFleet::start(1).await;
    let admin = it.admin.clone();
    drop(it.agent.process.take());
    let root = admin.json(&words("fleet authority status")).await["root"].take();
    let earlier = it.copy_bucket().await;
    admin.json(&words(&format!("fleet authority rotate {}", it.shares()))).await;
    until_true("the rotation ends", async || {
        admin.run(&words("fleet authority status")).await;
        admin.run(&words("fleet authority end --leave-behind")).await.exit == 0
    })
    .await;
    admin.json(&["cluster", "list"]).await;
    it.lose_all_but(&earlier);

    it.assert_refused(&admin, OFF, Code::Unauthenticated, &["--ca-fingerprint"]).await;
    let flags = format!("{OFF} --ca-fingerprint {}", root.as_str().unwrap());
    assert_eq!(it.recover(&flags).await.success().json()["is_new_user"], false);
    admin.json(&words("cluster enroll harbour --again")).await;
    assert_eq!(it.restore(&admin, "harbour", &it.shares()).await, "first");

    let weaknesses = it.finish_in_script("--timeout 1s").await["weaknesses"].to_string();
    assert!(weaknesses.contains("undone a CA rotation"), "{weaknesses}");
    admin.json(&words(&format!("fleet authority rotate {}", it.shares()))).await;
    until_true("the repeated rotation ends", async || {
        admin.run(&words("fleet authority status")).await;
        admin.run(&words("fleet authority end --leave-behind")).await.exit == 0
    })
    .await;
    until_true("the finding ends", async || {
        !it.finding_kinds().await.contains(&json!("ca-rotation-undone"))
    })
    .await;
}

#[tests::second_tier]
async fn signing_key_from_after_the_recovered_state_is_approved_again() {
    let mut it = BucketFleet::start(1).await;
    let alice = it.grant().await;
    let earlier = it.copy_bucket().await;
    let enroll = words("cluster enroll harbour --again");
    let token = it.admin.json(&enroll).await["token"].take();
    let fingerprint = it.replace_agent(token.as_str().unwrap()).await;
    it.until_key_is_unapproved().await;
    let approve = ["cluster", "approve-lineage", "harbour", "--fingerprint", &fingerprint];
    it.admin.json(&approve).await;
    drop(it.agent.process.take());
    it.lose_all_but(&earlier);
    it.recover_earlier_state().await;
    it.admin.run(&approve).await.assert_refused("a lost key", Code::WrongKey, &["--again"]);

    let token = it.admin.json(&enroll).await["token"].take();
    let _ = it.agent.enroll(token.as_str().unwrap(), &[]).await.success();
    it.agent.start().await;
    it.until_key_is_unapproved().await;
    let mut dialog = it.finish(&it.shares());
    dialog.answer("have this access?", "y").await;
    dialog.expect("Enter to skip: ").await;
    dialog.type_line(&fingerprint).await;
    assert!(dialog.agree().await.success().stdout.contains("decrypted  harbour@"));
    assert_eq!(it.restore(&alice, "harbour", "").await, "content");

    // With another login and the admin's personal key, the error explains how to get the admin's login back.
    let [own, spare] = ["admin", "spare"].map(|name| it.fleet.directory().join(name));
    let token = it.admin.json(&words("user add spare --role admin")).await["token"].take();
    it.admin = Cli::with_user_dir(&spare);
    it.admin.json(&["user", "enroll", token.as_str().unwrap()]).await;
    std::fs::copy(own.join("personal.key"), spare.join("personal.key")).unwrap();
    let report = it.finish_in_script("").await;
    assert_eq!(report["clusters"][0]["result"], "unchecked", "{report}");
    assert!(report["clusters"].to_string().contains("NAME --role ROLE --again"), "{report}");
    let to = it.fleet.directory().join("as-spare");
    let refused = it.admin.run(&["restore", "harbour", "--to", text(&to)]).await;
    refused.assert_refused(
        "another login",
        Code::WrongKey,
        &["user add admin --role ROLE --again"],
    );
    let token = it.admin.json(&words("user add admin --role admin --again")).await["token"].take();
    it.admin.json(&["user", "enroll", token.as_str().unwrap()]).await;
    assert_eq!(it.finish_in_script("").await["clusters"][0]["result"], "decrypted");
}

#[tests::second_tier]
async fn cluster_that_is_registered_again_passes_drills_and_restores() {
    let mut it = BucketFleet::start(1).await;
    let earlier = it.copy_bucket().await;
    let mut pier = EnrolledAgent::in_directory(&it.fleet, "pier");
    for is_recovered in [false, true] {
        if is_recovered {
            it.lose_all_but(&earlier);
            it.recover_all().await;
        }
        let token = it.admin.json(&words("cluster enroll pier")).await["token"].take();
        let enrolled = pier.enroll(token.as_str().unwrap(), &[]).await.success().json();
        pier.start().await;
        until_true("it backs up", async || pier.backup().await.exit == 0).await;
        it.admin.json(&["drill", "pier"]).await;
        let fingerprint = enrolled["signing_key_fingerprint"].as_str().unwrap();
        it.admin.json(&["cluster", "pin", "pier", "--fingerprint", fingerprint]).await;
        assert_eq!(it.restore(&it.admin, "pier", &it.shares()).await, "content");
        drop(pier.process.take());
    }
}
