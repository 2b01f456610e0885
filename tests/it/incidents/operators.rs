//! Restores while operators are running. The stand-ins make the same decisions as the real controllers.

use std::time::Duration;

use serde_json::{Value, json};
use tests::KubeServer;

use crate::kubernetes::restore::outcome;
use crate::kubernetes::shell::{KubeShell, assert_mentions};

const SECRETS: &str = "/api/v1/namespaces/shop/secrets";
const CERTIFICATES: &str = "/apis/cert-manager.io/v1/namespaces/shop/certificates";
const REQUESTS: &str = "/apis/cert-manager.io/v1/namespaces/shop/certificaterequests";
const EXTERNAL_SECRETS: &str = "/apis/external-secrets.io/v1/namespaces/shop/externalsecrets";
const CERTIFICATE_NAME: &str = "cert-manager.io/certificate-name";

async fn list(server: &KubeServer, collection: &str) -> Vec<Value> {
    server.get(collection).await["items"].as_array().unwrap().clone()
}

/// Writes an object's status, unless the object has changed since it was read.
async fn update_status(server: &KubeServer, collection: &str, object: &Value) {
    let name = object["metadata"]["name"].as_str().unwrap();
    let _ = server.request("PUT", &format!("{collection}/{name}/status"), Some(object)).await;
}

/// Marks a Certificate as reissued if its Secret differs from its spec or from a request.
async fn reconcile_certificates(server: &KubeServer) {
    for mut certificate in list(server, CERTIFICATES).await {
        let (name, status) = (&certificate["metadata"]["name"], &certificate["status"]);
        if !status["lastFailureTime"].is_null() {
            continue;
        }
        let path = format!("{SECRETS}/{}", certificate["spec"]["secretName"].as_str().unwrap());
        let secret = server.request("GET", &path, None).await.unwrap_or_default();
        let has_other_key = list(server, REQUESTS).await.iter().any(|request| {
            request["metadata"]["annotations"][CERTIFICATE_NAME] == *name
                && request["spec"]["key"] != secret["data"]["key"]
        });
        if has_other_key || secret["data"]["host"] != certificate["spec"]["host"] {
            certificate["status"]["reissued"] = true.into();
            update_status(server, CERTIFICATES, &certificate).await;
        }
    }
}

/// Generates a password for each ExternalSecret that is new or has changed. No interval ever passes.
async fn reconcile_external_secrets(server: &KubeServer) {
    for mut object in list(server, EXTERNAL_SECRETS).await {
        let (metadata, spec) = (object["metadata"].clone(), object["spec"].clone());
        let version = format!("{}-{}", metadata["generation"], metadata["annotations"]);
        let synced = &object["status"]["syncedResourceVersion"];
        let ignores_changes = spec["refreshPolicy"] == "CreatedOnce"
            || spec["refreshPolicy"] != "OnChange" && spec["refreshInterval"] == "0h0m0s";
        if *synced == version.as_str() || ignores_changes && !synced.is_null() {
            continue;
        }
        if spec["target"]["creationPolicy"] != "None" {
            let (name, uid) = (&metadata["name"], &metadata["uid"]);
            let owner = json!({"apiVersion": "external-secrets.io/v1", "kind": "ExternalSecret", "name": name, "uid": uid});
            let secret = json!({"apiVersion": "v1", "kind": "Secret",
                "metadata": {"name": name, "labels": {"generated": "true"}, "ownerReferences": [owner]},
                "data": {"password": format!("{:0>12}", metadata["resourceVersion"].as_str().unwrap())}});
            server.apply(&format!("{SECRETS}/{}", name.as_str().unwrap()), &secret).await;
        }
        object["status"] = json!({"syncedResourceVersion": version, "refreshTime": "t",
            "conditions": [{"type": "Ready", "status": "True"}]});
        update_status(server, EXTERNAL_SECRETS, &object).await;
    }
}

/// Restores the namespace while the operators run, and lets them react to the result.
async fn restore_with_operators(shell: &KubeShell, flags: &str) -> Value {
    let reconcile = async || {
        reconcile_certificates(&shell.server).await;
        reconcile_external_secrets(&shell.server).await;
    };
    let operators = async {
        loop {
            reconcile().await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let flags = format!("-n shop {flags}");
    let output = tokio::select! {
        output = shell.restore(&flags) => output,
        () = operators => unreachable!(),
    };
    reconcile().await;
    output.json()
}

/// Returns a Certificate with its Secret and request. `key` and `host` are valid Base64.
fn issued(name: &str, key: &str, host: &str) -> String {
    let annotations = format!("annotations: {{{CERTIFICATE_NAME}: {name}}}");
    format!(
        "- {{apiVersion: cert-manager.io/v1, kind: Certificate, metadata: {{name: {name}}}, spec: {{secretName: {name}-tls, host: {host}}}}}\n\
         - {{apiVersion: v1, kind: Secret, metadata: {{name: {name}-tls, {annotations}}}, data: {{key: {key}, host: {host}}}}}\n\
         - {{apiVersion: cert-manager.io/v1, kind: CertificateRequest, metadata: {{name: {name}-1, {annotations}}}, spec: {{key: {key}}}}}\n"
    )
}

fn external_secret(name: &str, refresh: &str) -> String {
    format!(
        "- {{apiVersion: external-secrets.io/v1, kind: ExternalSecret, metadata: {{name: {name}}}, \
         spec: {{{refresh}, dataFrom: [{{sourceRef: {{generatorRef: {{name: g}}}}}}]}}}}\n"
    )
}

const OTHERS: &str = r"
- {apiVersion: v1, kind: Secret, metadata: {name: sealing, labels: {sealedsecrets.bitnami.com/sealed-secrets-key: active}}}
- {apiVersion: v1, kind: ConfigMap, metadata: {name: istio-ca-crl}, data: {crl: old}}
- {apiVersion: volsync.backube/v1, kind: ReplicationSource, metadata: {name: db}, spec: {sourcePVC: db}}
- {apiVersion: volsync.backube/v1, kind: ReplicationDestination, metadata: {name: db}, spec: {trigger: {manual: once}}}
";

#[tests::second_tier]
async fn incident_operators_keep_their_secrets() {
    let Some(shell) = KubeShell::start("incident_operators_keep_their_secrets", &[]).await else {
        return;
    };
    for (group, kind) in [
        ("cert-manager.io", "Certificate"),
        ("cert-manager.io", "CertificateRequest"),
        ("external-secrets.io", "ExternalSecret"),
        ("volsync.backube", "ReplicationSource"),
        ("volsync.backube", "ReplicationDestination"),
    ] {
        shell.define(group, kind, true).await;
    }
    let objects = [
        issued("root", "oldk", "oldh"),
        issued("site", "oldk", "oldh"),
        issued("kept", "oldk", "oldh"),
        external_secret("once", "refreshPolicy: CreatedOnce"),
        external_secret("never", "refreshInterval: 0h0m0s"),
        external_secret("on-change", "refreshPolicy: OnChange, refreshInterval: 0s"),
        external_secret("yearly", "refreshPolicy: Periodic, refreshInterval: 8760h"),
    ];
    shell.create(&(objects.concat() + OTHERS)).await;
    reconcile_external_secrets(&shell.server).await;
    let contents = "kubectl get secrets,externalsecrets -o jsonpath='{range .items[*]}{.metadata.name} \
                    {.data} {.spec} {.status.conditions}{end}'";
    let before = shell.run(contents).await;
    assert_eq!(before.matches("password").count(), 4, "{before}");
    let backup = format!("--backup {}", shell.agent.backup().await);

    // VolSync objects that are still running are not a conflict, and are not paused.
    assert_eq!(shell.restore("-n shop").await.success().json()["changed"], false);

    // The operators have issued other certificates and passwords, as in a cluster that GitOps rebuilt.
    shell.run("kubectl delete certificate/{root,site} secret/{root-tls,site-tls,sealing} certificaterequest/{root-1,site-1}
               kubectl delete replicationsource/db replicationdestination/db
               kubectl patch cm istio-ca-crl -p 'data: {crl: new}'
               kubectl patch externalsecret yearly --type merge -p 'spec: {refreshInterval: 1h}'").await;
    shell.create(&(issued("root", "newk", "oldh") + &issued("site", "newk", "newh"))).await;
    shell.run("kubectl patch certificate kept --type merge -p 'spec: {issuer: typo}'").await;
    shell.run("kubectl patch certificate root kept --subresource status --type merge -p 'status: {conditions: [{type: Issuing}]}'").await;
    reconcile_external_secrets(&shell.server).await;
    let overwrite = format!("{backup} --on-conflict overwrite");
    let preview = shell.restore(&format!("-n shop {overwrite} --dry-run")).await.success().json();
    assert_mentions(
        &preview["warnings"],
        &["cert-manager.io/Certificate/shop/site", "rollout restart", "ReplicationSource/shop/db"],
    );
    assert_eq!(list(&shell.server, REQUESTS).await.len(), 3);

    // The requests stay if the server rejects their Secrets.
    shell.write("reject.yaml", "{version: v1, resourceModifierRules: [{conditions: {groupResource: secrets}, mergePatches: [{patchData: 'metadata: {labels: {a: not valid}}'}]}]}");
    let rejected = format!("-n shop {overwrite} --transform reject.yaml --dry-run");
    let rejected = shell.restore(&rejected).await.json();
    let deletes_request = |report: &Value| report["extras"].to_string().contains("/shop/root-1");
    assert!(deletes_request(&preview), "{preview}");
    assert!(!deletes_request(&rejected), "{rejected}");

    let report = restore_with_operators(&shell, &overwrite).await;
    assert_eq!(report["warnings"], preview["warnings"]);
    assert_eq!(shell.run(contents).await, before, "{report}");
    assert_eq!(outcome(&report, "core/ConfigMap/shop/istio-ca-crl"), "skipped");
    assert_eq!(outcome(&report, "external-secrets.io/ExternalSecret/shop/yearly"), "overwritten");
    let requests = shell.run("kubectl get certificaterequests -o name").await;
    assert_eq!(requests, "certificaterequest.cert-manager.io/kept-1", "{report}");
    for certificate in list(&shell.server, CERTIFICATES).await {
        assert!(certificate["status"].as_object().is_none_or(|it| it.is_empty()), "{certificate}");
        assert_eq!(certificate["spec"]["host"], "oldh");
    }
    for object in ["replicationsource/db", "replicationdestination/db"] {
        assert_eq!(shell.get(object).await["spec"]["paused"], true, "{object}");
    }
    shell.run("kubectl patch replicationsource db --type merge -p 'spec: {paused: false}'").await;
    let again = shell.restore(&format!("-n shop {backup}")).await.success().json();
    assert_eq!(again["changed"], false, "{again}");

    // The ExternalSecrets are lost with their Secrets, and another object cannot be restored.
    shell.run("kubectl delete externalsecrets --all; kubectl delete secrets -l generated; kubectl delete replicationsource db").await;
    shell.write("break.yaml", "{version: v1, resourceModifierRules: [{conditions: {groupResource: 'replicationsources.**'}, mergePatches: [{patchData: 'metadata: {labels: {a: not valid}}'}]}]}");
    let report = restore_with_operators(&shell, &format!("{backup} --transform break.yaml")).await;
    assert_eq!(outcome(&report, "volsync.backube/ReplicationSource/shop/db"), "failed");
    assert_eq!(shell.run(contents).await, before, "{report}");
    for name in ["once", "never", "on-change", "yearly"] {
        for kind in ["core/Secret", "external-secrets.io/ExternalSecret"] {
            assert_eq!(outcome(&report, &format!("{kind}/shop/{name}")), "created", "{report}");
        }
    }

    // A later change still rotates the password, and a user's rule takes a pointer.
    shell.run("kubectl annotate externalsecret on-change force-sync=1; kubectl delete externalsecret once").await;
    shell.write("rules.yaml", "rules: [{name: mine, kinds: [external-secrets.io/*], keep_status: [/status/refreshTime, typo]}]");
    let flags = format!("-n shop {backup} externalsecret/once --rules rules.yaml");
    let report = shell.restore(&flags).await.success().json();
    assert_mentions(&report["warnings"], &["no field typo"]);
    assert!(!report["warnings"].to_string().contains("/status/refreshTime"), "{report}");
    let password = shell.get("secret/on-change").await["data"].clone();
    reconcile_external_secrets(&shell.server).await;
    assert_ne!(shell.get("secret/on-change").await["data"], password);
}
