//! Runs the getting started guide verbatim, from an empty cluster to a restored namespace.

use std::time::Instant;

use serde_json::json;
use tests::cli::runbook::blocks;
use tests::host::binary::workspace;

use crate::bucket::{BUCKET_URL, Minio};
use crate::fleet::text;
use crate::scenario::{Scenario, or_skip};

/// Creates the application that the guide restores.
pub(crate) fn create_shop(scenario: &Scenario) {
    let deployment = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {
            "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {
                    "terminationGracePeriodSeconds": 0,
                    "containers": [{
                        "name": "web",
                        "image": scenario.cluster().pause_image(),
                        // The pod starts only if the Secret is restored too.
                        "envFrom": [{"secretRef": {"name": "db"}}],
                        "securityContext": {
                            "runAsNonRoot": true, "runAsUser": 1000,
                            "allowPrivilegeEscalation": false,
                            "capabilities": {"drop": ["ALL"]},
                            "seccompProfile": {"type": "RuntimeDefault"},
                        },
                    }],
                },
            },
        },
    });
    scenario.write("web.json", deployment);
    scenario.create_namespace("shop");
    scenario.run(
        "kubectl -n shop create secret generic db --from-literal password=original
         kubectl -n shop create -f web.json",
    );
}

/// Asserts that the application runs with its original Secret.
pub(crate) fn assert_shop_runs(scenario: &Scenario) {
    scenario.run("kubectl -n shop rollout status deployment/web");
    let password = "kubectl -n shop get secret db -o 'jsonpath={.data.password}' | base64 -d";
    assert_eq!(scenario.run(password), "original");
}

/// Prints three of the shares that [`save_shares`] has saved.
const PASTE: &str =
    "for n in 1 2 3; do age -d -i .config/age/keys.txt keys/share-$n-of-5.age; done";
const WITH_PASSPHRASE: &str = "export STRONGROOM_PASSPHRASE=horse";

/// Returns a script that runs `key init` in a terminal, and saves the shares that it prints. The
/// password manager is a set of files that a default identity decrypts.
fn save_shares(create_key: &str) -> String {
    format!(
        r#"mkdir -p .config/age keys; age-keygen -o .config/age/keys.txt
           script -qec '{create_key}' /dev/null | tr -d '\r' | grep srshare1 | nl | while read -r n share; do
               echo "$share" | age -e -i .config/age/keys.txt -o keys/share-$n-of-5.age
           done
        "#
    )
}

/// Returns the guide's command blocks from step 1, as scripts that need no terminal. The personal key
/// gets no passphrase.
pub(crate) fn guide_blocks(scenario: &Scenario, minio: &Minio) -> Vec<String> {
    let script = |block: String| match block {
        _ if block.contains("key init") => save_shares(&block),
        _ if block.contains("--shares") => format!("{PASTE} | {block}"),
        _ => block,
    };
    page_blocks(scenario, minio).into_iter().skip(1).map(script).collect()
}

/// Returns the guide's command blocks, with the image and the bucket of the test.
fn page_blocks(scenario: &Scenario, minio: &Minio) -> Vec<String> {
    let page = std::fs::read_to_string(workspace().join("docs/start.md")).expect("a page");
    let image = scenario.cluster().image.values();
    let page = page
        .replace("image.repository=registry.example.com/strongroom", &image)
        .replace("s3://BUCKET/PREFIX", BUCKET_URL)
        .replace("--bucket BUCKET", "--bucket fleet")
        .replace("PREFIX/", "backups/")
        .replace(
            "bucket.region=REGION",
            &format!("bucket.endpoint=http://{},bucket.allow_http=true", minio.address),
        )
        // The scenario has created it, with the `restricted` Pod Security Standard.
        .replace("kubectl create namespace strongroom\n", "");
    blocks(&page).into_iter().map(|block| block.text).collect()
}

#[test]
fn start_page_works_verbatim() {
    let Some(scenario) = Scenario::start() else { return };
    let Some(minio) = Minio::start(&scenario) else { return };
    let Some(aws) = or_skip(tests::servers::peers::server("aws", "2.36.47")) else { return };
    let as_account = |account: &str, script: &str| {
        minio.with_credentials(&format!(
            "export PATH=$PATH:{} AWS_REGION=us-east-1 AWS_EC2_METADATA_DISABLED=true
             {WITH_PASSPHRASE} AWS_ACCESS_KEY_ID={account}\n{script}",
            aws.parent().expect("a directory").display()
        ))
    };
    let with_credentials = |script: &str| scenario.run(&as_account("strongroom", script));
    let with_passphrase = |script: &str| scenario.run(&format!("{WITH_PASSPHRASE}\n{script}"));
    create_shop(&scenario);
    let blocks = page_blocks(&scenario, &minio);
    let [
        prepare_bucket,
        create_key,
        secret,
        install,
        log_in,
        protect,
        status,
        grant,
        restore,
        from_bucket,
        add_user @ ..,
    ] = &blocks[..]
    else {
        panic!("docs/start.md has other command blocks than this test runs: {blocks:#?}");
    };

    let versioning = format!("{prepare_bucket}aws s3api get-bucket-versioning --bucket fleet");
    assert!(scenario.run(&as_account("tester", &versioning)).contains("Enabled"));
    minio.add_documented_account(&scenario);
    let suspend = as_account("strongroom", &prepare_bucket.replacen("Enabled", "Suspended", 1));
    assert!(scenario.attempt(&suspend).stderr.contains("AccessDenied"));
    with_credentials(secret);
    let started = Instant::now();
    scenario.run(&save_shares(create_key));
    scenario.run(install);
    let shown = scenario.run(&format!(
        r#": > login.log
           await() {{ until grep -qE "$1|Script done" login.log; do sleep 0.2; done; }}
           {{ await 'share 1'; {PASTE}
              await 'empty for none'; echo horse; await 'repeat it'; echo horse; await 'Script done'
           }} | NO_COLOR=1 script -qfec '{log_in}' login.log"#
    ));
    let is_advice = |line: &str| line.contains("--ca-fingerprint") && line.contains(BUCKET_URL);
    assert!(shown.lines().any(is_advice) && !shown.contains("warning"), "{shown}");
    scenario.run(protect);
    scenario.await_backup_after(0);
    scenario.report(&format!("first complete backup after {:.0?}", started.elapsed()));
    assert_eq!(scenario.voters().len(), 3);
    assert!(scenario.run(status).contains("harbour@"));
    with_passphrase(grant);
    let plain = scenario.attempt("grep -rlE 'srshare1|strongroom-personal-key-v' .");
    assert_eq!(plain.stdout, "", "these files have a share or a personal key in plain text");

    // The backup history must outlive the agent's pod.
    scenario.run(
        "kubectl -n strongroom-agent delete pod --all
         kubectl -n strongroom-agent rollout status deployment/strongroom-agent",
    );
    let later = scenario.back_up_a_change();
    scenario.assert_no_findings();

    let [restore, from_bucket] =
        &[restore, from_bucket].map(|block| block.replace("14:05", &text(&later["committed"])));
    scenario.run("kubectl delete namespace shop");
    with_passphrase(restore);
    assert_shop_runs(&scenario);
    scenario.run("kubectl -n shop delete secret db");
    with_credentials(from_bucket);
    assert_shop_runs(&scenario);

    restore_as_limited_user(&scenario, add_user, restore);

    scenario.run("helm test strongroom -n strongroom");
}

/// Runs the guide's last steps, in which another user gets a grant and restores.
fn restore_as_limited_user(scenario: &Scenario, blocks: &[String], restore: &str) {
    let [invite, log_in, grant, audit] = blocks else {
        panic!("docs/start.md has other command blocks than this test runs: {blocks:#?}");
    };
    let as_alice =
        |script: &str| scenario.run(&format!("export STRONGROOM_USER_DIR=alice\n{script}"));
    let invitation = scenario.run(invite);
    let token = invitation.split_whitespace().skip_while(|word| *word != "login").nth(1);
    let printed = as_alice(&log_in.replace("TOKEN", token.expect("a token")));
    let grant = grant.replace("FINGERPRINT", printed.lines().last().expect("a fingerprint"));
    scenario.run(&format!("{WITH_PASSPHRASE}\n{grant}"));
    as_alice(restore);
    let events = scenario.run(audit);
    let is_hers = |line: &str| line.contains("alice") && line.contains("succeeded");
    assert!(events.lines().any(is_hers), "{events}");
}
