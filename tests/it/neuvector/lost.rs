//! Tests recovery after all NeuVector controllers have stopped, against a real API server: manual
//! restore, automatic restore by the agent, restore through the persistent volume, and restore into
//! another cluster.

use std::time::Duration;

use neuvector_mock::{EXAMPLE_PASSWORD, Fault, InitialState};
use proto_types::Code;
use serde_json::json;
use tests::servers::neuvector::{DEFINITION, NeuVector, RULES, STORE_SECRET, rule};
use tests::wait::{until_true, until_with_timeout};
use tests::{Agent, Fleet, Runbook, text};

use crate::bucket::reader::lose_coordinators;
use crate::kubernetes::backup::{account_with_permissions, items, newest};
use crate::neuvector::backup::{
    OBJECTS, change, enroll_with, find_finding, restore_to_neuvector, state, table,
};
use crate::vault::backup::{back_up_complete, enroll_agent, kek_flag, restore};

/// Controllers count as stopped only after 15 s, each start takes seconds, and the test machine may
/// be busy.
const DEADLINE: Duration = Duration::from_secs(180);
const INIT: &str = "/api/v1/namespaces/neuvector/configmaps/neuvector-init";

async fn port_of(neuvector: &NeuVector, name: &str) -> String {
    let rule =
        neuvector.server.request("GET", &format!("{RULES}/{name}"), None).await.unwrap_or_default();
    rule["spec"]["ingress"][0]["ports"].as_str().unwrap_or_default().to_owned()
}

#[tests::second_tier]
async fn operations_neuvector_lost_is_restored_to_an_earlier_backup() {
    let Some(neuvector) = NeuVector::install(
        "operations_neuvector_lost_is_restored_to_an_earlier_backup",
        InitialState::Example,
    )
    .await
    else {
        return;
    };
    let server = &neuvector.server;
    server.create(RULES, &rule("edge", 80)).await;
    let init = json!({"metadata": {"name": "neuvector-init"}, "data": {"sysinitcfg.yaml": "{}"}});
    server.create("/api/v1/namespaces/neuvector/configmaps", &init).await;
    let (fleet, agent) = enroll_with(&neuvector, "").await;
    let mut moments = Vec::new();
    for number in 1..=10_u64 {
        let (group, password) = (
            format!("crew-{number}"),
            neuvector.controller().await.encrypt(&format!("bind-{number}")),
        );
        let mut new = state(&neuvector).await["group/quay-web"].clone();
        new["name"] = group.clone().into();
        change(&neuvector, &format!("group/{group}"), |value| *value = new).await;
        change(&neuvector, "policy/default/rule/2", |rule| {
            rule["ports"] = format!("tcp/{number}").into()
        })
        .await;
        change(&neuvector, "policy/default/ziprules", |heads| {
            heads.as_array_mut().expect("a list").rotate_left(1)
        })
        .await;
        change(&neuvector, "server/ldap1", |ldap| ldap["ldap"]["bind_password"] = password.into())
            .await;
        if number == 7 {
            server.apply(&format!("{RULES}/edge"), &rule("edge", 443)).await;
            server.create(RULES, &rule("late", 22)).await;
        }
        moments.push((back_up_complete(&agent).await, state(&neuvector).await));
    }
    let (keys, (backup, fourth)) = (neuvector.keys().await, moments.swap_remove(3));
    assert!(fourth.contains_key("group/crew-4") && !fourth.contains_key("group/crew-5"));

    // Stop all controllers, wipe the volume except for one file, and delete the Secret and the
    // custom resources.
    let volume = fleet.scratch("volume");
    let files = volume.join("config/backup");
    std::fs::create_dir_all(&files).expect("a directory can be made");
    std::fs::write(files.join("version.backup"), "{\"version\":\"v5.6.0\",\"kv_version\":\"1\"}\n")
        .expect("a file");
    neuvector.configure_next_start(|next| (next.fails, next.volume) = (true, Some(files.clone())));
    neuvector.kill().await;
    for path in [STORE_SECRET, DEFINITION, INIT] {
        server.delete(path).await;
    }
    until_with_timeout(DEADLINE, "that they stopped is told", async || {
        find_finding(&agent, "controller-stopped").await
    })
    .await;
    neuvector.configure_next_start(|next| next.fails = false);
    let empty = until_with_timeout(DEADLINE, "that they are empty is told", async || {
        find_finding(&agent, "controller-empty").await
    })
    .await;
    assert!(
        empty["remedy"].as_str().is_some_and(|remedy| remedy.contains("--to-neuvector")),
        "{empty}"
    );
    assert_ne!(neuvector.keys().await, keys);
    // A real controller that starts on such a volume never creates these keys.
    for key in ["compliance/profile/default", "vulnerability/profile/default"] {
        change(&neuvector, key, |value| *value = json!(null)).await;
    }

    // Restore with only the permissions that `agent rbac --restore` prints.
    let source = "include = [\"core/ConfigMap/none/none\"]\n[[sources]]\nkind = \"neuvector\"\napi_key_file = \"any\"\n";
    let (kubeconfig, _) =
        account_with_permissions(server, &agent.cli, "restorer", source, &["--restore"]).await;
    let (kek, name, work) =
        (kek_flag(&agent), format!("{}@{backup}", agent.cluster), fleet.scratch("work"));
    let variables = [
        ("CLUSTER", &*agent.cluster),
        ("POINT", &name),
        ("DECRYPT", &kek),
        ("FROM", ""),
        ("KUBECONFIG", text(&kubeconfig)),
        ("WORK", text(&work)),
        ("VOLUME", text(&volume)),
    ];
    let mut page =
        Runbook::open(&fleet, "neuvector.md#restore-a-lost-neuvector", &fleet.addresses());
    assert!(page.run(&variables).await.contains(" complete"));
    let plan = page.run(&variables).await;
    assert!(plan.contains("NvClusterSecurityRule/late"), "{plan}");
    assert!(plan.contains("neuvector-init can override"), "{plan}");
    assert_eq!(neuvector.starts(), 2);
    // Empty controllers delete a resource that uses a webhook, so the restore must create it again.
    let reject = async {
        let edge = format!("{RULES}/edge");
        until_true("the resource is restored", async || server.has(&edge).await).await;
        server.delete(&edge).await;
    };
    let (printed, ()) = tokio::join!(Box::pin(page.run(&variables)), Box::pin(reject));
    assert!(
        printed.contains("all equal") && printed.contains("all controller pods were replaced"),
        "{printed}"
    );
    assert_eq!(state(&neuvector).await, fourth);
    assert_eq!((neuvector.keys().await, neuvector.starts()), (keys.clone(), 3));
    assert_eq!(
        [port_of(&neuvector, "edge").await, port_of(&neuvector, "late").await],
        ["tcp/80", ""]
    );
    // The second import is empty. It makes the controller read the custom resources.
    assert_eq!(
        neuvector.controller().await.imports().iter().map(Vec::len).collect::<Vec<_>>(),
        [3, 0]
    );
    assert!(server.has(INIT).await && neuvector.admission_survives_restart().await);
    back_up_complete(&agent).await;
    until_true("it is not empty any more", async || {
        find_finding(&agent, "controller-empty").await.is_none()
    })
    .await;

    // Repeat the restore through the volume.
    neuvector.scale(0).await;
    server.delete(STORE_SECRET).await;
    let admin = neuvector.admin();
    let variables = [&variables[..], &[("KUBECONFIG", text(&admin))]].concat();
    page.run(&variables).await;
    assert!(page.run(&variables).await.contains("must contain key 1 before"));
    neuvector.scale(3).await;
    let printed = page.run(&variables).await;
    assert!(
        printed.contains("0 to create, 0 to overwrite") && printed.contains("0 in conflict"),
        "{printed}"
    );
    page.finish();
    assert!(neuvector.controller().await.imports().is_empty());
    assert_eq!(state(&neuvector).await["policy/default/rule/2"], fourth["policy/default/rule/2"]);
    assert_eq!(neuvector.keys().await, keys);
}

#[tests::second_tier]
async fn invariant_e1_a_neuvector_confirmed_empty_is_auto_restored() {
    let Some(neuvector) = NeuVector::install(
        "invariant_e1_a_neuvector_confirmed_empty_is_auto_restored",
        InitialState::Example,
    )
    .await
    else {
        return;
    };
    let server = &neuvector.server;
    server.create(RULES, &rule("edge", 80)).await;
    let (_fleet, agent) = enroll_with(&neuvector, "auto_restore = \"on_empty\"\n").await;
    let (backup, then, keys) =
        (back_up_complete(&agent).await, state(&neuvector).await, neuvector.keys().await);
    until_with_timeout(DEADLINE, "the advice is told", async || {
        find_finding(&agent, "controller-not-spread").await
    })
    .await;
    assert!(find_finding(&agent, "controller-no-volume").await.is_none());
    let asked = async |times: usize| {
        let looks = async || {
            neuvector
                .controller()
                .await
                .requests()
                .iter()
                .filter(|request| *request == "GET /v1/eula")
                .count()
        };
        until_true("the agent has looked", async || looks().await >= times).await;
    };

    // The controllers restart immediately with a new Secret, and the check for an empty
    // configuration fails.
    server.delete(STORE_SECRET).await;
    server.delete(&format!("{RULES}/edge")).await;
    until_true("a point has the loss", async || {
        !items(&agent).await.iter().any(|(path, _)| path.ends_with("/edge"))
    })
    .await;
    neuvector.configure_next_start(|next| next.faults = vec![Fault::EulaBroken(true)]);
    neuvector.kill().await;
    neuvector.await_start(2).await;
    // Five checks take longer than the agent waits before it restores an empty controller.
    asked(5).await;
    assert!(
        !neuvector.controller().await.requests().iter().any(|request| request.starts_with("POST"))
    );

    // The first import purges all users and then fails.
    neuvector.configure_next_start(|next| next.faults = vec![Fault::ImportFailsAfter { pairs: 1 }]);
    neuvector.controller().await.fault(Fault::EulaBroken(false));
    let finding = until_with_timeout(DEADLINE, "the restore is told", async || {
        find_finding(&agent, "controller-restored").await
    })
    .await;
    assert!(finding["severity"] == "warning", "{finding}");
    assert!(finding["message"].to_string().contains(&format!("backup {backup}")), "{finding}");
    assert_eq!(state(&neuvector).await, then);
    assert_eq!((neuvector.keys().await, neuvector.starts()), (keys, 4));
    assert_eq!(port_of(&neuvector, "edge").await, "tcp/80");
    assert!(neuvector.admission_survives_restart().await);
    assert_eq!(neuvector.controller().await.imports().len(), 1);
    let lease = server
        .get("/apis/coordination.k8s.io/v1/namespaces/default/leases/strongroom-restore")
        .await;
    assert!(lease["metadata"]["annotations"]["strongroom-epoch"].is_string(), "{lease}");
}

#[tests::second_tier]
async fn invariant_e1_a_neuvector_with_data_is_not_overwritten() {
    let Some(neuvector) = NeuVector::install(
        "invariant_e1_a_neuvector_with_data_is_not_overwritten",
        InitialState::Empty,
    )
    .await
    else {
        return;
    };
    // All users log in by other means, so `admin` permanently keeps the bootstrap password.
    let (_fleet, agent) = enroll_with(&neuvector, "auto_restore = \"on_empty\"\n").await;
    change(&neuvector, "registry/theirs", |value| *value = json!({"name": "theirs"})).await;
    for key in ["apikey/reader", "apikey/admin"] {
        change(&neuvector, key, |value| *value = json!(null)).await;
    }
    let volume = neuvector.directory().join("volume");
    neuvector.controller().await.write_volume(&volume);
    neuvector.configure_next_start(|next| next.volume = Some(volume));
    neuvector.kill().await;
    let failed = until_with_timeout(DEADLINE, "it has looked", async || {
        find_finding(&agent, "controller-restore-failed").await
    })
    .await;
    assert!(failed["message"].to_string().contains("CONFLICT"), "{failed}");
    assert_eq!((neuvector.starts(), neuvector.controller().await.imports().len()), (2, 0));
    assert!(state(&neuvector).await.contains_key("registry/theirs"));
}

#[tests::second_tier]
async fn neuvector_whose_objects_are_auto_restored_keeps_its_secret() {
    let Some(neuvector) = NeuVector::install(
        "neuvector_whose_objects_are_auto_restored_keeps_its_secret",
        InitialState::Empty,
    )
    .await
    else {
        return;
    };
    neuvector.server.create(RULES, &rule("edge", 80)).await;
    let tables = format!(
        "[[sources]]\nkind = \"kubernetes\"\nkubeconfig = {:?}\n{OBJECTS}\
         [[sources.controllers]]\nname = \"nv\"\nworkload = \"apps/Deployment/neuvector/neuvector-controller-pod\"\n\
         vendor = \"neuvector\"\nauto_restore = \"on_empty\"\n",
        neuvector.admin()
    );
    let (_fleet, agent) = enroll_agent(&tables).await;
    back_up_complete(&agent).await;
    neuvector.configure_next_start(|next| next.fails = true);
    neuvector.kill().await;
    until_with_timeout(DEADLINE, "that they stopped is told", async || {
        find_finding(&agent, "controller-stopped").await
    })
    .await;
    for path in [STORE_SECRET, &format!("{RULES}/edge"), &INIT.replace("init", "custom-rules")] {
        neuvector.server.delete(path).await;
    }
    neuvector.configure_next_start(|next| next.fails = false);
    until_with_timeout(DEADLINE, "the restore is told", async || {
        find_finding(&agent, "controller-restored").await
    })
    .await;
    assert_eq!(port_of(&neuvector, "edge").await, "tcp/80");
    let keys = neuvector.keys().await;
    neuvector.put_keys(&keys).await;
    assert!(neuvector.admission_survives_restart().await);
}

#[tests::second_tier]
async fn neuvector_restore_into_another_cluster_requires_its_name() {
    let test = "neuvector_restore_into_another_cluster_requires_its_name";
    let Some(lost) = NeuVector::install(test, InitialState::Example).await else { return };
    lost.server.create(RULES, &rule("edge", 80)).await;
    let (_fleet, mut agent) = enroll_with(&lost, "").await;
    let (backup, then, keys) =
        (back_up_complete(&agent).await, state(&lost).await, lost.keys().await);
    agent.kill();
    drop(lost);
    let new = NeuVector::install(test, InitialState::Empty).await.expect("it started once");
    new.scale(0).await;
    restore_to_neuvector(&new, &agent, backup, &[]).await.assert_refused(
        "unnamed",
        Code::WrongCluster,
        &["--into-cluster test", "SAML"],
    );
    let named = ["--into-cluster", "test"];
    // The existing Secret has a different key, and it is unknown what data that key encrypts.
    restore_to_neuvector(&new, &agent, backup, &named).await.assert_refused(
        "another key",
        Code::WrongKey,
        &["key 1"],
    );
    new.server.delete(STORE_SECRET).await;
    restore_to_neuvector(&new, &agent, backup, &named).await.assert_refused(
        "none runs",
        Code::Unavailable,
        &["neuvector-controller-pod"],
    );
    assert_eq!((new.keys().await, port_of(&new, "edge").await), (keys, "tcp/80".to_owned()));
    new.scale(3).await;
    let part = [&named[..], &["--include", "group/quay-web"]].concat();
    restore_to_neuvector(&new, &agent, backup, &part).await.assert_refused(
        "a part",
        Code::Conflict,
        &["--include"],
    );
    let report = restore_to_neuvector(&new, &agent, backup, &named).await.success().json();
    assert!(report["warnings"].to_string().contains("SAML"), "{report}");
    assert_eq!((state(&new).await, new.starts()), (then.clone(), 2));

    // The Secret was replaced after the controllers had started with one that they generated.
    let keys = new.keys().await;
    new.server.delete(STORE_SECRET).await;
    new.kill().await;
    new.await_start(3).await;
    new.put_keys(&keys).await;
    assert!(!new.admission_survives_restart().await);
    let admin = new.admin();
    let both = [
        "--to-neuvector",
        "--to-kubernetes",
        "--on-conflict",
        "skip",
        "--kubeconfig",
        text(&admin),
    ];
    restore(&agent, backup, &[&both[..], &named].concat()).await.success();
    assert!(new.starts() == 4 && new.admission_survives_restart().await);

    // Authenticate with a password when no API key is left.
    for key in ["apikey/reader", "apikey/admin"] {
        change(&new, key, |value| *value = json!(null)).await;
    }
    let password = new.directory().join("password");
    std::fs::write(&password, format!("\u{feff}{EXAMPLE_PASSWORD}\r\n"))
        .expect("a file can be made");
    restore_to_neuvector(
        &new,
        &agent,
        backup,
        &[&named[..], &["--neuvector-password-file", text(&password)]].concat(),
    )
    .await
    .success();
    assert_eq!((state(&new).await, new.controller().await.sessions()), (then, 0));
}

#[tests::second_tier]
async fn operations_neuvector_lost_with_the_coordinators() {
    let test = "operations_neuvector_lost_with_the_coordinators";
    let Some(neuvector) = NeuVector::install(test, InitialState::Example).await else { return };
    let (mut fleet, admin) = (Fleet::start_single().await, neuvector.admin());
    let tables = format!(
        "[[sources]]\nkind = \"kubernetes\"\nkubeconfig = {admin:?}\n{OBJECTS}{}",
        table(&neuvector).await
    );
    let (work, volume) = (fleet.scratch("work"), fleet.scratch("volume"));
    let mut agent = Agent::enroll_with(&fleet, "harbour", &work, &tables).await;
    until_true("the watcher's first backup", async || newest(&agent).await > 0).await;
    let (backup, then) =
        (format!("harbour@{}", back_up_complete(&agent).await), state(&neuvector).await);
    let access = lose_coordinators(&mut fleet, &mut agent).await;
    neuvector.server.delete(STORE_SECRET).await;
    neuvector.kill().await;
    neuvector.await_start(2).await;

    let mut variables = vec![
        ("POINT", &*backup),
        ("KUBECONFIG", text(&admin)),
        ("WORK", text(&work)),
        ("VOLUME", text(&volume)),
    ];
    variables.extend(access.iter().map(|(name, value)| (*name, value.as_str())));
    let mut page = Runbook::open(&fleet, "neuvector.md#restore-a-lost-neuvector", &[]);
    for expected in [" complete", "to create", "all equal"] {
        let printed = page.run(&variables).await;
        assert!(printed.contains(expected), "{printed}");
    }
    assert_eq!(state(&neuvector).await, then);

    neuvector.scale(0).await;
    neuvector.server.delete(STORE_SECRET).await;
    page.run(&variables).await;
    page.run(&variables).await;
    neuvector.configure_next_start(|next| next.volume = Some(volume.join("config/backup")));
    neuvector.scale(3).await;
    assert!(page.run(&variables).await.contains("0 to create, 0 to overwrite"));
    page.finish();
}
