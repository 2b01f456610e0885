//! Handles ServiceAccount token Secrets.
//!
//! The cluster generates the token, and deletes the Secret if its ServiceAccount does not exist. A
//! token for a recreated ServiceAccount is invalid, so it is omitted and the cluster generates a
//! new one.

use base64::Engine;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use futures::{StreamExt, stream};
use serde_json::Value;

use super::plan::PlannedObject;
use crate::api::kinds::ServedKinds;
use crate::api::{ApiFailure, KubeApi};
use crate::objects::name::ObjectName;
use crate::objects::normalize;
use crate::restore::rules::order::account_of;

/// Maximum number of concurrent ServiceAccount lookups.
const MAX_CONCURRENT_LOOKUPS: usize = 16;
/// The data keys that the cluster writes into a token Secret.
const GENERATED_KEYS: [&str; 3] = ["token", "ca.crt", "namespace"];

/// Removes invalid tokens from the token Secrets among these objects.
pub(super) async fn remove_invalid_tokens(
    api: &KubeApi,
    kinds: &ServedKinds,
    objects: &mut [PlannedObject],
) {
    let mut secrets = Vec::new();
    for (index, object) in objects.iter().enumerate() {
        // Only token Secrets depend on a ServiceAccount, so this avoids parsing every Secret.
        let is_account = |owner: &ObjectName| owner.kind.is("", "ServiceAccount");
        if !object.name.kind.is("", "Secret") || !object.backup.owners.iter().any(is_account) {
            continue;
        }
        let Ok(secret) = backup::json::parse(&object.bytes) else { continue };
        if let Some(account) = account_of(&object.name, &secret) {
            secrets.push((index, secret, account));
        }
    }
    let look = |(index, secret, account): (usize, Value, ObjectName)| async move {
        (index, is_token_invalid(api, kinds, &account, &secret).await, secret)
    };
    let mut looking = stream::iter(secrets).map(look).buffer_unordered(MAX_CONCURRENT_LOOKUPS);
    while let Some((index, is_dead, mut secret)) = looking.next().await {
        if is_dead {
            remove_generated_keys(&mut secret);
            let object = &mut objects[index];
            (object.bytes, object.target.needs_new_token) =
                (normalize::encode(&secret).into(), true);
        }
    }
}

/// Returns whether the token's ServiceAccount was deleted or recreated. Returns `false` if that
/// cannot be determined.
async fn is_token_invalid(
    api: &KubeApi,
    kinds: &ServedKinds,
    account: &ObjectName,
    secret: &Value,
) -> bool {
    let Some(kind) = kinds.get(&account.kind) else { return false };
    match kind.read(api, account).await {
        Ok(found) => found["metadata"]["uid"].as_str() != uid_in(secret).as_deref(),
        Err(ApiFailure::NotFound) => true,
        Err(_) => false,
    }
}

/// Removes the cluster-generated data keys.
pub(crate) fn remove_generated_keys(secret: &mut Value) {
    let Some(object) = secret.as_object_mut() else { return };
    let Some(data) = object.get_mut("data").and_then(Value::as_object_mut) else { return };
    GENERATED_KEYS.iter().for_each(|field| drop(data.remove(*field)));
    if data.is_empty() {
        object.remove("data");
    }
}

/// Returns the ServiceAccount UID from the token's JWT claims (RFC 7519).
fn uid_in(secret: &Value) -> Option<String> {
    let padding = DecodePaddingMode::Indifferent;
    let config = GeneralPurposeConfig::new().with_decode_padding_mode(padding);
    let token =
        GeneralPurpose::new(&STANDARD, config).decode(secret["data"]["token"].as_str()?).ok()?;
    let claims = token.split(|byte| *byte == b'.').nth(1)?;
    let claims = GeneralPurpose::new(&URL_SAFE, config).decode(claims).ok()?;
    let claims: Value = backup::json::parse(&claims).ok()?;
    let uid = claims["kubernetes.io/serviceaccount/service-account.uid"].as_str()?;
    Some(uid.to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn kubernetes_tokens_expose_account_uid_and_are_removed() {
        // {"alg":"none"}.{"kubernetes.io/serviceaccount/service-account.uid":"u-1"}.
        let token = "ZXlKaGJHY2lPaUp1YjI1bEluMC5leUpyZFdKbGNtNWxkR1Z6TG1sdkwzTmxjblpwWTJWaFkyTnZkVzUwTDNObGNuWnBZMlV0WVdOamIzVnVkQzUxYVdRaU9pSjFMVEVpZlEu";
        let mut secret =
            json!({"kind": "Secret", "data": {"token": token, "ca.crt": "", "x": "eA=="}});
        assert_eq!(uid_in(&secret).as_deref(), Some("u-1"));
        remove_generated_keys(&mut secret);
        assert_eq!(secret, json!({"kind": "Secret", "data": {"x": "eA=="}}));
        assert_eq!(uid_in(&secret), None);
        let mut bare = json!({"data": {"token": "not base64", "namespace": ""}});
        assert_eq!(uid_in(&bare), None);
        remove_generated_keys(&mut bare);
        assert_eq!(bare, json!({}));
    }
}
