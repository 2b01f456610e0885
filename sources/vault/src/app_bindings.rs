//! Discovers AppBinding resources, which give an application's address and credentials Secret, and
//! suggests source configurations for them.

use serde::Serialize;
use serde_json::Value;
use source_kubernetes::api::list::{ListEvent, ListSelector, Lister};
use source_kubernetes::{ApiFailure, KindName, KubeApi, ServedKinds};

use crate::{KIND, obstacle};

/// An application described by an AppBinding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct AppBinding {
    pub namespace: String,
    pub name: String,
    /// The declared type, for example `kubevault.com/vault`.
    #[serde(rename = "type")]
    pub kind: String,
    /// The declared version.
    pub version: String,
    /// The referenced application, as `group/kind/namespace/name`.
    pub app: String,
    /// The application's address.
    pub address: String,
    /// The name of the credentials Secret.
    pub secret: String,
    /// The matching source kind, `vault` or `consul`, if any.
    pub source: Option<&'static str>,
    /// The `agent.toml` table that backs up the application, if it can be backed up.
    pub config: Option<String>,
    /// The reason why an application of a supported kind cannot be backed up.
    pub obstacle: Option<String>,
}

/// Lists all AppBindings in a cluster. The list is empty if the CRD is not installed.
#[proto::boxed]
pub async fn app_bindings(api: &KubeApi) -> Result<Vec<AppBinding>, ApiFailure> {
    let kinds = ServedKinds::discover(api).await?;
    let name = KindName::new("appcatalog.appscode.com", "AppBinding");
    let Some(kind) = kinds.get(&name) else { return Ok(Vec::new()) };
    let mut found = Vec::new();
    Lister::new(api, kind, ListSelector::default())
        .all(|listed| match listed {
            ListEvent::Begin => found.clear(),
            ListEvent::Object(object) => found.push(describe(&object)),
        })
        .await?;
    found.sort_by(|a, b| (&a.namespace, &a.name).cmp(&(&b.namespace, &b.name)));
    Ok(found)
}

fn describe(object: &Value) -> AppBinding {
    let text =
        |path: &str| object.pointer(path).and_then(Value::as_str).unwrap_or_default().to_owned();
    let app = ["apiGroup", "kind", "namespace", "name"].map(|f| text(&format!("/spec/appRef/{f}")));
    let service = |field: &str| text(&format!("/spec/clientConfig/service/{field}"));
    let url = text("/spec/clientConfig/url");
    let address = if url.is_empty() && !service("name").is_empty() {
        let port = object.pointer("/spec/clientConfig/service/port").and_then(Value::as_u64);
        let port = port.map(|port| format!(":{port}")).unwrap_or_default();
        let scheme = service("scheme");
        let between = if scheme.is_empty() { "" } else { "://" };
        let namespace = match service("namespace") {
            named if named.is_empty() => text("/metadata/namespace"),
            named => named,
        };
        format!("{scheme}{between}{}.{namespace}.svc{port}", service("name"))
    } else {
        url
    };
    let kind = text("/spec/type");
    let source = source(&format!("{kind} {} {}", app.join("/"), text("/spec/parameters/kind")));
    let (namespace, name) = (text("/metadata/namespace"), text("/metadata/name"));
    let obstacle = source.filter(|kind| *kind == KIND.name).and_then(|_| obstacle(object));
    let own = match source {
        Some(kind) if kind == KIND.name => format!("app_binding = \"{namespace}/{name}\"\n"),
        _ => format!("address = {address:?}\n# token_file = \"consul.token\"\n"),
    };
    // Convert to a valid source name.
    let label: String = format!("{namespace}-{name}").replace('.', "-").chars().take(63).collect();
    let table = |kind| {
        format!("[[sources]]\nkind = {kind:?}\nname = {:?}\n{own}", label.trim_end_matches('-'))
    };
    AppBinding {
        source,
        config: source.filter(|_| obstacle.is_none()).map(table),
        obstacle,
        namespace,
        name,
        kind,
        version: text("/spec/version"),
        app: app.iter().filter(|part| !part.is_empty()).cloned().collect::<Vec<_>>().join("/"),
        address,
        secret: Some(text("/spec/secret/name"))
            .filter(|name| !name.is_empty())
            .unwrap_or_else(|| text("/spec/parameters/backupTokenSecretRef/name")),
    }
}

fn source(text: &str) -> Option<&'static str> {
    let text = text.to_ascii_lowercase();
    ["vault", "consul"].into_iter().find(|known| text.contains(known))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_app_bindings_are_described() {
        let object = json!({
            "metadata": {"name": "vault", "namespace": "keys"},
            "spec": {
                "type": "kubevault.com/vault", "version": "1.18",
                "appRef": {"apiGroup": "kubevault.com", "kind": "VaultServer", "name": "vault",
                    "namespace": "keys"},
                "clientConfig": {"service": {"name": "vault", "scheme": "https", "port": 8200}},
                "secret": {"name": "vault-token"},
            },
        });
        assert_eq!(
            describe(&object),
            AppBinding {
                namespace: "keys".to_owned(),
                name: "vault".to_owned(),
                kind: "kubevault.com/vault".to_owned(),
                version: "1.18".to_owned(),
                app: "kubevault.com/VaultServer/keys/vault".to_owned(),
                address: "https://vault.keys.svc:8200".to_owned(),
                secret: "vault-token".to_owned(),
                source: Some("vault"),
                config: Some(
                    "[[sources]]\nkind = \"vault\"\nname = \"keys-vault\"\napp_binding = \"keys/vault\"\n"
                        .to_owned()
                ),
                obstacle: None,
            }
        );
        let bare = describe(&json!({"metadata": {"name": "x", "namespace": "n"},
            "spec": {"clientConfig": {"url": "postgres://db:5432"}}}));
        assert_eq!((bare.address.as_str(), bare.source), ("postgres://db:5432", None));
    }
}
