//! Tests the `sso` and `notify` values against an HTTPS server outside the cluster.

use serde_json::json;
use tests::host::binary::workspace;

use crate::fleet::{CLUSTER, text};
use crate::scenario::{Scenario, or_skip};

#[test]
#[ignore = "slow; see docs/proof.md"]
fn pods_accept_sso_logins_and_send_notifications() {
    let Some(scenario) = Scenario::start() else { return };
    let Some(()) = or_skip(scenario.require_node_network()) else { return };
    let Some(package) = or_skip(tests::servers::peers::oidc_provider()) else { return };
    let address = scenario.node_address();
    let tls = rcgen::generate_simple_self_signed([address.clone()]).expect("a certificate");
    scenario.write("tls.crt", tls.cert.pem());
    scenario.write("tls.key", tls.signing_key.serialize_pem());
    let _server = scenario.spawn(&format!(
        "NODE_EXTRA_CA_CERTS=tls.crt exec node '{}' '{}' 9443 {address}",
        workspace().join("tests/peers/oidc-provider/server.mjs").display(),
        package.display()
    ));
    let issuer = format!("https://{address}:9443");
    let control = |name: &str, body: &str| {
        format!("curl -fsS --noproxy '*' --cacert tls.crt {issuer}/test/{name} --data-raw {body}")
    };
    scenario.until_output(&control("user", r#"'{"name": "ann", "groups": ["platform"]}'"#), "{}");

    scenario.run("kubectl -n strongroom create secret generic ca --from-file ca.crt=tls.crt");
    let ca = json!({"secretName": "ca", "key": "ca.crt"});
    let groups = json!([{"group": "platform", "role": "operator"}]);
    let values = json!({
        "sso": {"issuer": issuer, "client_id": "strongroom", "ca": ca, "groups": groups},
        "notify": [{"name": "ops", "url": format!("{issuer}/test/webhook"), "ca": ca}],
    });
    scenario.write("values", values);
    scenario.start_fleet(3, "-f values");

    // The command fails until the fleet has reached the feature level of SSO.
    let profile = text(&scenario.until_json("strongroom user profile", |_| true)["profile"]);
    let browse = control("browse", r#"'{"user": "ann", "url": "'"$1"'"}'"#);
    scenario.write("browser", format!("#!/bin/sh\n{browse}\n"));
    scenario.run("chmod +x browser");
    let login = scenario
        .json(&format!("BROWSER=./browser strongroom login --sso {profile} --user-dir ann"));
    assert!(login["role"] == "operator" && login["port_forward"].is_object(), "{login}");

    // Without a bucket, the first backup opens a finding.
    scenario.protect_cluster("");
    scenario.until_output(&control("webhook", "'{}'"), r#""kind":"backups-inside-cluster""#);
    assert_eq!(scenario.json("strongroom cluster list --user-dir ann")[0]["name"], CLUSTER);
}
