//! Finds strongroom's own releases in a backup, and skips their objects unless they are selected
//! explicitly.
//!
//! Restoring them would not give a working installation: an agent's identity and a coordinator's
//! data are not in backups. It would also block `helm install`, or overwrite a newer release.

use std::collections::HashSet;

use backup::opened::{BackupReadError, OpenedBackup};
use backup::restore::{AgentInstaller, AgentRelease, AgentTarget, MissingAgent, contents};
use backup::text::escape::plain;
use bundle::ItemKind;
use proto_types::{Code, count};
use serde_json::Value;

use super::agent_secrets::key_secret_name;
use crate::KubeConnection;
use crate::api::KubeApi;
use crate::objects::json_fields::{elements, text};
use crate::objects::name::{KindName, ObjectName};
use crate::restore::KubeOptions;
use crate::restore::plan::{ActionGround, PlannedObject, SkippedReleases};
use crate::restore::rules::decide;
use crate::restore::rules::helm_record::{HelmRecord, revision_of};
use crate::restore::scratch::AGENT_CERTIFICATE_KEY;

const AGENT_CHART: &str = "strongroom-agent";
const COORDINATOR_CHART: &str = "strongroom";
/// The workload of each chart, and the command that its container runs.
const WORKLOADS: [(&str, &str, &str); 2] =
    [(AGENT_CHART, "Deployment", "agent"), (COORDINATOR_CHART, "StatefulSet", "coordinator")];
const NAME_LABEL: &str = "app.kubernetes.io/name";
const INSTANCE_LABEL: &str = "app.kubernetes.io/instance";
/// The values of the agent chart that supply its token.
const TOKEN_VALUES: [&str; 3] = ["token", "existingSecret", "existingSecretKey"];

const SKIP_REASON: &str = "it belongs to strongroom";

/// Returns whether an object has the label of one of strongroom's charts.
pub(crate) fn has_own_label(object: &Value) -> bool {
    WORKLOADS.iter().any(|(chart, ..)| object["metadata"]["labels"][NAME_LABEL] == *chart)
}

/// A release of the agent chart or the coordinator chart.
pub(crate) struct OwnRelease {
    chart: &'static str,
    /// The name of the Helm release, which is also a label of its objects.
    instance: String,
    workload: ObjectName,
    /// The workload as it was backed up.
    object: Value,
}

impl OwnRelease {
    /// Recognizes a workload by its labels and its command, which no Helm value changes.
    pub(crate) fn of(workload: ObjectName, object: Value) -> Option<Self> {
        let (chart, _, command) =
            WORKLOADS.into_iter().find(|it| workload.kind.is("apps", it.1))?;
        let labels = &object["spec"]["selector"]["matchLabels"];
        let runs_command = |container: &Value| {
            elements(&container["args"]).windows(2).any(|it| it[0] == command && it[1] == "up")
        };
        let containers = elements(&object["spec"]["template"]["spec"]["containers"]);
        let is_own = labels[NAME_LABEL] == chart && containers.iter().any(runs_command);
        let instance = labels[INSTANCE_LABEL].as_str().filter(|_| is_own)?.to_owned();
        Some(Self { chart, instance, workload, object })
    }

    /// Returns whether one of the charts has a workload of this kind.
    pub(crate) fn is_workload(kind: &KindName) -> bool {
        WORKLOADS.iter().any(|it| kind.is("apps", it.1))
    }

    /// Returns whether the release needs an object that may lack its labels, such as a Helm record
    /// or a Secret with credentials.
    pub(crate) fn needs(&self, name: &ObjectName) -> bool {
        self.generates(name)
            || self.revision(name).is_some()
            || name.namespace == self.workload.namespace
                && decide::may_refer_to(&self.object.to_string(), name)
    }

    fn namespace(&self) -> &str {
        self.workload.namespace.as_deref().unwrap_or_default()
    }

    /// Returns the revision, if this may be the name of one of the release's Helm records. Flux can store
    /// those in another namespace.
    fn revision(&self, name: &ObjectName) -> Option<u64> {
        revision_of(name).filter(|it| it.0 == self.instance).map(|it| it.1)
    }

    /// Decodes one of the release's Helm records. That of a parent chart also describes other applications.
    fn record(&self, object: &Value) -> Option<HelmRecord> {
        HelmRecord::decode(object).filter(|it| {
            it.chart_name() == self.chart
                && [&it.release, &object["metadata"]]
                    .iter()
                    .any(|it| it["namespace"] == self.namespace())
        })
    }

    /// Returns whether an object has one of the names that the pods or the StatefulSet use.
    fn generates(&self, name: &ObjectName) -> bool {
        let own = self.workload.name.as_str();
        let has_suffix = |suffix: &str| name.name.strip_prefix(own) == Some(suffix);
        let is_claim = || {
            let ordinal = name.name.strip_prefix(&format!("data-{own}-"));
            ordinal.is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
        };
        name.namespace == self.workload.namespace
            && name.kind.group.is_empty()
            && match (self.chart, name.kind.kind.as_str()) {
                (AGENT_CHART, "Secret") => has_suffix("-identity") || has_suffix("-key"),
                (COORDINATOR_CHART, "ConfigMap") => has_suffix("-fleet"),
                (COORDINATOR_CHART, "PersistentVolumeClaim") => is_claim(),
                _ => false,
            }
    }

    fn contains(&self, name: &ObjectName, object: &Value) -> bool {
        if name.kind.is("", "PersistentVolume") {
            let claim = &object["spec"]["claimRef"];
            return self.generates(&ObjectName {
                kind: KindName::new("", "PersistentVolumeClaim"),
                namespace: Some(text(&claim["namespace"]).to_owned()),
                name: text(&claim["name"]).to_owned(),
            });
        }
        if self.revision(name).is_some() {
            return self.record(object).is_some();
        }
        let labels = &object["metadata"]["labels"];
        let is_labeled =
            labels[NAME_LABEL] == self.chart && labels[INSTANCE_LABEL] == self.instance.as_str();
        // A namespace can contain other applications.
        is_labeled && !name.kind.is("", "Namespace") || self.generates(name)
    }

    /// Returns whether this is the agent that made the backup. The agent itself records the location
    /// of its key, so a workload that only resembles an agent never qualifies.
    fn is_author_of(&self, backup: &OpenedBackup) -> bool {
        self.chart == AGENT_CHART
            && key_secret_name(backup).is_some_and(|secret| self.generates(&secret))
    }

    async fn to_agent_release(
        &self,
        backup: &OpenedBackup,
    ) -> Result<AgentRelease, BackupReadError> {
        let records = objects_of(backup).filter_map(|(at, name)| Some((self.revision(&name)?, at)));
        let mut records: Vec<(u64, usize)> = records.collect();
        records.sort_unstable();
        let indexes: Vec<usize> = records.into_iter().map(|(_, index)| index).collect();
        let contents = contents(backup, &indexes).await?;
        let decode = |index: &usize| self.record(&backup::json::parse(contents.get(index)?).ok()?);
        let records = indexes.iter().filter_map(decode);
        // Of equal elements, this returns the last, which is the newest.
        let installer = match records.max_by_key(|record| record.status() == "deployed") {
            Some(record) => {
                let mut values = record.values();
                values.retain(|key, _| !TOKEN_VALUES.contains(&key.as_str()));
                AgentInstaller::Helm { release: self.instance.clone(), values }
            }
            None => {
                let volumes = elements(&self.object["spec"]["template"]["spec"]["volumes"]);
                let volume = volumes.iter().find(|volume| volume["name"] == "token");
                let secret = volume.map_or(&Value::Null, |volume| &volume["secret"]);
                let default = || format!("{}-token", self.workload.name);
                AgentInstaller::Manifests {
                    token_secret: secret["secretName"].as_str().map_or_else(default, str::to_owned),
                    token_key: secret["items"][0]["key"].as_str().unwrap_or("token").to_owned(),
                }
            }
        };
        let (namespace, name) = (self.namespace().to_owned(), self.workload.name.clone());
        Ok(AgentRelease { namespace, name, installer })
    }

    /// Names the commands that recover the coordinators of this release, which ran in `cluster`.
    fn recovery_note(&self, cluster: &str, is_missing: bool) -> String {
        let (release, namespace) = (&self.instance, self.namespace());
        let name = match self.workload.name.as_str() {
            COORDINATOR_CHART => String::new(),
            name => format!(" --name {name}"),
        };
        let install = is_missing.then(|| format!(
            "`helm install {release} deploy/helm/strongroom -n {namespace}` with their previous values \
             and without --wait, then "
        ));
        let install = install.unwrap_or_default();
        plain(&format!(
            "The backed-up cluster ran coordinators, which are not restored. If they were lost with \
             it, recover them before you install the agent: run {install}`strongroom fleet recover --namespace {namespace}{name} --cluster {cluster} \
             --shares`, which prints the agent's installation with its old keys. If they had no \
             bucket, see docs/lost-coordinators.md#recover-from-a-snapshot."
        ))
    }

    /// Returns whether the target is known to lack the workload or, for an agent, its identity.
    async fn is_missing(&self, api: &KubeApi) -> bool {
        let (namespace, name) = (self.namespace(), self.workload.name.as_str());
        let plural = format!("{}s", self.workload.kind.kind.to_lowercase());
        if matches!(api.object::<Value>("apps/v1", &plural, [namespace, name]).await, Ok(None)) {
            return true;
        }
        self.chart == AGENT_CHART && {
            let identity = format!("{name}-identity");
            let found = api.object::<Value>("v1", "secrets", [namespace, &identity]).await;
            found.is_ok_and(|it| it.is_none_or(|it| it["data"][AGENT_CERTIFICATE_KEY].is_null()))
        }
    }
}

fn objects_of(backup: &OpenedBackup) -> impl Iterator<Item = (usize, ObjectName)> {
    let items = backup.manifest().items.iter().enumerate();
    let objects = items.filter(|(_, item)| item.kind == ItemKind::Object);
    objects.filter_map(|(index, item)| Some((index, ObjectName::parse(&item.key.path)?)))
}

/// Returns the releases in a backup. Each chart has a ConfigMap with the name of its workload, so
/// most workloads need not be read.
async fn find(backup: &OpenedBackup) -> Result<Vec<OwnRelease>, BackupReadError> {
    let config_maps = objects_of(backup).filter(|(_, name)| name.kind.is("", "ConfigMap"));
    let config_maps: HashSet<_> = config_maps.map(|(_, it)| (it.namespace, it.name)).collect();
    let is_candidate = |(_, name): &(usize, ObjectName)| {
        OwnRelease::is_workload(&name.kind)
            && config_maps.contains(&(name.namespace.clone(), name.name.clone()))
    };
    let candidates: Vec<(usize, ObjectName)> = objects_of(backup).filter(is_candidate).collect();
    let indexes: Vec<usize> = candidates.iter().map(|(index, _)| *index).collect();
    let contents = contents(backup, &indexes).await?;
    let release = |(index, name): (usize, ObjectName)| {
        OwnRelease::of(name, backup::json::parse(contents.get(&index)?).ok()?)
    };
    Ok(candidates.into_iter().filter_map(release).collect())
}

/// Returns the installation of the agent that made a backup, if the backup contains it.
#[proto::boxed]
pub async fn agent_release(backup: &OpenedBackup) -> Result<Option<AgentRelease>, BackupReadError> {
    match find(backup).await?.iter().find(|release| release.is_author_of(backup)) {
        Some(release) => release.to_agent_release(backup).await.map(Some),
        None => Ok(None),
    }
}

impl SkippedReleases {
    /// Marks the objects to skip, so that the planning of Helm histories ignores them.
    pub(crate) async fn mark(
        api: &KubeApi,
        backup: &OpenedBackup,
        options: &KubeOptions,
        is_other_cluster: bool,
        objects: &mut [PlannedObject],
    ) -> Result<Self, BackupReadError> {
        let (choice, mut skipped) = (&options.choice, Self::default());
        let is_explicit = !choice.include.is_empty()
            || choice.filter.as_ref().is_some_and(|filter| filter.is_explicit());
        if is_explicit || backup.is_safety_file() {
            return Ok(skipped);
        }
        let mut releases = match find(backup).await {
            // The user may have excluded the damaged object.
            Err(error) if matches!(error.code(), Code::Damaged | Code::BundleNotFound) => {
                skipped.warnings.push(format!("cannot identify strongroom's own objects: {error}"));
                Vec::new()
            }
            found => found?,
        };
        for release in releases.iter().filter(|_| choice.filter.is_none()) {
            if release.chart == COORDINATOR_CHART {
                // A GitOps tool installs them in a new cluster before the restore, with empty volumes.
                let is_missing = release.is_missing(api).await;
                if is_missing || is_other_cluster {
                    skipped.notes =
                        vec![release.recovery_note(&backup.info().cluster_name, is_missing)];
                }
            } else if release.is_author_of(backup) && release.is_missing(api).await {
                // The current context may change before the agent is installed.
                let context = api.context().map(str::to_owned);
                let target = AgentTarget {
                    connection: KubeConnection { context, ..options.connection.clone() },
                    into_cluster: is_other_cluster.then(|| api.name().to_owned()),
                    // The user has trusted this signer with the content of the whole cluster.
                    signer: (!backup.is_signer_replaced()).then(|| backup.signer().fingerprint()),
                };
                let release = release.to_agent_release(backup).await?;
                skipped.missing_agent = Some(MissingAgent { release, target });
            }
        }
        let mut counts = vec![0_u64; releases.len()];
        let original: Vec<String> = releases.iter().map(|it| it.namespace().to_owned()).collect();
        for release in &mut releases {
            release.workload = decide::mapped(&release.workload, &options.namespaces);
        }
        for object in objects.iter_mut().filter(|it| !releases.is_empty() && !it.is_dependency) {
            let value: Value = backup::json::parse(&object.bytes).unwrap_or_default();
            if let Some(index) = releases.iter().position(|it| it.contains(&object.name, &value)) {
                counts[index] += 1;
                object.adapted.skip = Some(SKIP_REASON.to_owned());
                skipped.objects.insert(object.name.clone());
            }
        }
        for ((release, namespace), objects) in releases.iter().zip(original).zip(counts) {
            skipped.warnings.extend((objects > 0).then(|| {
                format!(
                    "strongroom's own release {namespace}/{} is not restored ({}); to restore it \
                     anyway, {}",
                    release.instance,
                    count(objects, "object"),
                    options.for_reader(
                        format!("select it with -n {namespace} or --helm-release"),
                        "name its objects in spec.include".to_owned()
                    )
                )
            }));
        }
        Ok(skipped)
    }

    /// Skips the marked objects, whatever their state in the target.
    pub(crate) fn skip(&self, objects: &mut [PlannedObject]) {
        for object in objects.iter_mut().filter(|object| self.objects.contains(&object.name)) {
            object.skip(ActionGround::Exclusion, SKIP_REASON);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn name(path: &str) -> ObjectName {
        ObjectName::parse(path.as_bytes()).unwrap()
    }

    fn release(path: &str, chart: &str, args: &[&str]) -> Option<OwnRelease> {
        let labels = json!({NAME_LABEL: chart, INSTANCE_LABEL: "hub"});
        let containers = json!([{"name": "proxy"}, {"args": args}]);
        let spec = json!({"selector": {"matchLabels": labels},
            "template": {"spec": {"containers": containers}}});
        OwnRelease::of(name(path), json!({"spec": spec}))
    }

    #[test]
    fn workloads_need_both_the_label_and_the_command() {
        let (path, up) = ("apps/Deployment/ops/any", ["--log", "json", "agent", "up"]);
        assert!(release(path, AGENT_CHART, &up).is_some());
        assert!(release(path, AGENT_CHART, &["serve"]).is_none());
        assert!(release(path, "other-agent", &up).is_none());
    }

    #[test]
    fn recovery_note_selects_the_release_and_the_cluster() {
        let up = ["coordinator", "up"];
        let release = release("apps/StatefulSet/ops/sr", COORDINATOR_CHART, &up).unwrap();
        let note = release.recovery_note("harbour", true);
        let commands: Vec<&str> = note.split('`').skip(1).step_by(2).collect();
        let recover =
            "strongroom fleet recover --namespace ops --name sr --cluster harbour --shares";
        assert_eq!(commands, ["helm install hub deploy/helm/strongroom -n ops", recover]);
    }

    #[test]
    fn a_release_contains_only_its_own_objects() {
        let up = ["coordinator", "up"];
        let release = release("apps/StatefulSet/ops/sr", COORDINATOR_CHART, &up).unwrap();
        let labeled = |instance: &str| json!({"metadata": {"labels": {NAME_LABEL: "strongroom", INSTANCE_LABEL: instance}}});
        let bound =
            |claim: &str| json!({"spec": {"claimRef": {"namespace": "ops", "name": claim}}});
        let record = |namespace: &str| {
            let chart = json!({"metadata": {"name": COORDINATOR_CHART}});
            let release = json!({"info": {}, "namespace": namespace, "chart": chart});
            HelmRecord { object: json!({"kind": "ConfigMap"}), release }.encode()
        };
        for (path, object, expected) in [
            ("core/Service/ops/sr-0", labeled("hub"), true),
            ("core/ConfigMap/grafana/sr-dashboards", labeled("hub"), true),
            ("core/Service/ops/docs", labeled("docs"), false),
            ("core/Namespace/ops", labeled("hub"), false),
            ("core/ConfigMap/ops/sr-fleet", json!({}), true),
            ("core/ConfigMap/shop/sr-fleet", json!({}), false),
            ("core/Secret/ops/sr-bucket", json!({}), false),
            ("core/PersistentVolumeClaim/ops/data-sr-2", json!({}), true),
            ("core/PersistentVolumeClaim/ops/data-sr-minio-0", json!({}), false),
            ("core/PersistentVolume/a", bound("data-sr-0"), true),
            ("core/PersistentVolume/b", bound("data-db-0"), false),
            ("core/Secret/ops/sh.helm.release.v1.minio.v1", json!({}), false),
            ("core/ConfigMap/flux-system/sh.helm.release.v1.hub.v1", record("ops"), true),
            ("core/ConfigMap/flux-system/sh.helm.release.v1.hub.v1", record("trial"), false),
        ] {
            assert_eq!(release.contains(&name(path), &object), expected, "{path}");
        }
    }
}
