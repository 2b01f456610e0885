//! Loss detection rules for Kubernetes objects. Only the data of Secrets and ConfigMaps, and the volume
//! of a PVC, can count as overwritten, so rollouts and changed labels or annotations never do.

use std::collections::BTreeMap;

use backup::source::loss::{
    Comparison, Damage, GroupScope, Groups, LossRules, ObjectRole, ObjectRules, compare,
};
use backup::source::loss_scope::ItemPlace;
use backup::timeline::ItemRules;
use bundle::{Item, ItemKind};
use serde::Deserialize;
use serde_json::Value;

use crate::KindCatalog;
use crate::config::select::is_omitted_path;
use crate::objects::name::ObjectName;
use crate::objects::{json_fields, normalize, requirements};
use crate::restore::has_own_label;
use crate::restore::rules::{assigned_fields, helm_record, order};

pub(crate) const RULES: LossRules = LossRules {
    comparison,
    groups,
    place,
    target_flag: Some("--to-kubernetes"),
    is_stream: false,
    is_terminating: crate::objects::terminating::is_marked,
    is_irreplaceable: |_| false,
    server: None,
    hides_items: |_| false,
    containers,
    objects: Some(ObjectRules {
        role,
        requirements: |path, content| {
            let (name, object) = parse(path, content)?;
            Some(requirements::of(&name, &object)?.iter().map(ObjectName::path).collect())
        },
        owners: |path, content| {
            let owners = parse(path, content).map(|(name, object)| order::owners(&name, &object));
            owners.iter().flatten().map(ObjectName::path).collect()
        },
        is_useless: |path, content| {
            path.starts_with(CLAIMS)
                || DATA_KINDS.iter().any(|kind| path.starts_with(kind))
                    && data(content).is_some_and(|data| is_blank(&data))
        },
        is_spoiled,
        is_restored,
        selection: |metadata| {
            KindCatalog::decode(metadata).describe_selection().unwrap_or_default()
        },
        selects: |metadata| KindCatalog::decode(metadata).selected_paths(),
    }),
};

/// The rules for a timeline of Kubernetes objects.
pub const TIMELINE_RULES: ItemRules = ItemRules {
    of_object: |item| (item.kind == ItemKind::Object).then_some(&RULES),
    identity: crate::CLUSTER_ITEM,
    is_uninstalling: |content| {
        helm_record::uninstallation(content) == Some(helm_record::Uninstallation::Begun)
    },
    is_deleted: RULES.is_terminating,
    last_version: |_| None,
    is_undecrypted: |_, _| false,
    context_items: |_, _| Vec::new(),
    unlisted: |metadata| match KindCatalog::decode(metadata).selection() {
        Some(selection) => {
            selection.unlisted.iter().map(|it| it.trim_end_matches('*').into()).collect()
        }
        None => vec![Vec::new()],
    },
};

/// Path prefixes of the objects that hold values.
const DATA_KINDS: [&[u8]; 2] = [b"core/Secret/", b"core/ConfigMap/"];

const CLAIMS: &[u8] = b"core/PersistentVolumeClaim/";

/// Path prefixes of objects that controllers create and delete in normal operation.
const TRANSIENT: [&str; 16] = [
    "core/Pod/",
    "core/Endpoints/",
    "discovery.k8s.io/EndpointSlice/",
    "apps/ReplicaSet/",
    "apps/ControllerRevision/",
    "batch/Job/",
    "acme.cert-manager.io/",
    "cert-manager.io/CertificateRequest/",
    "argoproj.io/Workflow/",
    "tekton.dev/PipelineRun/",
    "tekton.dev/TaskRun/",
    "aquasecurity.github.io/",
    "reports.kyverno.io/",
    "wgpolicyk8s.io/",
    "karpenter.sh/NodeClaim/",
    // The upgrade notes recommend its deletion, and its objects are not backed up.
    "apiextensions.k8s.io/CustomResourceDefinition/restores.strongroom.internal",
];
/// Name prefix of the Secrets in which Helm keeps its release history.
const HELM_RELEASE: &str = "sh.helm.release.v1.";
/// The base64 encoding of `-----BEGI`.
const PEM: &str = "LS0tLS1CRUdJ";

pub(crate) fn comparison(item: &Item) -> Option<Comparison> {
    let path = &item.key.path[..];
    let name = path.rsplit(|byte| *byte == b'/').next()?;
    if item.kind != ItemKind::Object
        || name.starts_with(HELM_RELEASE.as_bytes())
        || is_omitted_path(path)
        || crate::objects::terminating::awaits_erasure(item)
        || TRANSIENT.iter().any(|prefix| path.starts_with(prefix.as_bytes()))
    {
        None
    } else if path.starts_with(b"core/Secret/") {
        Some(Comparison::Document(compare_secrets))
    } else if path.starts_with(b"core/ConfigMap/") {
        Some(Comparison::Document(compare_config_maps))
    } else if path.starts_with(CLAIMS) {
        Some(Comparison::Document(compare_claims))
    } else {
        Some(Comparison::Presence)
    }
}

/// Returns the object's kind as its only group.
fn groups(path: &[u8]) -> Groups {
    Vec::from_iter(
        ObjectName::parse(path).map(|it| (it.kind.to_string().into_bytes(), GroupScope::Kind)),
    )
}

fn role(path: &[u8]) -> Option<ObjectRole> {
    let kind = ObjectName::parse(path)?.kind;
    Some(match (&*kind.group, &*kind.kind) {
        _ if kind.is("", "Namespace") || kind.is_crd() => ObjectRole::Container,
        ("apps", "Deployment" | "StatefulSet" | "DaemonSet") => ObjectRole::Workload,
        ("", "Pod") | ("batch", "CronJob") | ("argoproj.io", "Rollout") => ObjectRole::Runner,
        ("", "Secret" | "ConfigMap" | "PersistentVolumeClaim" | "ServiceAccount") => {
            ObjectRole::Dependency
        }
        _ => return None,
    })
}

fn parse(path: &[u8], content: &[u8]) -> Option<(ObjectName, Value)> {
    Some((ObjectName::parse(path)?, backup::json::parse(content).ok()?))
}

/// Returns whether the object was blanked without getting a new value, or is a Helm record whose
/// release is being uninstalled.
fn is_spoiled(path: &[u8], old: &[u8], new: &[u8]) -> bool {
    let has_no_new_value = |(old, new): (Data, Data)| {
        new.iter().all(|(key, it)| it.0.is_empty() || old.get(key).is_some_and(|was| was.0 == it.0))
    };
    let is_blanked = || {
        compare_secrets(old, new) == Some(Damage::Blanked)
            && data(old).zip(data(new)).is_some_and(has_no_new_value)
    };
    DATA_KINDS.iter().any(|kind| path.starts_with(kind))
        && (is_blanked() || helm_record::uninstallation(new).is_some())
}

/// Compares as a restore does. A restore also keeps volumes retained, and tokens are reissued.
fn is_restored(path: &[u8], old: &[u8], new: &[u8]) -> bool {
    let comparable = |content| {
        let (name, mut object) = parse(path, content)?;
        normalize::normalize(&name.kind, &mut object, false);
        assigned_fields::retain_data(&name.kind, &mut object);
        if order::account_of(&name, &object).is_some() {
            json_fields::remove(&mut object, "/data");
        }
        Some((name.kind, object))
    };
    comparable(old).zip(comparable(new)).is_some_and(|((kind, old), (_, new))| {
        is_reattached(&old, &new)
            || assigned_fields::is_same(&kind, &normalize::encode(&new), &normalize::encode(&old))
    })
}

fn place(path: &[u8]) -> ItemPlace {
    let Some(ObjectName { kind, namespace, name }) = ObjectName::parse(path) else {
        return ItemPlace::default();
    };
    let area = namespace.or(kind.is("", "Namespace").then_some(name)).unwrap_or_default();
    let group = if kind.group.is_empty() { "core" } else { &kind.group };
    ItemPlace { area, kind: format!("{group}/{}", kind.kind) }
}

/// Returns the object's namespace, and its CRD under each regular plural of its kind.
fn containers(path: &[u8]) -> Vec<Vec<u8>> {
    let Some(ObjectName { kind, namespace, .. }) = ObjectName::parse(path) else {
        return Vec::new();
    };
    let mut paths = Vec::from_iter(namespace.map(|name| format!("core/Namespace/{name}")));
    if kind.group.contains('.') {
        let (one, group) = (kind.kind.to_lowercase(), &kind.group);
        let stem = one.trim_end_matches('y');
        let plurals = [format!("{one}s"), format!("{one}es"), format!("{stem}ies"), one];
        let crd = |name| format!("apiextensions.k8s.io/CustomResourceDefinition/{name}.{group}");
        paths.extend(plurals.map(crd));
    }
    paths.into_iter().map(String::into_bytes).collect()
}

#[derive(Deserialize, zeroize::ZeroizeOnDrop)]
struct DataValue(String);

type Data = BTreeMap<String, DataValue>;

fn data(object: &[u8]) -> Option<Data> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Object {
        data: Option<Data>,
        binary_data: Option<Data>,
    }
    let Object { data, binary_data } = serde_json::from_slice(object).ok()?;
    Some(data.into_iter().chain(binary_data).flatten().collect())
}

fn filled_values(data: &Data) -> usize {
    data.values().filter(|value| !value.0.is_empty()).count()
}

/// Returns whether there is no value, or at least half of the values are empty. Removing one of two
/// keys is how a rotation ends.
fn is_blank(data: &Data) -> bool {
    2 * filled_values(data) <= data.len()
}

/// A PVC without its volume is blank. A StatefulSet recreates its PVCs so quickly that no backup may
/// show their deletion. A coordinator replaces its own data, and must not return to an earlier volume.
fn compare_claims(old: &[u8], new: &[u8]) -> Option<Damage> {
    let (old, new): (Value, Value) =
        (backup::json::parse(old).ok()?, backup::json::parse(new).ok()?);
    let volume = old["spec"]["volumeName"].as_str()?;
    (new["spec"]["volumeName"] != volume && !is_reattached(&old, &new) && !has_own_label(&new))
        .then_some(Damage::Blanked)
}

/// Returns whether a restore has replaced the `old` PVC on purpose.
fn is_reattached(old: &Value, new: &Value) -> bool {
    let volume = old["spec"]["volumeName"].as_str();
    assigned_fields::replaced_volume(new).is_some_and(|it| volume == Some(it))
}

/// A Secret is overwritten when at least half of its values are. A renewed certificate or key is an edit.
fn compare_secrets(old: &[u8], new: &[u8]) -> Option<Damage> {
    compare_data(old, new, |old, new| {
        (!(old.starts_with(PEM) && new.starts_with(PEM))).then_some(Damage::Replaced)
    })
}

/// Each value of a ConfigMap is compared like a file. Hashes, versions and other words with a digit
/// replace each other in every release.
fn compare_config_maps(old: &[u8], new: &[u8]) -> Option<Damage> {
    compare_data(old, new, |old, new| {
        let is_id = |value: &str| {
            value.len() <= 72
                && !value.trim().contains([' ', '\n'])
                && value.contains(|c: char| c.is_ascii_digit())
        };
        // Short values cannot be compared as text, but a long one does not normally become a word.
        let is_placeholder = old.len() >= 16
            && new.bytes().all(|byte| byte.is_ascii_alphabetic() || b"-_<>".contains(&byte))
            && 2 * new.len() <= old.len()
            && !old.contains(new);
        let damage = compare(old.as_bytes(), new.as_bytes());
        let damage = damage.or(is_placeholder.then_some(Damage::Replaced));
        damage.filter(|damage| *damage == Damage::Corrupted || !(is_id(old) && is_id(new)))
    })
}

fn compare_data(
    old: &[u8],
    new: &[u8],
    compare_values: fn(&str, &str) -> Option<Damage>,
) -> Option<Damage> {
    let (old, new) = (data(old)?, data(new)?);
    if is_blank(&new) && filled_values(&old) >= (2 * filled_values(&new)).max(1) {
        return Some(Damage::Blanked);
    }
    let damage = |(key, value): (&String, &DataValue)| match new.get(key) {
        _ if new.values().any(|kept| kept.0 == value.0) => None,
        Some(now) if !now.0.is_empty() => compare_values(&value.0, &now.0),
        _ => Some(Damage::Replaced),
    };
    let damaged: Vec<Damage> = old.iter().filter_map(damage).collect();
    if damaged.is_empty() || damaged.len() * 2 < old.len() {
        return None;
    }
    Some(if damaged.contains(&Damage::Corrupted) { Damage::Corrupted } else { Damage::Replaced })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn object(version: u32, data: Value) -> Vec<u8> {
        json!({"metadata": {"labels": {"chart": version}}, "data": data}).to_string().into_bytes()
    }

    #[test]
    fn rotation_that_empties_the_previous_value_spoils_nothing() {
        let old = object(1, json!({"password": "Yg==", "previous": "YQ=="}));
        let spoils = |password| {
            is_spoiled(
                b"core/Secret/shop/db",
                &old,
                &object(1, json!({"password": password, "previous": ""})),
            )
        };
        assert_eq!(["", "Yg==", "Yw=="].map(spoils), [true, true, false]);
    }

    #[test]
    fn loss_rules_tell_a_blanked_object_from_a_finished_rotation() {
        let both = json!({"user": "YQ==", "password": "Yg=="});
        for (new, is_blanked) in [
            (Value::Null, true),
            (json!({"user": "", "password": ""}), true),
            (json!({"user": "YQ==", "password": ""}), true),
            (json!({"user": "YQ=="}), false),
            (json!({"user": "Yw==", "password": "ZA=="}), false),
        ] {
            let damage = compare_secrets(&object(1, both.clone()), &object(2, new.clone()));
            assert_eq!(damage == Some(Damage::Blanked), is_blanked, "{new}");
        }
        assert_eq!(compare_secrets(&object(1, Value::Null), &object(2, Value::Null)), None);
    }

    #[test]
    fn loss_rules_count_a_claim_as_restored_only_on_its_volume() {
        let claim = |volume: &str, finalizers: Value| {
            let metadata = json!({"name": "data", "finalizers": finalizers});
            json!({"metadata": metadata, "spec": {"volumeName": volume}}).to_string().into_bytes()
        };
        let (path, old) = (b"core/PersistentVolumeClaim/shop/data", claim("old", json!(["a"])));
        assert!(is_restored(path, &old, &claim("old", json!(["b"]))));
        assert!(!is_restored(path, &old, &claim("empty", json!(["a"]))));
        assert_eq!(compare_claims(&old, &claim("", json!([]))), Some(Damage::Blanked));
        assert_eq!(compare_claims(br#"{"spec": {}}"#, &old), None);
        let metadata = json!({"annotations": {normalize::REPLACED_ANNOTATION: "old"}});
        let rescued = json!({"metadata": metadata, "spec": {"volumeName": "older"}}).to_string();
        assert!(
            compare_claims(&old, rescued.as_bytes()).is_none()
                && is_restored(path, &old, rescued.as_bytes())
        );
        assert_eq!(compare_claims(&old, &claim("old", json!([]))), None);
        let metadata = json!({"labels": {"app.kubernetes.io/name": "strongroom"}});
        let of_coordinator =
            json!({"metadata": metadata, "spec": {"volumeName": "new"}}).to_string();
        assert_eq!(compare_claims(&old, of_coordinator.as_bytes()), None);
    }

    #[test]
    fn erasure_of_a_released_volume_is_no_loss() {
        let counts = |(phase, policy): (&str, &str)| {
            let spec = json!({"persistentVolumeReclaimPolicy": policy});
            let stored = normalize::encode(&json!({"spec": spec, "status": {"phase": phase}}));
            let path = "core/PersistentVolume/disk";
            let mut item = backup::testing::item("k", path, ItemKind::Object, 1);
            item.xattrs.extend(crate::objects::terminating::erasure_marker(&stored));
            comparison(&item).is_some()
        };
        let states = [("Released", "Delete"), ("Released", "Retain"), ("Bound", "Delete")];
        assert_eq!(states.map(counts), [false, true, true]);
    }

    #[test]
    fn loss_rules_count_overwritten_data_but_not_metadata() {
        let secret = |old, new| compare_secrets(&object(1, old), &object(2, new));
        assert_eq!(secret(json!({"a": "YQ=="}), json!({"a": "YQ=="})), None);
        assert_eq!(secret(json!({"a": "YQ=="}), json!({"a": "YQ==", "b": "Yg=="})), None);
        assert_eq!(secret(json!({"a": "YQ=="}), json!({"a": "Yg=="})), Some(Damage::Replaced));

        let certificate = |body: &str| json!({"tls.crt": format!("{PEM}{body}")});
        assert_eq!(secret(certificate("AAAA"), certificate("BBBB")), None);

        let map = |old: &str, new: &str| {
            compare_config_maps(&object(1, json!({"a": old})), &object(2, json!({"a": new})))
        };
        let hash = |text: &str| blake3::hash(text.as_bytes()).to_hex().to_string();
        assert_eq!(map("1.2.3", "1.3.0"), None);
        assert_eq!(map(&hash("one"), &hash("two")), None);
        assert_eq!(map(&hash("one"), "CHANGEME"), Some(Damage::Replaced));
        assert_eq!(map("postgres://db.shop:5432", "TODO"), Some(Damage::Replaced));
        assert_eq!(map("info", "debug"), None);
        assert_eq!(map("log_level: info", &hash("two")), Some(Damage::Corrupted));
    }
}
