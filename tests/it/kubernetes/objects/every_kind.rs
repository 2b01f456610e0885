//! Changes an object of every built-in kind and rolls it back, while the controllers run.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::advice::kubernetes::terminal;
use crate::kubernetes::shell::KubeShell;

/// The writable kinds that no default backup has, with the reason.
const EXEMPT: [(&str, &str); 9] = [
    ("CSINode", "the kubelet reports it"),
    ("CSIStorageCapacity", "a storage driver reports it"),
    ("CertificateSigningRequest", "it is a request that would be made again"),
    ("Event", "it is a log entry"),
    ("IPAddress", "the API server allocates it"),
    ("Lease", "its holder renews it"),
    ("Node", "the kubelet registers it"),
    ("ResourceSlice", "a device driver reports it"),
    ("VolumeAttachment", "it records where a volume is attached"),
];
const CONTROLLERS: [&str; 15] = [
    "clusterrole-aggregation-controller",
    "cronjob-controller",
    "daemonset-controller",
    "deployment-controller",
    "disruption-controller",
    "endpoints-controller",
    "endpointslice-controller",
    "horizontal-pod-autoscaler-controller",
    "job-controller",
    "replicaset-controller",
    "replicationcontroller-controller",
    "resourceclaim-controller",
    "statefulset-controller",
    "validatingadmissionpolicy-status-controller",
    "volumeattributesclass-protection-controller",
];
/// `state` prints the objects without the fields that the server and the controllers maintain.
const FUNCTIONS: &str = r#"
state() { k get -f objects.json -o json | jq -S '.items | map(del(.status) | .metadata |= {name, labels})'; }
change() { jq -r '.[] | (.object, .change) | tojson' cases.json | while read -r object && read -r patch; do
    k patch -f - --type merge -p "$patch" <<<"$object"; done; }
"#;

#[tests::second_tier]
async fn kubernetes_every_built_in_kind_is_rolled_back() {
    let test = "kubernetes_every_built_in_kind_is_rolled_back";
    let Some(mut shell) = KubeShell::start(test, &[]).await else { return };
    let user = terminal(&shell.agent, &shell.server, "shop");
    let run = async |script: &str| user.script(&format!("{FUNCTIONS}{script}")).await;
    let json = async |script: &str| serde_json::from_str::<Value>(&run(script).await).unwrap();
    let cases: Vec<Value> = serde_saphyr::from_str(include_str!("every_kind.yaml")).unwrap();
    let kinds = Vec::from_iter(cases.iter().map(|it| it["object"]["kind"].as_str().unwrap()));
    let served =
        run("k api-resources --verbs list,create,patch --no-headers | awk '{print $NF}'").await;
    assert_eq!(
        BTreeSet::from_iter(served.lines()),
        kinds.iter().copied().chain(EXEMPT.map(|(kind, _)| kind)).collect(),
        "add each new kind to every_kind.yaml, or to EXEMPT"
    );

    shell.write("cases.json", &serde_json::to_string(&cases).unwrap());
    shell.server.start_controllers_with(&CONTROLLERS);
    run("jq '.[].object' cases.json >objects.json; k create -f objects.json
         k wait pvc/a --for 'jsonpath={.status.phase}=Bound' --timeout 60s
         k wait ds/a deploy/a sts/a --for 'jsonpath={.status.observedGeneration}=1' --timeout 60s
         await k get notes; backup; jq -e '.sequence' backup.json")
    .await;
    let before = json("state").await;
    let changed = json("change >&2; state").await;
    for (index, kind) in kinds.iter().enumerate() {
        assert_ne!(before[index], changed[index], "the patch does not change the {kind}");
    }

    let restore = "restore --backup $(jq .sequence backup.json)";
    let diff = run(&format!("{restore} -n $NS ds/a --on-conflict overwrite --diff")).await;
    let diff = &serde_json::from_str::<Value>(&diff).unwrap()["diff"];
    assert!(diff.to_string().contains("image"), "{diff}");
    assert!(!diff.to_string().contains(r#"\n-      \"deprecated"#), "{diff}");
    run(&format!("{restore} --on-conflict overwrite")).await;
    assert_eq!(json("state").await, before);
    assert_eq!(json(restore).await["changed"], false);

    // The server assigns another node port.
    let without_port = |mut state: Value| {
        let service = kinds.iter().position(|it| *it == "Service").unwrap();
        state[service]["spec"]["ports"][0]["nodePort"].take();
        state
    };
    assert_eq!(without_port(json("undo >&2; state").await), without_port(changed));
}
