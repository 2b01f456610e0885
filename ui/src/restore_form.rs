//! Converts between the restore form and the arguments of `strongroom restore`.
//!
//! Only the flags in this file can come from the browser. None of them names a file to read, a
//! program, a server address or a credential.

use std::path::{Path, PathBuf};

use client::restore::KubeContext;
use client::{Error, Result};
use proto_types::BackupId;

use crate::params::Params;

/// The field value and the label of each target. Except for `yaml`, the value is the target's flag.
pub(crate) const TARGETS: [(&str, &str); 6] = [
    ("to-kubernetes", "Kubernetes"),
    ("yaml", "YAML files"),
    ("to", "Directory"),
    ("to-vault", "Vault"),
    ("to-consul", "Consul"),
    ("to-neuvector", "NeuVector"),
];

/// The fields that are passed as the flag of the same name, once for each line.
const FLAG_FIELDS: [&str; 17] = [
    "loss",
    "since",
    "until",
    "source",
    "namespace",
    "kind",
    "selector",
    "helm-release",
    "include",
    "exclude",
    "map-namespace",
    "map-storage-class",
    "map-image",
    "secret-version",
    "neuvector-namespace",
    "neuvector-wait",
    "on-conflict",
];
/// The checkboxes that are passed as the flag of the same name.
const SWITCH_FIELDS: [&str; 11] = [
    "deleted",
    "all-groups",
    "yes",
    "prune",
    "reattach-volumes",
    "allow-data-loss",
    "include-secrets",
    "allow-pod-restart",
    "allow-running-vault",
    "keep-sessions",
    "without-newer-resources",
];
const OTHER_FIELDS: [&str; 8] =
    ["cluster", "at", "target", "to", "context", "other", "wait-timeout", "safety-dir"];
/// The flags that `OTHER_FIELDS` set, apart from those in `TARGETS`.
const OTHER_FLAGS: [&str; 8] = [
    "format",
    "context",
    "into-cluster",
    "into-other-vault",
    "into-other-consul",
    "wait",
    "wait-timeout",
    "safety-dir",
];
/// The fields that select some of a backup's items, with their names in a sentence.
const SELECTION_FIELDS: [(&str, &str); 8] = [
    ("loss", "loss "),
    ("since", "deleted since "),
    ("until", "until "),
    ("namespace", "namespace "),
    ("helm-release", "Helm release "),
    ("kind", "kind "),
    ("selector", "labels "),
    ("include", ""),
];

/// Returns the names of the flags of `strongroom restore` that the form can set.
pub fn restore_flags() -> Vec<&'static str> {
    let targets = TARGETS.into_iter().map(|(flag, _)| flag).filter(|flag| *flag != "yaml");
    targets.chain(FLAG_FIELDS).chain(SWITCH_FIELDS).chain(OTHER_FLAGS).collect()
}

/// Describes the items that a form selects, unless it selects whole sources.
pub(crate) fn selection(form: &Params) -> Option<String> {
    let parts = SELECTION_FIELDS.into_iter().filter_map(|(name, label)| {
        Some(format!("{label}{}", form.text(name)?.lines().collect::<Vec<_>>().join(", ")))
    });
    let recent = (form.has("deleted") && !form.has("since")).then(|| "deleted items".to_owned());
    Some(Vec::from_iter(recent.into_iter().chain(parts)).join(", ")).filter(|text| !text.is_empty())
}

/// Returns whether the cluster's history chooses the backups, instead of the field `at`.
pub(crate) fn uses_history(form: &Params) -> bool {
    ["deleted", "since", "until", "loss"].iter().any(|name| form.has(name))
}

/// The settings of a restore that come from this machine.
pub(crate) struct LocalSettings<'a> {
    pub(crate) kubeconfig: Option<&'a Path>,
    pub(crate) contexts: &'a [KubeContext],
    pub(crate) working_dir: &'a Path,
}

impl LocalSettings<'_> {
    /// Returns the absolute form of a typed path.
    fn resolve(&self, path: &str) -> String {
        let in_home = Path::new(path).strip_prefix("~").ok().zip(std::env::home_dir());
        let path = in_home.map_or(PathBuf::from(path), |(rest, home)| home.join(rest));
        self.working_dir.join(path).to_string_lossy().into_owned()
    }
}

/// Returns the URL of the form, filled in with the arguments that the client suggests. `backup` is
/// their cluster, or the ID of the backup to use if they select none.
pub(crate) fn url(backup: &str, args: &[String]) -> String {
    fields(backup, args).url("/restores")
}

/// Returns the form for a command that the restore of `form` offers. It keeps the user's target.
pub(crate) fn with_choice(form: &Params, args: &[String]) -> Params {
    let kept = OTHER_FIELDS.into_iter().filter(|name| *name != "at");
    kept.fold(fields(form.get("cluster"), args), |new, name| new.with(name, form.get(name)))
}

/// Ignores the flags that have no field, and the directory, because the form suggests a new one.
fn fields(backup: &str, args: &[String]) -> Params {
    let mut form = Params::default().with("cluster", BackupId::cluster_of(backup));
    let mut words = args.iter().map(String::as_str);
    while let Some(word) = words.next() {
        let Some(flag) = word.strip_prefix("--") else { continue };
        let (name, value) = flag.split_once('=').map_or((flag, None), |it| (it.0, Some(it.1)));
        let name = if name == "backup" { "at" } else { name };
        if TARGETS.iter().any(|(target, _)| *target == name) {
            form = form.with("target", name);
        } else if SWITCH_FIELDS.contains(&name) {
            form = form.with(name, "on");
        } else if name == "at" || FLAG_FIELDS.contains(&name) {
            let value = value.or_else(|| words.next()).unwrap_or_default();
            let separator = if matches!(name, "include" | "exclude") { "\n" } else { "," };
            let all = [form.all(name), vec![value]].concat().join(separator);
            form = form.with(name, all);
        }
    }
    let is_selected = form.has("at") || uses_history(&form);
    if is_selected || !backup.contains('@') { form } else { form.with("at", backup) }
}

/// Returns the arguments for the items and the target in a submitted form.
pub(crate) fn arguments(form: &Params, local: &LocalSettings<'_>) -> Result<Vec<String>> {
    let known = [&FLAG_FIELDS[..], &SWITCH_FIELDS, &OTHER_FIELDS].concat();
    if let Some(name) = form.names().find(|name| !known.iter().any(|it| it == name)) {
        return Err(Error::usage(format!("the field {name:?} cannot be set from the browser")));
    }
    let mut args = target_arguments(form, local)?;
    args.extend(SWITCH_FIELDS.iter().filter(|name| form.has(name)).map(|name| format!("--{name}")));
    for name in FLAG_FIELDS {
        for line in form.get(name).lines().filter(|line| !line.trim().is_empty()) {
            match name {
                // A path can start or end with a space.
                "include" | "exclude" => args.extend(flag(name, line)),
                "namespace" | "kind" | "helm-release" | "map-namespace" | "map-storage-class"
                | "map-image" => {
                    let values = line.split([',', ' ']).filter(|value| !value.is_empty());
                    args.extend(values.flat_map(|value| flag(name, value)));
                }
                _ => args.extend(flag(name, line.trim())),
            }
        }
    }
    if let Some(directory) = form.text("safety-dir") {
        args.extend(flag("safety-dir", &local.resolve(directory)));
    }
    let timeout = form.text("wait-timeout");
    if form.get("target") == "to-kubernetes" && timeout != Some("none") {
        args.push("--wait".to_owned());
        args.extend(timeout.into_iter().flat_map(|timeout| flag("wait-timeout", timeout)));
    }
    Ok(args)
}

fn target_arguments(form: &Params, local: &LocalSettings<'_>) -> Result<Vec<String>> {
    let target = form.get("target");
    if matches!(target, "to" | "yaml") {
        let path =
            form.text("to").ok_or_else(|| Error::usage("enter the directory to restore into"))?;
        let format = if target == "yaml" { flag("format", target) } else { Vec::new() };
        return Ok([flag("to", &local.resolve(path)), format].concat());
    }
    if !TARGETS.iter().any(|(known, _)| *known == target) {
        return Err(Error::usage("choose a target"));
    }
    let mut args = vec![format!("--{target}")];
    if let Some(path) = local.kubeconfig {
        args.extend(flag("kubeconfig", &path.to_string_lossy()));
    }
    let context = form.text("context").map(|name| {
        let known = local.contexts.iter().find(|context| context.name == name);
        known.ok_or_else(|| Error::usage(format!("the kubeconfig has no context {name:?}")))
    });
    let context = context.transpose()?;
    args.extend(context.into_iter().flat_map(|context| flag("context", &context.name)));
    match (target, context) {
        _ if !form.has("other") => {}
        ("to-vault", _) => args.push("--into-other-vault".to_owned()),
        ("to-consul", _) => args.push("--into-other-consul".to_owned()),
        (_, Some(context)) => args.extend(flag("into-cluster", &context.cluster)),
        (_, None) => {
            return Err(Error::usage("to restore into another cluster, choose its context"));
        }
    }
    Ok(args)
}

/// Returns a flag with its value, in a form in which the value cannot be read as another flag.
pub(crate) fn flag(name: &str, value: &str) -> Vec<String> {
    match value.starts_with('-') {
        true => vec![format!("--{name}={value}")],
        false => vec![format!("--{name}"), value.to_owned()],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(form: &str) -> Result<String> {
        let contexts =
            [KubeContext { name: "lab".into(), cluster: "lab-1".into(), is_current: true }];
        let local =
            LocalSettings { kubeconfig: None, contexts: &contexts, working_dir: Path::new("/w") };
        arguments(&Params::parse(form.as_bytes()), &local).map(|args| args.join(" "))
    }

    #[test]
    fn form_fields_become_flags() {
        assert_eq!(
            command(
                "target=to-kubernetes&context=lab&other=on&namespace=a,+b&include=x%0D%0A%0D%0Ay"
            )
            .unwrap(),
            "--to-kubernetes --context lab --into-cluster lab-1 --namespace a --namespace b --include x --include y --wait"
        );
    }

    #[test]
    fn checkboxes_and_the_yaml_target_become_flags() {
        assert_eq!(
            command("target=to-kubernetes&namespace=a&prune=on&wait-timeout=none").unwrap(),
            "--to-kubernetes --prune --namespace a"
        );
        assert_eq!(
            command("target=yaml&to=d&include-secrets=on&safety-dir=s").unwrap(),
            "--to /w/d --format yaml --include-secrets --safety-dir /w/s"
        );
    }

    fn words(line: &str) -> Vec<String> {
        line.split(' ').map(str::to_owned).collect()
    }

    #[test]
    fn suggested_arguments_fill_in_only_the_fields_of_the_form() {
        for (line, query) in [
            ("--include a --to restored", "include=a&target=to&at=c%407"),
            ("--backup c@5 --kubeconfig k --shares --yes --safety-dir s", "at=c%405&yes=on"),
            (
                "restore c --deleted --since A --namespace a --namespace b --exclude x --exclude=-y",
                "deleted=on&since=A&namespace=a%2Cb&exclude=x%0A-y",
            ),
        ] {
            assert_eq!(url("c@7", &words(line)), format!("/restores?cluster=c&{query}"));
        }
    }

    #[test]
    fn choice_replaces_the_selection_and_keeps_the_target() {
        let form = Params::parse(b"cluster=c&deleted=on&yes=on&target=yaml&to=d");
        let args = words("restore --to /w/d --format yaml --kek k --backup c@5");
        assert_eq!(with_choice(&form, &args).url(""), "?at=c%405&cluster=c&target=yaml&to=d");
    }

    #[test]
    fn every_field_has_a_control() {
        let template = include_str!("../templates/restore.html");
        for name in [&FLAG_FIELDS[..], &SWITCH_FIELDS, &OTHER_FIELDS].concat() {
            let forms = [format!("(\"{name}\", "), format!("name=\"{name}\"")];
            assert!(forms.iter().any(|form| template.contains(form)), "{name}");
        }
    }

    #[test]
    fn form_cannot_add_other_flags() {
        assert_eq!(
            command("target=to&to=d&include=--kubeconfig=k").unwrap(),
            "--to /w/d --include=--kubeconfig=k"
        );
        for form in
            ["target=kubeconfig=k", "target=to-vault&vault-address=a", "target=to-vault&context=k"]
        {
            assert!(command(form).is_err(), "{form}");
        }
    }
}
