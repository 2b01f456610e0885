//! Prepares the secrets and configuration items of a Vault snapshot for display.

use backup::diff::DiffContext;
use backup::items::document::{
    DecryptedItem, DocumentBody, DocumentRenderer, ItemDocument, SecretDisplay,
};
use serde_json::{Value, json};
use vault_format::vault::{ConfigItem, KvSecret};

use super::diff::{CONTEXT_FILES, contents, newest};
use super::has_fields;

pub(crate) static RENDERER: DocumentRenderer =
    DocumentRenderer { handles: |item, _| has_fields(item), context_files: CONTEXT_FILES, render };

fn render(
    items: &[DecryptedItem],
    context: &DiffContext,
    secrets: SecretDisplay,
) -> Vec<ItemDocument> {
    let paths: Vec<_> = items.iter().map(|it| String::from_utf8_lossy(&it.item.key.path)).collect();
    let snapshot = contents(context, paths.iter().map(|path| &**path));
    let document = |path: &str| match &snapshot {
        Ok((all, _)) if let Some(secret) = all.get(path) => of_secret(secret, secrets),
        Ok((_, all)) if let Some(item) = all.get(path) => of_config_item(item, secrets),
        Ok(_) => ItemDocument::unavailable("the item is missing from the snapshot"),
        Err(reason) => ItemDocument::unavailable(reason),
    };
    paths.iter().map(|path| document(path)).collect()
}

fn of_secret(secret: &KvSecret, secrets: SecretDisplay) -> ItemDocument {
    let mut fields = json!({});
    if let Some(data) = newest(secret) {
        fields["data"] =
            backup::json::parse(data.get().as_bytes()).unwrap_or_else(|_| data.get().into());
        secrets.hide_fields(&mut fields["data"]);
    }
    if !secret.custom_metadata.is_empty() {
        fields["custom_metadata"] = json!(secret.custom_metadata);
        secrets.hide_fields(&mut fields["custom_metadata"]);
    }
    if secret.kv_version != 1 {
        fields["versions"] = secret.versions_text().into();
    }
    ItemDocument { body: DocumentBody::Fields(fields), has_secrets: true }
}

fn of_config_item(item: &ConfigItem, secrets: SecretDisplay) -> ItemDocument {
    let mut fields: Value = json!(item.fields);
    // An AppRole's role ID is a credential.
    let has_secrets = fields.get_mut("role_id").map(|id| secrets.hide(id)).is_some();
    ItemDocument { body: DocumentBody::Fields(fields), has_secrets }
}
