//! Converts the stored roles of auth methods to the fields that Vault's API accepts.

use serde_json::Value;

use super::config_item::{ConfigFields, ConfigItem, ConfigItemKind, is_unset};
use super::mounts::VaultMount;

/// The supported auth methods, each with the folder of its roles in storage and in the API.
const ROLE_FOLDERS: [(&str, &str); 5] = [
    ("approle", "role/"),
    ("kubernetes", "role/"),
    ("jwt", "role/"),
    ("oidc", "role/"),
    ("token", "roles/"),
];

/// Deprecated fields and their replacements.
const REPLACED: [(&str, &str); 10] = [
    ("policies", "token_policies"),
    ("period", "token_period"),
    ("ttl", "token_ttl"),
    ("max_ttl", "token_max_ttl"),
    ("explicit_max_ttl", "token_explicit_max_ttl"),
    ("num_uses", "token_num_uses"),
    ("bound_cidrs", "token_bound_cidrs"),
    ("BoundCIDRs", "token_bound_cidrs"),
    ("bound_cidr_list", "secret_id_bound_cidrs"),
    ("bound_cidr_list_list", "secret_id_bound_cidrs"),
];

/// Fields that the API does not accept.
const INTERNAL: [&str; 4] = ["name", "hmac_key", "lower_case_role_name", "secret_id_prefix"];

/// The values that Vault assumes for fields that an older version left empty.
const DEFAULTS: [(&str, &str); 3] = [
    ("alias_name_source", "serviceaccount_uid"),
    ("bound_claims_type", "string"),
    ("role_type", "jwt"),
];

/// Token types, indexed by their stored number.
const TOKEN_TYPES: [&str; 5] = ["default", "service", "batch", "default-service", "default-batch"];

/// Returns the folder of a mount's roles, if they can be restored individually.
pub(super) fn folder(mount: &VaultMount) -> Option<&'static str> {
    let engine = mount.engine.trim_start_matches("ns_");
    let found = ROLE_FOLDERS.iter().find(|(of, _)| *of == engine && mount.is_auth_method());
    found.map(|(_, folder)| *folder)
}

pub(super) fn is_role(mount: &VaultMount, name: &str) -> bool {
    folder(mount).is_some_and(|folder| name.starts_with(folder))
}

pub(super) fn decode(mount: &VaultMount, plain: &[u8]) -> Option<ConfigItem> {
    let mut fields: ConfigFields = serde_json::from_slice(plain).ok()?;
    for (name, value) in &mut fields {
        let is_duration =
            ["ttl", "period", "_leeway", "max_age"].iter().any(|of| name.ends_with(of));
        match value.as_i64() {
            Some(nanoseconds) if is_duration => *value = (nanoseconds / 1_000_000_000).into(),
            Some(number) if name == "token_type" => {
                *value = (*TOKEN_TYPES.get(usize::try_from(number).ok()?)?).into();
            }
            _ => {}
        }
    }
    if let Some(prefix) = fields.get("secret_id_prefix") {
        fields.insert("local_secret_ids".to_owned(), (prefix == "secret_id_local/").into());
    }
    Some(ConfigItem::new(ConfigItemKind::Role, mount, normalize_role(fields)))
}

/// Removes internal and deprecated fields, so that a stored role equals the API's view of it.
pub fn normalize_role(mut fields: ConfigFields) -> ConfigFields {
    fields.retain(|name, _| !INTERNAL.contains(&name.as_str()));
    for (old, new) in REPLACED {
        if let Some(value) = fields.remove(old).filter(|value| !is_unset(value))
            && fields.get(new).is_none_or(is_unset)
        {
            fields.insert(new.to_owned(), value);
        }
    }
    for (name, default) in DEFAULTS {
        if let Some(value) = fields.get_mut(name).filter(|value| is_unset(value)) {
            *value = Value::from(default);
        }
    }
    fields
}
