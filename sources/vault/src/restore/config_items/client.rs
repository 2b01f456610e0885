//! Reads and writes one policy or role through Vault's API.

use source_http::ServerError;
use vault_format::vault::{
    ConfigFields, ConfigItem, ConfigItemKind, normalize_policy, normalize_role, omitted_value,
};

use crate::restore::kv::KvClient;

/// The reason for refusing a policy that the server would enforce only in part.
const WEAKER_POLICY: &str = "only Vault 1.21 and later applies its denied_parameters to the elements of a list, so \
     a node of this cluster may accept denied values; upgrade every node to such a Vault, or rewrite it with allowed_parameters";

/// The live state of a policy or role.
pub(super) struct LiveConfigItem {
    /// The check-and-set version of an OpenBao policy.
    version: Option<i64>,
    pub(super) fields: ConfigFields,
}

/// Vault's API for one policy or role.
pub(super) struct ConfigItemClient<'a> {
    pub(super) vault: &'a KvClient,
    pub(super) path: &'a str,
    pub(super) item: &'a ConfigItem,
}

impl ConfigItemClient<'_> {
    pub(super) async fn read(&self) -> Result<Option<LiveConfigItem>, ServerError> {
        let Some(data) = self.vault.data(self.path).await? else { return Ok(None) };
        let version = data["version"].as_i64();
        let fields = serde_json::from_value(data).unwrap_or_default();
        let mut fields = match self.item.kind {
            ConfigItemKind::Policy => normalize_policy(fields),
            _ => normalize_role(fields),
        };
        if self.item.fields.contains_key("role_id") {
            let id = self.vault.data(&format!("{}/role-id", self.path)).await?;
            fields.insert("role_id".to_owned(), id.unwrap_or_default()["role_id"].take());
        }
        Ok(Some(LiveConfigItem { version, fields }))
    }

    /// Returns the reason that writing the item would not restore it.
    pub(super) async fn obstacle(
        &self,
        live: Option<&LiveConfigItem>,
    ) -> Result<Option<String>, ServerError> {
        let ConfigItem { kind, mount, engine, namespace, unsupported, .. } = self.item;
        if let Some(reason) = unsupported {
            return Ok(Some(format!("{reason}; it can only be restored with the full snapshot")));
        }
        if let Some(reason) = self.vault.missing_namespace(namespace).await? {
            return Ok(Some(reason));
        }
        if self.item.denies_list_elements && !self.vault.checks_list_elements {
            return Ok(Some(WEAKER_POLICY.to_owned()));
        }
        if *kind == ConfigItemKind::Policy && !self.vault.is_openbao {
            // Vault would ignore the field, and the policy could grant more or for longer.
            let other = self.item.fields.keys().find(|name| *name != "policy");
            return Ok(other.map(|name| format!("only OpenBao supports its field {name}")));
        }
        if *kind == ConfigItemKind::Role && live.is_none() {
            let methods =
                self.vault.data(&format!("{namespace}sys/auth")).await?.unwrap_or_default();
            let now = methods[mount[namespace.len()..].replacen("auth/", "", 1)]["type"].as_str();
            return Ok(now.is_none_or(|now| now.trim_start_matches("ns_") != engine).then(|| {
                format!(
                    "no {engine} auth method is enabled at {mount}; enable and configure it first"
                )
            }));
        }
        Ok(None)
    }

    pub(super) async fn write(&self, live: Option<&LiveConfigItem>) -> Result<(), ServerError> {
        let mut body = self.item.fields.clone();
        if self.item.kind == ConfigItemKind::Policy {
            if self.vault.is_openbao {
                body.insert("cas".to_owned(), live.map_or(Some(-1), |live| live.version).into());
            }
            body.retain(|_, value| !value.is_null());
            return self.vault.post(self.path, &body).await;
        }
        // An update keeps the fields that it omits.
        for name in live.iter().flat_map(|live| live.fields.keys()) {
            body.entry(name.clone()).or_insert_with(|| omitted_value(name));
        }
        // Vault rejects this field in an update, even if it is unchanged.
        body.retain(|name, _| name != "local_secret_ids" || live.is_none());
        self.vault.post(self.path, &body).await
    }
}
