//! Converts between the restore form and the arguments of `strongroom restore`.
//!
//! Only the flags in this file can come from the browser. None of them names a kubeconfig, a server
//! address or a credential.

use std::path::{Path, PathBuf};

use client::restore::KubeContext;
use client::{Error, Result};

use crate::params::Params;

/// The flag and the label of each target.
pub(crate) const TARGETS: [(&str, &str); 5] = [
    ("to-kubernetes", "Kubernetes"),
    ("to", "Directory"),
    ("to-vault", "Vault"),
    ("to-consul", "Consul"),
    ("to-neuvector", "NeuVector"),
];

/// The fields that are passed as the flag of the same name, once for each line.
const FLAG_FIELDS: [&str; 9] = [
    "source",
    "namespace",
    "kind",
    "selector",
    "include",
    "exclude",
    "map-namespace",
    "secret-version",
    "on-conflict",
];
const OTHER_FIELDS: [&str; 7] = ["cluster", "at", "target", "to", "context", "other", "prune"];

/// The settings of a restore that come from this machine.
pub(crate) struct LocalSettings<'a> {
    pub(crate) kubeconfig: Option<&'a Path>,
    pub(crate) contexts: &'a [KubeContext],
    pub(crate) working_dir: &'a Path,
}

/// Returns the URL of the form, filled in with a backup and the arguments that the client suggests.
pub(crate) fn url(backup: &str, args: &[String]) -> String {
    let cluster = backup.split('@').next().unwrap_or_default();
    let mut form = Params::default().with("cluster", cluster).with("at", backup);
    let mut all_args = args.iter();
    while let Some(flag) = all_args.next().map(|arg| arg.trim_start_matches('-')) {
        if TARGETS.iter().any(|(target, _)| *target == flag) {
            form = form.with("target", flag);
        }
        if !flag.starts_with("to-")
            && let Some(value) = all_args.next()
        {
            form = form.with(if flag == "point" { "at" } else { flag }, value);
        }
    }
    form.url("/restores")
}

/// Returns the arguments for the items and the target in a submitted form.
pub(crate) fn arguments(form: &Params, local: &LocalSettings<'_>) -> Result<Vec<String>> {
    if let Some(name) =
        form.names().find(|name| !FLAG_FIELDS.contains(name) && !OTHER_FIELDS.contains(name))
    {
        return Err(Error::usage(format!("the field {name:?} cannot be set from the browser")));
    }
    let mut args = target_arguments(form, local)?;
    args.extend(form.has("prune").then(|| "--prune".to_owned()));
    for name in FLAG_FIELDS {
        for line in form.get(name).lines().filter(|line| !line.trim().is_empty()) {
            match name {
                // A path can start or end with a space.
                "include" | "exclude" => args.extend(flag(name, line)),
                "namespace" | "kind" | "map-namespace" => {
                    let values = line.split([',', ' ']).filter(|value| !value.is_empty());
                    args.extend(values.flat_map(|value| flag(name, value)));
                }
                _ => args.extend(flag(name, line.trim())),
            }
        }
    }
    Ok(args)
}

fn target_arguments(form: &Params, local: &LocalSettings<'_>) -> Result<Vec<String>> {
    let target = form.get("target");
    if target == "to" {
        let path =
            form.text("to").ok_or_else(|| Error::usage("enter the directory to restore into"))?;
        let in_home = Path::new(path).strip_prefix("~").ok().zip(std::env::home_dir());
        let path = in_home.map_or(PathBuf::from(path), |(rest, home)| home.join(rest));
        return Ok(flag("to", &local.working_dir.join(path).to_string_lossy()));
    }
    if !TARGETS.iter().any(|(known, _)| *known == target) {
        return Err(Error::usage("choose a target"));
    }
    let mut args = vec![format!("--{target}")];
    if let Some(path) = local.kubeconfig.filter(|_| target != "to-consul") {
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
fn flag(name: &str, value: &str) -> Vec<String> {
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
            "--to-kubernetes --context lab --into-cluster lab-1 --namespace a --namespace b --include x --include y"
        );
    }

    #[test]
    fn prune_checkbox_becomes_a_flag() {
        assert_eq!(
            command("target=to-kubernetes&namespace=a&prune=on").unwrap(),
            "--to-kubernetes --prune --namespace a"
        );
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
