//! Tests the removal of the CRD that the chart of 0.5.0 installed for the kind `Restore`.

use serde_json::json;
use tests::cli::runbook::blocks;
use tests::host::binary::workspace;

use super::Site;

const FORMER_KIND: &str = r#"
sed '/^---/,$d; s/NamespaceRestore/Restore/g; s/namespacerestore/restore/g; s/nsrestore/srrestore/' \
    $DEPLOY/kubernetes/restore-crd.yaml | kubectl create -f -
kubectl wait crd --all --for condition=Established
echo '{apiVersion: strongroom.internal/v1, kind: Restore, metadata: {name: old}, spec: {dryRun: true}}' |
    kubectl -n shop create -f -"#;

#[tests::second_tier]
async fn former_kind_is_saved_and_deleted_without_a_finding() {
    let Some(site) = Site::start("former_kind_is_saved_and_deleted_without_a_finding").await else {
        return;
    };
    site.change(&format!("opt_in shop shop; set_value shop configmap web one{FORMER_KIND}")).await;
    let refused = site.attempt("install_chart --set restoreRequests.legacyKind=true").await;
    assert!(refused.exit != 0 && refused.stderr.contains("legacyKind"), "{refused:?}");

    let page =
        std::fs::read_to_string(workspace().join("docs/operations").join("upgrade.md")).unwrap();
    let blocks = blocks(&page);
    let removal = blocks.iter().find(|it| it.text.contains("delete crd restores."));
    let removal = &removal.expect("the upgrade deletes the CRD").text;
    site.change(&format!("{removal}\ngrep 'name: old' strongroom-restores.yaml")).await;
    site.request("shop", &json!({"dryRun": true}), "DryRun").await;
    let findings =
        site.agent.cli.json(&["finding", "list", "--cluster", &site.agent.cluster]).await;
    assert!(!findings.to_string().contains("source-mass-deletion"), "{findings:#}");
}
