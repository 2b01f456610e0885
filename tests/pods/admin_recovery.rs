//! A sole admin gets back in with the shares, after the certificate has expired or the laptop is lost.

use base64::prelude::{BASE64_STANDARD, Engine};
use client::access::LoadedRecoveryKey;
use client::keyring::recovery::ProvidedShare;
use proto_types::env::{Clock, SystemClock};
use proto_types::{AdminAdmission, Code, LogTime};
use serde_json::{Value, json};
use tests::cli::runbook::section_blocks;

use crate::fleet::{CLUSTER, items, text};
use crate::scenario::Scenario;

const LOGIN: &str = "strongroom login --namespace strongroom --shares";
const SECRET: &str = "-n strongroom secret strongroom-bootstrap";

/// Answers the prompts of `script`, with the shares in `directory`.
fn with_shares(script: &str, directory: &str) -> String {
    let flags = [1, 2, 3].map(|number| format!("--share {directory}/share-{number}-of-5.txt"));
    script.replace("--shares", &flags.join(" ")).replace("--all", "--all --yes")
}

/// Returns the command in backticks that starts with `start`.
#[track_caller]
fn recommended<'a>(message: &'a str, start: &str) -> &'a str {
    message.split('`').find(|it| it.starts_with(start)).unwrap_or_else(|| panic!("{message}"))
}

/// Deletes a Secret, and restores it with the personal key in `user_dir`.
fn assert_restores(scenario: &Scenario, user_dir: &str) {
    let password = scenario.run(&format!(
        "kubectl -n shop delete secret db >&2
         strongroom restore {CLUSTER}@1 secret/db -n shop --to-kubernetes --user-dir {user_dir} >&2
         kubectl -n shop get secret db -o 'jsonpath={{.data.password}}' | base64 -d"
    ));
    assert_eq!(password, "original");
}

/// Writes a request to the bootstrap Secret, and returns the leader's response.
fn respond(scenario: &Scenario, request: &Value) -> Value {
    scenario.write("patch.json", json!({"stringData": {"admission.test": request.to_string()}}));
    scenario.run(&format!("kubectl patch {SECRET} --patch-file patch.json"));
    let read = format!(r"kubectl get {SECRET} -o 'jsonpath={{.data.admission\.test}}' | base64 -d");
    scenario.until("a response", || {
        Some(scenario.attempt(&read).success().json()).filter(|it| it["request"].is_null())
    })
}

#[test]
fn shares_get_a_sole_admin_back_in() {
    let Some(scenario) = Scenario::start() else { return };
    let login = with_shares(LOGIN, "keys");
    scenario.create_namespace("shop");
    scenario.run("kubectl -n shop create secret generic db --from-literal password=original");
    scenario.start_fleet(1, "");
    assert_eq!(scenario.json(&login)["admin_recovered"], false, "the login still works");
    scenario.protect_cluster("");
    scenario.run(&with_shares("strongroom access grant admin --all --shares", "keys"));

    // Neither the shares nor control of the coordinators is enough alone.
    scenario.run(
        "strongroom key init --out other
         kubectl -n strongroom create role reader --verb get --resource secrets,configmaps
         kubectl -n strongroom create role forwarder --verb get,create --resource pods/portforward
         kubectl -n strongroom create serviceaccount reader
         for role in reader forwarder; do
             kubectl -n strongroom create rolebinding $role --role $role --serviceaccount strongroom:reader
         done
         kubectl config view --raw --minify --flatten > reader.yaml
         token=$(kubectl -n strongroom create token reader)
         kubectl --kubeconfig reader.yaml config set-credentials reader --token $token
         kubectl --kubeconfig reader.yaml config set-context --current --user reader",
    );
    for (command, code, part) in [
        (LOGIN.replace(" --shares", ""), Code::PermissionDenied, "--shares"),
        (with_shares(LOGIN, "other"), Code::WrongKey, "fleet's recovery key"),
        (format!("{login} --kubeconfig reader.yaml"), Code::PermissionDenied, "cannot update"),
    ] {
        let refused = scenario.attempt(&format!("{command} --user-dir new -o json"));
        refused.assert_refused(&command, code, &[part]);
    }
    assert!(!scenario.run("strongroom finding list").contains("admin-recovered"));

    // The only admin's certificate expires.
    scenario
        .install_coordinators("--wait --set replicas=1,settings.certificates.operator_seconds=6");
    let token = text(&scenario.json("strongroom user add admin --role admin --again")["token"]);
    scenario.run(&format!("strongroom user enroll {token}"));
    let expiry = SystemClock.now().plus_millis(7000);
    scenario.install_coordinators("--wait --set replicas=1");
    scenario.until("the expiry", || (SystemClock.now() > expiry).then_some(()));
    let expired = scenario.attempt("strongroom status -o json");
    expired.assert_refused("status", Code::Unauthenticated, &["expired"]);
    let help = expired.error().1;
    let command = with_shares(recommended(&help, "strongroom login --namespace"), "keys");
    let recovered = scenario.attempt(&command).success();
    assert!(recovered.stdout.contains("as user admin with the admin role"), "{recovered:?}");
    assert_restores(&scenario, ".config/strongroom");
    scenario.run(recommended(&recovered.stderr, "strongroom finding clear"));

    // The laptop is lost.
    let page = section_blocks("users.md", "Recover admin access");
    let follow = |step: usize| {
        let variables = "export STRONGROOM_USER_DIR=new NAMESPACE=strongroom ADMIN=admin-2";
        scenario
            .attempt(&format!("{variables}\n{}", with_shares(&page[step].text, "keys")))
            .success()
    };
    let watch = scenario
        .spawn(&format!(r#"kubectl get {SECRET} -w -o 'jsonpath={{.data}}{{"\n"}}' > versions"#));
    scenario.until_output("cat versions", "login-used");
    let login = follow(0);
    assert!(login.stdout.contains("as user admin-2 with the admin role"), "{login:?}");
    drop(watch);
    assert!(!scenario.run(&format!("kubectl get {SECRET} -o yaml")).contains("admission."));
    assert!(scenario.run("strongroom finding list").contains("admin-recovered"));
    let _ = (follow(1), follow(2));
    assert_restores(&scenario, "new");

    // A backup of the Secret has a request that was used, or has expired.
    let versions = scenario.run("cat versions");
    let entries = versions.split('"').filter_map(|it| BASE64_STANDARD.decode(it).ok());
    let mut entries = entries.filter_map(|it| serde_json::from_slice::<Value>(&it).ok());
    let used = entries.find(|it| it["request"].is_object()).expect("a request");
    let fleet =
        scenario.run("kubectl -n strongroom get configmap strongroom-fleet -o jsonpath={.data.id}");
    let shares = [1, 2, 3].map(|number| {
        ProvidedShare::read(&scenario.path(&format!("keys/share-{number}-of-5.txt"))).unwrap()
    });
    let recovery = LoadedRecoveryKey::from_shares(&shares).unwrap();
    let now = SystemClock.now();
    let request = |signed: LogTime, stated: LogTime| {
        let (fleet, token) = (fleet.parse().unwrap(), [7; 32]);
        let admission = AdminAdmission { fleet, token, expires: Some(signed), name: String::new() };
        let signature = hex::encode(recovery.secret().sign_admission(&admission));
        let (token, expires_ms) = (hex::encode(token), stated.as_millis());
        json!({"request": {"token": token, "expires_ms": expires_ms, "name": "", "signature": signature}})
    };
    let [past, soon, late] =
        [now.minus_millis(60_000), now.plus_millis(600_000), now.plus_millis(86_400_000)];
    for (request, reason) in [
        (used, "already been used"),
        (request(past, past), "has expired"),
        (request(late, late), "a clock is wrong"),
        (request(past, soon), "not signed"),
    ] {
        let response = respond(&scenario, &request);
        assert!(text(&response["refused"]["message"]).contains(reason), "{response}");
    }
    let events = scenario.json("strongroom audit list --action recover-admin --user-dir new");
    assert_eq!(items(&events).len(), 2, "{events}");
    assert_eq!(events[0]["actor"]["kind"], "console");
    assert!(!scenario.run("strongroom finding list").contains("admin-recovered"));

    // The lost laptop's login ends.
    let revoke = recommended(&login.stderr, "strongroom user revoke");
    scenario.run(&format!("export STRONGROOM_USER_DIR=new\n{revoke}"));
    assert_ne!(scenario.attempt("strongroom status").exit, 0);
}
