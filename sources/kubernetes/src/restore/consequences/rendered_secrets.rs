//! Warns of the restored Secrets that Flux renders again, because their release is rolled back too.

use std::collections::BTreeSet;

use backup::items::secret_objects::HELM_RECORD_PREFIX;
use serde_json::Value;

use crate::objects::name::ObjectName;
use crate::restore::plan::{KubePlan, join_names};

pub(super) fn warning(plan: &KubePlan) -> Option<String> {
    let written = || plan.objects.iter().filter(|it| it.action.writes());
    let is_record =
        |name: &ObjectName| name.is_secret() && name.name.starts_with(HELM_RECORD_PREFIX);
    let releases = written().filter(|it| {
        is_record(&it.name) || it.name.kind.is("helm.toolkit.fluxcd.io", "HelmRelease")
    });
    let namespaces = BTreeSet::from_iter(
        releases.filter(|it| it.target.live.is_some()).map(|it| &it.name.namespace),
    );
    let secrets = written().filter(|it| {
        let of_release = |secret: Value| {
            let owner = secret["metadata"]["labels"]["helm.toolkit.fluxcd.io/namespace"].as_str();
            owner.is_some_and(|owner| {
                namespaces.contains(&it.name.namespace)
                    || namespaces.contains(&Some(owner.to_owned()))
            })
        };
        it.name.is_secret() && of_release(it.value())
    });
    let secrets = Vec::from_iter(secrets.map(|it| &it.name));
    (!secrets.is_empty()).then(|| {
        format!(
            "Flux upgrades the restored release, and a chart that generates passwords then replaces them in {}. \
             Once the HelmRelease is ready, restore only those Secrets again, from the same backup",
            join_names(secrets)
        )
    })
}
