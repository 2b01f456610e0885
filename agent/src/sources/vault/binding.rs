//! What an AppBinding and a VaultServer say, read as KubeVault writes them or as people do by hand. Pure.

use std::str::FromStr;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;

use super::troubles;
use crate::archives::Endpoint;
use crate::sources::Trouble;

/// Which AppBinding.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BindingName {
    /// Where it is, and all that it names.
    pub namespace: String,
    /// What it is called.
    pub name: String,
}

impl FromStr for BindingName {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_letter = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-.".contains(c);
        let is_name = |name: &str| !name.is_empty() && name.chars().all(is_letter);
        match text.split_once('/') {
            Some((namespace, name)) if is_name(namespace) && is_name(name) => {
                Ok(Self { namespace: namespace.to_owned(), name: name.to_owned() })
            }
            _ => Err(format!(
                "invalid AppBinding {text:?}: use NAMESPACE/NAME. Run `strongroom source \
                 discover` to list AppBindings"
            )),
        }
    }
}

impl std::fmt::Display for BindingName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.namespace, self.name)
    }
}

/// Where the unseal keys are kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Unsealer {
    None,
    /// In this Secret.
    Secret(String),
    /// In a cloud's key store, by the name of its mode.
    Elsewhere(String),
}

/// An AppBinding of a Vault.
#[derive(Clone)]
pub(super) struct Binding {
    pub(super) endpoint: Endpoint,
    /// The host of its Service, if it names one.
    pub(super) service: Option<String>,
    /// The Secret with the token, and its key there.
    pub(super) token: Option<(String, String)>,
    /// The Secret with a client's certificate.
    pub(super) tls_secret: Option<String>,
    /// In lower case; empty where it does not say.
    pub(super) backend: String,
    pub(super) is_relay: bool,
    pub(super) unsealer: Unsealer,
    /// Before the name of each entry of the unsealer's Secret. It has a cluster's UID in it, and is never made up.
    pub(super) key_prefix: Option<String>,
    /// The name of its VaultServer, unless it says that it is of something else.
    pub(super) server: Option<String>,
}

fn text(object: &Value, path: &str) -> Option<String> {
    object.pointer(path)?.as_str().filter(|text| !text.is_empty()).map(str::to_owned)
}

fn each<'v>(object: &'v Value, path: &str) -> impl Iterator<Item = &'v Value> + use<'v> {
    object.pointer(path).and_then(Value::as_array).into_iter().flatten()
}

impl Binding {
    pub(super) fn of(name: &BindingName, object: &Value) -> Self {
        let (spec, client) = (&object["spec"], &object["spec"]["clientConfig"]);
        let parameters = &spec["parameters"];
        let namespace = text(client, "/service/namespace").unwrap_or(name.namespace.clone());
        let url = text(client, "/url");
        let service = text(client, "/service/name").map(|name| format!("{name}.{namespace}.svc"));
        let service = service.filter(|_| url.is_none());
        let of_service = |host: &String| {
            let scheme = text(client, "/service/scheme").unwrap_or("https".to_owned());
            let port = client["service"]["port"].as_u64().unwrap_or(8200);
            let path = text(client, "/service/path").unwrap_or_default();
            format!("{}://{host}:{port}/{}", scheme.to_lowercase(), path.trim_start_matches('/'))
        };
        let with_scheme =
            |url: String| if url.contains("://") { url } else { format!("https://{url}") };
        let address = url.map(with_scheme).or(service.as_ref().map(of_service)).unwrap_or_default();
        let ca = text(client, "/caBundle").and_then(|text| BASE64_STANDARD.decode(text).ok());
        let endpoint = Endpoint {
            address: address.trim_end_matches('/').to_owned(),
            ca: ca.map(|pem| String::from_utf8_lossy(&pem).into_owned()),
            server_name: text(client, "/serverName"),
            is_unverified: client["insecureSkipTLSVerify"] == true,
            ..Endpoint::default()
        };
        let renamed = each(spec, "/secretTransforms").find(|of| of["renameKey"]["to"] == "token");
        let key = renamed.and_then(|of| text(of, "/renameKey/from")).unwrap_or("token".to_owned());
        let own =
            text(parameters, "/backupTokenSecretRef/name").map(|name| (name, "token".to_owned()));
        let prefix = |task: &str| {
            let mut all = each(parameters, &format!("/stash/addon/{task}/params"));
            text(all.find(|parameter| parameter["name"] == "keyPrefix")?, "/value")
        };
        let is_of_server = text(spec, "/appRef/kind").is_none_or(|kind| kind == "VaultServer");
        Self {
            endpoint,
            service,
            token: own.or(text(spec, "/secret/name").map(|name| (name, key))),
            tls_secret: text(spec, "/tlsSecret/name"),
            backend: text(parameters, "/backend").unwrap_or_default().to_lowercase(),
            is_relay: parameters["deploymentMode"] == "RemoteRelay",
            unsealer: unsealer(&parameters["unsealer"]["mode"]),
            key_prefix: prefix("backupTask").or_else(|| prefix("restoreTask")),
            server: is_of_server.then(|| text(spec, "/appRef/name").unwrap_or(name.name.clone())),
        }
    }
}

impl Binding {
    /// What keeps its Vault from being backed up here.
    pub(super) fn obstacle(&self) -> Option<(Trouble, String)> {
        if self.is_relay {
            return Some((
                troubles::RELAY,
                "the AppBinding is a RemoteRelay to a Vault in another cluster".to_owned(),
            ));
        }
        let backend = crate::shown::plain(&self.backend);
        let words =
            format!("Vault's storage backend is {backend}, which does not support snapshots");
        (!["raft", "consul", ""].contains(&&*self.backend)).then_some((troubles::BACKEND, words))
    }
}

/// The same of an AppBinding as the cluster has it, in words.
pub(crate) fn obstacle(object: &Value) -> Option<String> {
    let name = BindingName { namespace: String::new(), name: String::new() };
    Binding::of(&name, object).obstacle().map(|(_, words)| words)
}

fn unsealer(mode: &Value) -> Unsealer {
    let other = mode.as_object().and_then(|modes| modes.keys().next().cloned());
    match (text(mode, "/kubernetesSecret/secretName"), other) {
        (Some(secret), _) => Unsealer::Secret(secret),
        (None, Some(mode)) => Unsealer::Elsewhere(mode),
        (None, None) => Unsealer::None,
    }
}

/// What matters of a VaultServer.
#[derive(Clone)]
pub(super) struct VaultServer {
    pub(super) name: String,
    /// None where its operator has said nothing yet.
    pub(super) phase: Option<String>,
    pub(super) replicas: u64,
    pub(super) wipes_out: bool,
    pub(super) consul: Option<ConsulBackend>,
}

/// The Consul that a VaultServer keeps its data in.
#[derive(Clone)]
pub(super) struct ConsulBackend {
    pub(super) endpoint: Endpoint,
    pub(super) folder: String,
    pub(super) token_secret: Option<String>,
    pub(super) tls_secret: Option<String>,
}

impl VaultServer {
    pub(super) fn of(object: &Value) -> Self {
        let consul = |spec: &Value| {
            let scheme = text(spec, "/scheme").unwrap_or("http".to_owned());
            let address = text(spec, "/address").unwrap_or_default();
            // The first version of the API has names where the second has references.
            let secret = |what: &str| {
                text(spec, &format!("/{what}SecretRef/name"))
                    .or(text(spec, &format!("/{what}SecretName")))
            };
            ConsulBackend {
                endpoint: Endpoint {
                    address: if address.contains("://") {
                        address
                    } else {
                        format!("{scheme}://{address}")
                    },
                    is_unverified: spec["tlsSkipVerify"] == true,
                    ..Endpoint::default()
                },
                folder: text(spec, "/path").unwrap_or("vault/".to_owned()),
                token_secret: secret("aclToken"),
                tls_secret: secret("tls"),
            }
        };
        Self {
            name: text(object, "/metadata/name").unwrap_or_default(),
            phase: text(object, "/status/phase"),
            replicas: object["spec"]["replicas"].as_u64().unwrap_or(1),
            wipes_out: object["spec"]["terminationPolicy"] == "WipeOut",
            consul: object.pointer("/spec/backend/consul").map(consul),
        }
    }

    /// Its phase, if that is another than `Ready`.
    pub(super) fn unready(&self) -> Option<String> {
        let phase = self.phase.as_ref().filter(|phase| *phase != "Ready")?;
        Some(format!("VaultServer {} is {}, not Ready", self.name, crate::shown::plain(phase)))
    }
}

/// What an entry of an unsealer's Secret is.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Entry {
    UnsealKey,
    RootToken,
}

/// What the entry of this name is to the Vault with this prefix. Others may share the Secret.
pub(super) fn entry(prefix: &str, name: &str) -> Option<Entry> {
    let rest = name.strip_prefix(prefix)?;
    let rest = if prefix.is_empty() { rest } else { rest.strip_prefix('-')? };
    // KubeVault's pages have the longer form.
    let number = rest.strip_prefix("root-token-").unwrap_or(rest).strip_prefix("unseal-key-");
    match number {
        Some(number) => number.parse::<u8>().is_ok().then_some(Entry::UnsealKey),
        None => (rest == "root-token").then_some(Entry::RootToken),
    }
}

/// The name of an entry as the unsealer looks for it.
pub(super) fn entry_name(prefix: &str, rest: &str) -> String {
    if prefix.is_empty() { rest.to_owned() } else { format!("{prefix}-{rest}") }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn vault_bindings_are_read_as_kubevault_and_people_write_them() {
        let name: BindingName = "demo/vault".parse().unwrap();
        let of_operator = Binding::of(
            &name,
            &json!({"spec": {
                "appRef": {"kind": "VaultServer", "name": "main"},
                "clientConfig": {"service": {"name": "vault", "port": 8200, "scheme": "HTTP"}},
                "parameters": {"backend": "Raft", "backupTokenSecretRef": {"name": "backup"},
                    "unsealer": {"mode": {"kubernetesSecret": {"secretName": "keys"}}},
                    "stash": {"addon": {"restoreTask": {"params": [
                        {"name": "force", "value": "true"}, {"name": "keyPrefix", "value": "k8s.u.demo.main"}]}}}},
            }}),
        );
        assert_eq!(of_operator.endpoint.address, "http://vault.demo.svc:8200");
        assert_eq!(of_operator.token, Some(("backup".to_owned(), "token".to_owned())));
        assert_eq!(of_operator.unsealer, Unsealer::Secret("keys".to_owned()));
        assert_eq!(of_operator.key_prefix.as_deref(), Some("k8s.u.demo.main"));
        assert_eq!((&*of_operator.backend, of_operator.server.as_deref()), ("raft", Some("main")));

        let by_hand = Binding::of(
            &name,
            &json!({"spec": {
                "clientConfig": {"url": "vault.example:8200/", "caBundle": "UEVN", "serverName": "v"},
                "secret": {"name": "mine"}, "secretTransforms": [{"renameKey": {"from": "t", "to": "token"}}],
                "parameters": {"unsealer": {"mode": {"awsKmsSsm": {}}}},
            }}),
        );
        assert_eq!(by_hand.endpoint.address, "https://vault.example:8200");
        assert_eq!((by_hand.endpoint.ca.as_deref(), by_hand.service), (Some("PEM"), None));
        assert_eq!(by_hand.token, Some(("mine".to_owned(), "t".to_owned())));
        assert_eq!(by_hand.unsealer, Unsealer::Elsewhere("awsKmsSsm".to_owned()));
        for text in ["vault", "demo/", "a/b/c", "Demo/vault"] {
            assert!(text.parse::<BindingName>().is_err(), "{text}");
        }
    }

    #[test]
    fn vault_entries_of_a_secret_are_those_of_one_prefix() {
        for (prefix, name, expected) in [
            ("k8s.demo.vault", "k8s.demo.vault-unseal-key-0", Some(Entry::UnsealKey)),
            ("k8s.demo.vault", "k8s.demo.vault-root-token-unseal-key-12", Some(Entry::UnsealKey)),
            ("k8s.demo.vault", "k8s.demo.vault-root-token", Some(Entry::RootToken)),
            ("k8s.demo.vault", "k8s.demo.vault-b-unseal-key-0", None),
            ("k8s.demo.vault", "vault-unsealer-dummy-file", None),
            ("", "unseal-key-1", Some(Entry::UnsealKey)),
        ] {
            assert_eq!(entry(prefix, name), expected, "{name}");
        }
    }
}
