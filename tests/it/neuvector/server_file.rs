//! Tests `restore --from` with the files that NeuVector writes itself, without a fleet.

use std::path::Path;

use neuvector_mock::{EXAMPLE_PASSWORD, InitialState};
use proto_types::Code;
use serde_json::Value;
use tests::cli::CliOutput;
use tests::servers::neuvector::{NeuVector, STORE_SECRET};
use tests::{Cli, text};

use crate::neuvector::backup::{change, state};

async fn restore(neuvector: &NeuVector, file: &Path, parts: &[&[&str]]) -> CliOutput {
    let (admin, safety) = (neuvector.admin(), neuvector.directory().join("safety"));
    let target = ["--to-neuvector", "--kubeconfig", text(&admin), "--safety-dir", text(&safety)];
    let words = [&["restore", "--from", text(file)][..], &target, &parts.concat()].concat();
    Cli::without_user().run(&words).await
}

#[tests::second_tier]
async fn neuvector_volume_is_restored_with_the_usual_checks_and_undo() {
    let test = "neuvector_volume_is_restored_with_the_usual_checks_and_undo";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    let [files, secret, password] =
        ["volume", "secret.json", "password"].map(|name| neuvector.directory().join(name));
    neuvector.controller().await.write_volume(&files);
    std::fs::write(&secret, neuvector.server.get(STORE_SECRET).await.to_string()).expect("a file");
    std::fs::write(&password, EXAMPLE_PASSWORD).expect("a file");
    change(&neuvector, "server/ldap1", |server| *server = Value::Null).await;

    let login = ["--neuvector-password-file", text(&password)];
    let done = restore(&neuvector, &files, &[&login]).await;
    done.assert_refused("no Secret", Code::KeyMissing, &["--neuvector-secret"]);
    let access = [&login[..], &["--neuvector-secret", text(&secret)]].concat();
    restore(&neuvector, &files, &[&access, &["--include", "server/ldap1"]]).await.success();
    assert!(state(&neuvector).await.contains_key("server/ldap1"));

    change(&neuvector, "group/quay-web", |group| *group = Value::Null).await;
    change(&neuvector, "server/ldap1", |server| {
        server["enable"] = (server["enable"] != true).into()
    })
    .await;
    restore(&neuvector, &files, &[&access]).await.assert_refused("live data", Code::Conflict, &[]);
    restore(&neuvector, &files, &[&access, &["--on-conflict", "overwrite"]]).await.success();
    assert!(state(&neuvector).await.contains_key("group/quay-web"));
    let undo = [&["undo", "--yes", "--on-conflict", "overwrite"][..], &login].concat();
    Cli::without_user().run(&undo).await.success();
    assert!(!state(&neuvector).await.contains_key("group/quay-web"));
}

#[tests::second_tier]
async fn neuvector_exports_of_a_real_controller_are_restored_into_empty_controllers() {
    let test = "neuvector_exports_of_a_real_controller_are_restored_into_empty_controllers";
    let data = tests::skip::data("neuvector").inspect_err(|reason| tests::skip::skip(test, reason));
    let Ok(data) = data else { return };
    let Some(neuvector) = NeuVector::install(test, InitialState::Empty).await else { return };
    let (file, password) =
        (data.join("small/full.conf.gz"), neuvector.directory().join("password"));
    std::fs::write(&password, "Quiet-Harbour-26").expect("a file");
    let [secret, other] = ["small", "wrapped"].map(|set| data.join(set).join("store-secret.json"));
    let (login, named) =
        (["--neuvector-password-file", text(&password)], ["--into-cluster", "test"]);
    let done =
        restore(&neuvector, &file, &[&login, &named, &["--neuvector-secret", text(&other)]]).await;
    done.assert_refused("another Secret", Code::WrongKey, &["--neuvector-secret"]);
    let access = [&login[..], &["--neuvector-secret", text(&secret)]].concat();
    let done = restore(&neuvector, &file, &[&access]).await;
    done.assert_refused("an unknown cluster", Code::WrongCluster, &["--into-cluster test"]);

    let report = restore(&neuvector, &file, &[&access, &named]).await.success().json();
    assert!(report["report"]["compared"].as_u64() > Some(20), "{report}");
    assert!(neuvector.admission_survives_restart().await);
    // The Secret now identifies the cluster. The API's form of the export has the same content.
    let plan =
        restore(&neuvector, &data.join("small/full.multipart"), &[&access, &["--diff"]]).await;
    let totals = plan.success().json()["totals"].take();
    assert_eq!([&totals["create"], &totals["conflict"]], [0, 0], "{totals}");
}
