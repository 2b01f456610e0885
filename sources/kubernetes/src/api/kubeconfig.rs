//! Locates and merges kubeconfig files as `kubectl` does.

use std::path::{Path, PathBuf};

use ::kube::config::{ExecInteractiveMode, Kubeconfig, KubeconfigError};
use base64::prelude::{BASE64_STANDARD, Engine};
use proto::input_file::{self, InputLimit};

use super::{ApiFailure, error_messages};
use crate::KubeConnection;

/// The environment variable for the home directory.
const HOME: &str = "HOME";
/// The default kubeconfig path, relative to the home directory.
const DEFAULT_PATH: &str = ".kube/config";
/// An environment variable that is set in every pod.
const IN_POD_VARIABLE: &str = "KUBERNETES_SERVICE_HOST";

/// The source of a cluster's connection settings.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum KubeconfigLocation {
    /// Kubeconfig files, in order of precedence.
    Files(Vec<PathBuf>),
    /// The ServiceAccount of the current pod.
    Pod,
}

/// Locates the connection settings. For a user (`by_hand`), the order is that of `kubectl`: the given
/// kubeconfig, `~/.kube/config`, and the pod's ServiceAccount if no context is selected. An agent
/// never uses `~/.kube/config`, because a user's context switch would redirect it to another cluster.
pub(crate) fn find(
    connection: &KubeConnection,
    by_hand: bool,
    variable: impl Fn(&str) -> Option<String>,
) -> Result<KubeconfigLocation, ApiFailure> {
    let home = variable(HOME).filter(|home| !home.is_empty()).map(PathBuf::from);
    let given = connection.kubeconfig.as_ref();
    if let Some(given) = given.filter(|path| !path.as_os_str().is_empty()) {
        return Ok(KubeconfigLocation::Files(files(given, home.as_deref())));
    }
    let is_in_pod = variable(IN_POD_VARIABLE).is_some_and(|host| !host.is_empty());
    let context = connection.context.as_ref().filter(|name| by_hand && !name.is_empty());
    let may_use_pod = is_in_pod && context.is_none();
    let at_home = home.map(|home| home.join(DEFAULT_PATH)).filter(|path| by_hand && path.exists());
    if let Some(files) = at_home.map(|path| vec![path])
        && (!may_use_pod || read(&files)?.0.current_context.is_some_and(|name| !name.is_empty()))
    {
        return Ok(KubeconfigLocation::Files(files));
    }
    if may_use_pod {
        return Ok(KubeconfigLocation::Pod);
    }
    let no_file = "no kubeconfig is set, and ~/.kube/config does not exist";
    let (what, problem) = match (context, by_hand) {
        (Some(name), _) => (format!("context {name:?}"), no_file.to_owned()),
        (None, true) => (
            "in-cluster credentials".to_owned(),
            format!("strongroom is not running in a pod, {no_file}"),
        ),
        (None, false) => (
            "in-cluster credentials".to_owned(),
            "no kubeconfig is set, and the agent is not running in a pod: set `kubeconfig` in \
             agent.toml"
                .to_owned(),
        ),
    };
    Err(ApiFailure::Config { what, problem })
}

/// A context in a kubeconfig.
#[derive(Debug, Clone)]
pub struct KubeContext {
    pub name: String,
    /// The name of its cluster in the kubeconfig.
    pub cluster: String,
    pub is_current: bool,
}

/// Lists the contexts of the given or the default kubeconfig, without running any credential plugin.
/// The list is empty in a pod that uses its ServiceAccount.
pub fn list_contexts(kubeconfig: Option<PathBuf>) -> Result<Vec<KubeContext>, ApiFailure> {
    let connection = KubeConnection { kubeconfig, context: None };
    let location = find(&connection, true, |name| std::env::var(name).ok())?;
    let KubeconfigLocation::Files(files) = location else { return Ok(Vec::new()) };
    let Kubeconfig { contexts, current_context, .. } = read(&files)?.0;
    let contexts = contexts.into_iter().map(|named| KubeContext {
        is_current: current_context.as_ref() == Some(&named.name),
        cluster: named.context.map(|context| context.cluster).unwrap_or_default(),
        name: named.name,
    });
    Ok(contexts.collect())
}

/// Expands a path or a `KUBECONFIG`-style list. Missing files in a list are skipped.
fn files(given: &Path, home: Option<&Path>) -> Vec<PathBuf> {
    if given.exists() {
        return vec![given.to_owned()];
    }
    let parts = std::env::split_paths(given).filter(|path| !path.as_os_str().is_empty());
    let all: Vec<PathBuf> = parts.map(|path| expand_home(path, home)).collect();
    let existing: Vec<PathBuf> = all.iter().filter(|path| path.exists()).cloned().collect();
    // If none exists, return all of them so that the error names them.
    if existing.is_empty() { all } else { existing }
}

/// Expands `~/`, which a shell does not do in configuration files or after `=`.
fn expand_home(path: PathBuf, home: Option<&Path>) -> PathBuf {
    let mut parts = path.components();
    let is_home = parts.any(|part| part.as_os_str() == "~");
    match home {
        Some(home) if is_home && !path.exists() => home.join(parts.as_path()),
        _ => path,
    }
}

/// Reads and merges the files. Also returns a description of them for error messages.
pub(crate) fn read(files: &[PathBuf]) -> Result<(Kubeconfig, String), ApiFailure> {
    let shown: Vec<String> = files.iter().map(backup::text::escape::path).collect();
    let what = format!("the kubeconfig {}", shown.join(" merged with "));
    let merge = |merged: Kubeconfig, path: &PathBuf| merged.merge(read_one(path)?);
    match files.iter().try_fold(Kubeconfig::default(), merge) {
        Ok(merged) => Ok((merged, what)),
        Err(error) => Err(failure(what, &error)),
    }
}

/// Reads one kubeconfig with a size limit, which `kube` does not enforce.
fn read_one(path: &Path) -> Result<Kubeconfig, KubeconfigError> {
    let unreadable = |error| KubeconfigError::ReadConfig(error, path.to_owned());
    let text = InputLimit::KUBECONFIG.read_text(path).map_err(unreadable)?;
    if path.is_file() {
        // Only the reader in `kube` resolves relative paths in the file.
        return Kubeconfig::read_from(path);
    }
    Kubeconfig::from_yaml(&text)
}

/// Loads a PEM file that a kubeconfig names into its `-data` field, so that the library does not read it without
/// a size limit. Other errors are left for the library to report.
fn embed_pem<T: From<String>>(path: Option<&str>, data: &mut Option<T>) -> Result<(), String> {
    let Some(path) = path.filter(|_| data.is_none()) else { return Ok(()) };
    match InputLimit::PEM.read(path) {
        Ok(pem) => *data = Some(BASE64_STANDARD.encode(&*pem).into()),
        Err(error) if input_file::is_too_large(&error) => {
            return Err(format!("cannot read {}: {error}", backup::text::escape::path(path)));
        }
        Err(_) => {}
    }
    Ok(())
}

/// Adjusts a kubeconfig where `kube` would interpret it differently from the user's intent.
/// `is_asked` allows an exec credential plugin to prompt on the terminal.
///
/// # Errors
/// Fails if the context's user is not defined. Requests would otherwise be anonymous, and granting
/// the permissions named in the resulting errors would grant them to everyone.
pub(crate) fn prepare(
    file: &mut Kubeconfig,
    context: Option<&str>,
    is_asked: bool,
) -> Result<(), String> {
    let wanted = context.or(file.current_context.as_deref()).unwrap_or_default().to_owned();
    let named = file.contexts.iter().find(|named| named.name == wanted);
    // `kube` reports other missing entries.
    let Some(chosen) = named.and_then(|named| named.context.clone()) else { return Ok(()) };
    let user = chosen.user.filter(|user| !user.is_empty());
    if let Some(user) = &user {
        let found = file.auth_infos.iter_mut().find(|named| named.name == *user);
        let found = found.ok_or_else(|| {
            format!("context {wanted:?} refers to user {user:?}, which is not defined")
        })?;
        if let Some(info) = &mut found.auth_info {
            embed_pem(info.client_certificate.as_deref(), &mut info.client_certificate_data)?;
            embed_pem(info.client_key.as_deref(), &mut info.client_key_data)?;
        }
        let exec = found.auth_info.as_mut().and_then(|info| info.exec.as_mut());
        if let Some(exec) = exec.filter(|_| !is_asked) {
            // In interactive mode, the plugin's output, which may contain secrets, would end up in
            // the log.
            exec.interactive_mode = Some(ExecInteractiveMode::Never);
        }
    }
    let cluster = file.clusters.iter_mut().find(|named| named.name == chosen.cluster);
    let Some(cluster) = cluster.and_then(|named| named.cluster.as_mut()) else { return Ok(()) };
    embed_pem(cluster.certificate_authority.as_deref(), &mut cluster.certificate_authority_data)?;
    let is_tls = user.is_some()
        || cluster.insecure_skip_tls_verify == Some(true)
        || cluster.certificate_authority.is_some()
        || cluster.certificate_authority_data.is_some();
    // Choose the scheme as `kubectl` does, except that credentials are never sent in plaintext.
    let server = cluster.server.as_mut();
    if let Some(server) = server.filter(|server| !server.is_empty() && !server.contains("://")) {
        *server = format!("{}://{server}", if is_tls { "https" } else { "http" });
    }
    Ok(())
}

fn failure(what: String, error: &KubeconfigError) -> ApiFailure {
    ApiFailure::Config { what, problem: error_messages::describe_kubeconfig_error(error) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(
        given: Option<&str>,
        by_hand: bool,
        set: &[(&str, &str)],
    ) -> Result<KubeconfigLocation, String> {
        let connection = KubeConnection { kubeconfig: given.map(PathBuf::from), context: None };
        let variable = |name: &str| {
            let mut set = set.iter();
            set.find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        };
        find(&connection, by_hand, variable).map_err(|failure| failure.to_string())
    }

    #[test]
    fn kubernetes_kubeconfigs_are_found_and_merged_as_kubectl_does() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        let text = |name: &str| at(name).to_str().unwrap().to_owned();
        std::fs::create_dir(at(".kube")).unwrap();
        std::fs::write(at("clusters"), "clusters: [{name: c, cluster: {server: 'https://one'}}]\n")
            .unwrap();
        let people = "\u{feff}current-context: x\r\ncontexts: [{name: x, context: {cluster: c}}]\r\n\
                      clusters: [{name: c, cluster: {server: 'https://two'}}]\r\n";
        std::fs::write(at("people"), people).unwrap();
        let home = text("");
        let home = [(HOME, home.as_str())];
        let list = format!("{}::{}:{}", text("clusters"), text("none"), text("people"));
        let both = vec![at("clusters"), at("people")];
        assert_eq!(found(Some(&list), true, &[]), Ok(KubeconfigLocation::Files(both.clone())));
        let (merged, _) = read(&both).unwrap();
        assert_eq!(merged.current_context.as_deref(), Some("x"));
        // The first file to set a value wins.
        let server = merged.clusters[0].cluster.as_ref().unwrap().server.as_deref();
        assert_eq!((merged.clusters.len(), server), (1, Some("https://one")));

        // Paths from a configuration file or flag, which no shell has expanded.
        for path in ["~/people", "/etc/strongroom/~/people"] {
            assert_eq!(
                found(Some(path), true, &home),
                Ok(KubeconfigLocation::Files(vec![at("people")]))
            );
        }
        let colon = text("a:b");
        std::fs::write(&colon, "").unwrap();
        assert_eq!(found(Some(&colon), true, &[]), Ok(KubeconfigLocation::Files(vec![at("a:b")])));
        let missing = vec![at("none"), at("nothing")];
        let list = format!("{}:{}", text("none"), text("nothing"));
        assert_eq!(found(Some(&list), true, &[]), Ok(KubeconfigLocation::Files(missing.clone())));
        assert!(read(&missing).unwrap_err().to_string().contains("nothing"));

        // No kubeconfig is given.
        let refused = found(None, true, &home).unwrap_err();
        assert!(refused.contains("~/.kube/config"), "{refused}");
        std::fs::write(at(DEFAULT_PATH), "").unwrap();
        assert_eq!(found(None, true, &home), Ok(KubeconfigLocation::Files(vec![at(DEFAULT_PATH)])));
        let refused = found(None, false, &home).unwrap_err();
        assert!(refused.contains("agent.toml"), "{refused}");
        let pod = [home[0], (IN_POD_VARIABLE, "10.0.0.1")];
        for none in [None, Some("")] {
            assert_eq!(found(none, true, &pod), Ok(KubeconfigLocation::Pod));
        }
        assert_eq!(
            found(None, true, &[home[0], (IN_POD_VARIABLE, "")]),
            Ok(KubeconfigLocation::Files(vec![at(DEFAULT_PATH)]))
        );
    }

    #[test]
    fn kubernetes_in_a_pod_only_users_prefer_the_home_kubeconfig() {
        let home = tempfile::tempdir().unwrap();
        let path = home.path().join(DEFAULT_PATH);
        std::fs::create_dir(path.parent().unwrap()).unwrap();
        let variable = |name: &str| match name {
            HOME => home.path().to_str().map(str::to_owned),
            _ => Some("10.0.0.1".to_owned()),
        };
        let (file, pod) = (KubeconfigLocation::Files(vec![path.clone()]), KubeconfigLocation::Pod);
        for (content, context, expected) in [
            (None, None, Some(&pod)),
            (None, Some("x"), None),
            (Some("contexts: []"), None, Some(&pod)),
            (Some("contexts: []"), Some("x"), Some(&file)),
            (Some("current-context: x"), None, Some(&file)),
            (Some("["), None, None),
        ] {
            if let Some(content) = content {
                std::fs::write(&path, content).unwrap();
            }
            let given = KubeConnection { kubeconfig: None, context: context.map(str::to_owned) };
            assert_eq!(
                find(&given, true, variable).ok().as_ref(),
                expected,
                "{content:?} {context:?}"
            );
            assert_eq!(find(&given, false, variable).as_ref(), Ok(&pod), "{content:?} {context:?}");
        }
    }

    #[test]
    fn kubernetes_kubeconfigs_get_safe_scheme_user_and_exec_mode() {
        let settled = |cluster: &str, user: &str, is_asked: bool| {
            let text = format!(
                "current-context: none\ncontexts: [{{name: x, context: {{cluster: c{user}}}}}]\n\
                 clusters: [{{name: c, cluster: {{{cluster}}}}}]\n\
                 users: [{{name: u, user: {{exec: {{command: login, interactiveMode: IfAvailable}}}}}}]\n"
            );
            let mut file = Kubeconfig::from_yaml(&text).unwrap();
            prepare(&mut file, Some("x"), is_asked)?;
            let server = file.clusters.remove(0).cluster.unwrap().server.unwrap_or_default();
            let exec = file.auth_infos.remove(0).auth_info.unwrap().exec.unwrap();
            Ok::<_, String>((server, exec.interactive_mode == Some(ExecInteractiveMode::Never)))
        };
        let alone = "server: '10.0.0.1:6443'";
        for (cluster, user, expected) in [
            ("server: 'https://one:6443'", ", user: u", "https://one:6443"),
            ("server: 'http://one'", ", user: u", "http://one"),
            (alone, "", "http://10.0.0.1:6443"),
            (alone, ", user: ''", "http://10.0.0.1:6443"),
            (alone, ", user: u", "https://10.0.0.1:6443"),
            ("server: one, certificate-authority: ca", "", "https://one"),
            ("server: one, insecure-skip-tls-verify: true", "", "https://one"),
            ("server: ''", "", ""),
        ] {
            let (server, _) = settled(cluster, user, true).unwrap();
            assert_eq!(server, expected, "{cluster} {user}");
        }
        // A credential plugin may prompt only on a terminal.
        assert!(!settled(alone, ", user: u", true).unwrap().1);
        assert!(settled(alone, ", user: u", false).unwrap().1);
        let refused = settled(alone, ", user: v", true).unwrap_err();
        assert!(refused.contains("context \"x\" refers to user \"v\""), "{refused}");
    }
}
