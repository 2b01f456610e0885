//! Runs the getting started guide for plain machines verbatim, up to a restored Secret.

use serde_json::Value;
use tests::wait::until_true;

use crate::incidents::installation::Installation;

const SECRET: &str = "kubectl get secret db -n shop -o jsonpath={.data}";

#[tests::second_tier]
async fn operations_the_start_page_works_verbatim() {
    let test = "operations_the_start_page_works_verbatim";
    let Some(mut site) = Installation::prepare_with_kubernetes(test).await else { return };
    site.run("kubectl create namespace shop").await;
    site.run("kubectl create secret generic db -n shop --from-literal password=original").await;
    let before = site.run(SECRET).await;
    site.install().await;

    let backups = async || site.json("strongroom backup list --cluster harbour").await;
    let first = backups().await[0].clone();
    site.run("kubectl delete secret db -n shop").await;
    until_true("a backup without the Secret", async || {
        // An unchanged backup may have followed it.
        let backups = backups().await;
        let mut backups = backups.as_array().expect("a list").iter();
        let is_later = |backup: &Value| backup["sequence"].as_u64() > first["sequence"].as_u64();
        backups.any(|backup| is_later(backup) && backup["unchanged"] == false)
    })
    .await;

    site.page.substitute("14:05", first["committed"].as_str().expect("a time"));
    let restored = site.page.run_on_workstation().await;
    assert_eq!(site.run(SECRET).await, before, "{restored}");
    let history = site.page.run_on_workstation().await;
    assert!(history.contains("deleted") && history.contains("strongroom restore "), "{history}");
    site.page.finish();
    for port in &site.ports[3..] {
        let metrics =
            tests::fleet::metrics::get(&port.address(), "/metrics").await.expect("metrics");
        assert!(metrics.contains("strongroom_"), "{metrics}");
    }
}
