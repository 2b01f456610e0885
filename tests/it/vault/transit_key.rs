//! Runs the manual's steps for recovering one transit key.

use std::os::unix::fs::symlink;

use serde_json::{Value, json};
use tests::host::binary::strongroom;
use tests::servers::peers;
use tests::servers::vault::{VERSIONS, Vault, VaultClusterOptions};
use tests::{Runbook, text};

use crate::vault::backup::{back_up_complete, kek_flag, start_vault};

#[tests::second_tier]
async fn vault_transit_key_is_recovered_through_a_spare() {
    let test = "vault_transit_key_is_recovered_through_a_spare";
    if let Err(reason) = tests::skip::programs(&["jq"]) {
        tests::skip::skip(test, &reason);
        return;
    }
    let Some((vault, fleet, agent)) = start_vault(test).await else { return };
    let Some(spare) = Vault::empty(test, VaultClusterOptions::default()).await else { return };
    vault.call("POST", "sys/mounts/transit", json!({"type": "transit"})).await;
    let mut ciphertexts = Vec::new();
    for step in ["transit/keys/orders", "transit/keys/orders/rotate"] {
        vault.call("POST", step, json!({})).await;
        let made = vault.call("POST", "transit/encrypt/orders", json!({"plaintext": "b25l"})).await;
        ciphertexts.push(made["data"]["ciphertext"].clone());
    }
    let backup = format!("{}@{}", agent.cluster, back_up_complete(&agent).await);
    vault.call("POST", "transit/keys/orders/config", json!({"deletion_allowed": true})).await;
    vault.call("DELETE", "transit/keys/orders", Value::Null).await;
    vault.put("secret/later", json!({"is": "kept"})).await;

    let [bin, work] = [(); 2].map(|()| tempfile::tempdir().expect("a directory can be made"));
    let program = peers::server("vault", VERSIONS[0]).expect("it has started");
    symlink(program, bin.path().join("vault")).expect("a link");
    symlink(strongroom(), bin.path().join("strongroom")).expect("a link");
    let path = format!("{}:{}", text(bin.path()), std::env::var("PATH").unwrap_or_default());
    let (kek, live_address, spare_address) = (kek_flag(&agent), vault.address(0), spare.address(0));
    let variables = [
        ("PATH", path.as_str()),
        ("VAULT_ADDR", &live_address),
        ("VAULT_TOKEN", &vault.root),
        ("POINT", &backup),
        ("DECRYPT", &kek),
        ("MOUNT", "transit"),
        ("KEY", "orders"),
        ("SPARE", &spare_address),
        ("WORK", text(work.path())),
    ];
    let mut page = Runbook::open(&fleet, "vault.md#recover-one-transit-key", &fleet.addresses());
    for expected in ["all equal", "transit/restore/orders"] {
        let printed = page.run(&variables).await;
        assert!(printed.contains(expected), "{printed}");
    }
    page.finish();

    for ciphertext in ciphertexts {
        let body = json!({"ciphertext": ciphertext});
        let decrypted = vault.call("POST", "transit/decrypt/orders", body).await;
        assert_eq!(decrypted["data"]["plaintext"], "b25l");
    }
    let key = vault.call("GET", "transit/keys/orders", Value::Null).await;
    for setting in ["exportable", "allow_plaintext_backup"] {
        assert_eq!(key["data"][setting], false, "{setting}");
    }
    assert_eq!(vault.get("secret/later").await["is"], "kept");
}
