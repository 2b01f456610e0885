//! Ransomware in a bucket with Object Lock, after which the coordinators are gone too.

use proto_types::Code;
use serde_json::Value;
use tests::cli::runbook::{self, blocks};
use tests::wait::until_true;
use tests::{S3, skip, text};

use super::installation::{Installation, recommended};

const PASSWORD: &str = "kubectl -n shop get secret db -o jsonpath={.data.password} | base64 -d";

fn set_variables(site: &mut Installation, s3: &S3, variables: &[(&'static str, String)]) {
    let store = s3.variables().into_iter().map(|(name, value)| (&*name.leak(), value));
    site.page.set_environment(store.chain(variables.iter().cloned()).collect());
}

#[tests::second_tier]
async fn incident_ransomware_in_the_bucket() {
    let test = "incident_ransomware_in_the_bucket";
    let directory = tempfile::tempdir().expect("a directory");
    let Ok(s3) = S3::minio(directory.path()).map_err(|it| skip::skip(test, &it)) else { return };
    let Some(mut site) = Installation::prepare_with_kubernetes(test).await else { return };
    let page = blocks(&runbook::read("lost-coordinators.md#damaged-bucket"));
    let page: Vec<String> = page.iter().map(|block| block.text.trim().to_owned()).collect();
    let [restore, recover, recover_with_helm, finish] = &page[..] else { panic!("{page:?}") };
    let list = r#"strongroom backup list --from "$BUCKET_URL" --bucket-at "$TIME""#;

    let settings = directory.path().join("bucket.toml");
    std::fs::write(&settings, format!("[bucket]\nlock_days = 1\n{}", s3.config("url", "old")))
        .expect("written");
    site.page.substitute("fleet init", &format!("fleet init --settings {}", text(&settings)));
    site.run("kubectl create ns shop; kubectl -n shop create secret generic db --from-literal password=hunter2").await;
    site.install().await;
    let verified = site.json("strongroom backup verify harbour").await;
    site.stop_fleet().await;
    let state = |host: &str| site.page.root_of(host).join("var/lib/strongroom/coordinator");
    for host in ["10.0.0.1", "10.0.0.2", "10.0.0.3"] {
        std::fs::remove_dir_all(state(host)).expect("removed");
    }
    let (config, data) =
        (state("10.0.0.1").join("coordinator.toml"), state("10.0.0.1").join("data"));
    let share = |n: u8| text(&site.home().join(format!("keys/share-{n}-of-5.age"))).to_owned();
    let mut variables = vec![
        ("BUCKET_URL", s3.url("old")),
        ("NEW_URL", s3.url("new")),
        ("CLUSTER", "harbour".to_owned()),
        ("NEW", "test".to_owned()),
        ("FINGERPRINT", verified["signer"].as_str().expect("a fingerprint").to_owned()),
        ("SHARE_1", share(1)),
        ("SHARE_2", share(2)),
        ("SHARE_3", share(3)),
        ("CONFIG", text(&config).to_owned()),
        ("DATA_DIR", text(&data).to_owned()),
        ("ADDRESS", site.ports[0].address()),
        ("FLAGS", "--no-wait --yes".to_owned()),
    ];
    set_variables(&mut site, &s3, &variables);
    let ids = |list: Value| -> Vec<Value> {
        list.as_array().expect("a list").iter().map(|it| it["point"].clone()).collect()
    };
    let backups = ids(site.json("strongroom backup list --from $BUCKET_URL").await);
    site.run("kubectl -n shop delete secret db").await;

    // The intruder uses the same account as the coordinators.
    let notes = directory.path().join("notes");
    for name in s3.objects("old").into_iter().chain(["old/generations/7".to_owned()]) {
        std::fs::create_dir_all(notes.join(&name).parent().expect("a parent")).expect("made");
        std::fs::write(notes.join(name), "pay us").expect("written");
    }
    s3.minio_client(&["cp", "--recursive", text(&notes.join("old")), "store/vault/"]);
    let suggested_time = async |command: &str| {
        let refused = site.try_run(command).await.stderr;
        eprintln!("{refused}");
        let (_, rest) = refused.split_once("`--bucket-at ").expect("a time is suggested");
        rest.split('`').next().expect("a time").to_owned()
    };
    let verify = "strongroom backup verify --all --from $BUCKET_URL";
    let in_place = recover.replace(r#"--bucket-at "$TIME" --into "$NEW_URL""#, "");
    let time = suggested_time(verify).await;
    assert_eq!(suggested_time(&in_place).await, time);
    s3.minio_client(&["rm", "--recursive", "--force", "store/vault/old/"]);
    assert!(s3.objects("old").is_empty());
    assert_eq!(suggested_time(verify).await, time);
    assert_eq!(suggested_time(&in_place).await, time);
    let versions = || s3.minio_client(&["ls", "--recursive", "--versions", "store/vault/old/"]);
    let damaged = versions();
    variables.push(("TIME", time));
    set_variables(&mut site, &s3, &variables);

    // One command restores the cluster, even without a login.
    site.run(&format!("STRONGROOM_USER_DIR=none {restore}")).await;
    assert_eq!(site.run(PASSWORD).await, "hunter2");

    assert_eq!(ids(site.json(list).await), backups);
    let unknown = site.try_run(&list.replace("list", "show harbour@999")).await;
    site.run(&recommended(&unknown.stderr, "backup list")).await;
    let key = "--share $SHARE_1 --share $SHARE_2 --share $SHARE_3";
    for search in ["find db", "history secret/db"] {
        let found =
            site.json(&list.replace("backup list", &format!("{search} -n shop {key}"))).await;
        let command = recommended(&found.to_string().replace('"', "`"), "restore");
        site.run(&format!("{command} --dry-run")).await;
    }

    let refuse = async |command: &str, code, part: &str| {
        site.try_run(&format!("{command} -o json")).await.assert_refused(command, code, &[part]);
    };
    refuse(&format!("NEW_URL=$BUCKET_URL/new; {recover}"), Code::InvalidArgument, "overlap").await;
    refuse(&format!("TIME=now; {recover}"), Code::NothingMatches, "`--bucket-at ").await;
    site.run(r#"printf '[snapshots]\nto = "%s/daily"\n' "$BUCKET_URL" > old.toml"#).await;
    refuse(&format!("{recover} --settings old.toml"), Code::InvalidArgument, "snapshots.to").await;
    refuse(&format!("FLAGS=; {recover}"), Code::InvalidArgument, "--yes").await;
    assert!(s3.objects("new").is_empty());
    refuse(
        &format!("{recover_with_helm} --yes"),
        Code::NothingMatches,
        "--set bucket.url=s3://vault/new",
    )
    .await;
    // This is the state of an interrupted copy.
    let copied = s3.objects("new");
    s3.remove("new/copy/finished");
    s3.remove(&copied[0]);
    refuse(&format!("TIME=1h; {recover}"), Code::AlreadyExists, "--bucket-at").await;
    refuse(&format!("BUCKET_URL=$NEW_URL; {in_place}"), Code::Conflict, "unfinished").await;

    let start = async {
        until_true("the command has written the config", async || config.exists()).await;
        site.page.shell("10.0.0.1", "systemctl start strongroom-coordinator").await.success()
    };
    let _ = tokio::join!(site.run(recover), start);
    assert_eq!(site.json(recover).await["restored_before"], true);
    assert_eq!(ids(site.json("strongroom backup list").await), backups);
    site.run("strongroom backup verify --all").await;
    site.start_agent().await;
    let newest = site.back_up().await;
    site.run(&format!("strongroom backup verify harbour@{newest} --from $NEW_URL")).await;
    // `script` takes the exit of any child for that of its command, so its input must not be a process substitution.
    let shown = site
        .run(&format!("printf 'y\\n%.0s' 1 2 3 4 5 | NO_COLOR=1 script -qec '{finish}' /dev/null"))
        .await;
    assert!(
        shown.contains("decrypted  harbour@") && shown.contains("your personal key"),
        "{shown}"
    );
    assert_eq!(versions(), damaged);
}
