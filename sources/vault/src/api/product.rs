//! Distinguishes Vault from OpenBao, whose version numbers overlap.

use backon::Retryable;
use serde_json::Value;
use source_http::{ServerClient, Token};

use super::BRIEF_RETRY;

/// The product that a server runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ServerProduct {
    pub(crate) is_openbao: bool,
    /// Empty if the listener redacts it.
    pub(crate) version: String,
}

impl ServerProduct {
    /// Asks a server, which may be sealed or uninitialized. Returns `None` if it reports no version.
    pub(crate) async fn of(server: &ServerClient) -> Option<Self> {
        let ask =
            || async { Self::from_health(&server.probe("sys/health").await.ok()?.body().ok()?) };
        (|| async { ask().await.ok_or(()) }).retry(BRIEF_RETRY).await.ok()
    }

    /// Like [`Self::of`], but asks again with a token if the listener redacts the version.
    pub(crate) async fn with_token(server: &ServerClient, token: &Token) -> Option<Self> {
        let product = Self::of(server).await?;
        if !product.version.is_empty() {
            return Some(product);
        }
        let health = server.get("sys/health", Some(token)).await.ok()?.body().ok()?;
        Self::from_health(&health).filter(|it| !it.version.is_empty())
    }

    /// Returns the address of each node that the `active` one knows of, with this product in that node's
    /// version. Returns `None` if the token may not list them.
    pub(crate) async fn of_members(
        &self,
        active: &ServerClient,
        token: &Token,
    ) -> Option<Vec<(String, Self)>> {
        let status: Value = active.get("sys/ha-status", Some(token)).await.ok()?.json().ok()?;
        let member = |node: &Value| {
            let version = node["version"].as_str().filter(|it| !it.is_empty())?.to_owned();
            let address = node["api_address"].as_str().unwrap_or_default().to_owned();
            Some((address, Self { is_openbao: self.is_openbao, version }))
        };
        Some(status["nodes"].as_array()?.iter().filter_map(member).collect())
    }

    /// OpenBao starts at version 2, and every Vault of that version reports `enterprise`.
    fn from_health(health: &Value) -> Option<Self> {
        let version = health["version"].as_str()?.to_owned();
        let mut product = Self { is_openbao: false, version };
        product.is_openbao = health["enterprise"].is_null() && product.release() >= (2, 0);
        Some(product)
    }

    /// Parses a version that the user states, such as `1.21` or `openbao-2.4.1`.
    pub(crate) fn stated(text: &str) -> Option<Self> {
        let version = text.trim_start_matches("openbao-");
        let is_valid =
            version.contains('.') && version.split('.').all(|it| it.parse::<u32>().is_ok());
        is_valid.then(|| Self { is_openbao: version != text, version: version.to_owned() })
    }

    /// Returns the major and the minor version.
    pub(crate) fn release(&self) -> (u32, u32) {
        let mut numbers = self.version.split('.').map(|number| number.parse().unwrap_or(0));
        (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn vault_is_told_from_openbao_by_its_health_response() {
        let is_openbao = |health| ServerProduct::from_health(&health).map(|it| it.is_openbao);
        assert_eq!(is_openbao(json!({"version": "2.0.1"})), Some(true));
        assert_eq!(is_openbao(json!({"version": "2.0.1", "enterprise": false})), Some(false));
        assert_eq!(is_openbao(json!({"version": "1.14.1"})), Some(false));
        assert_eq!(is_openbao(json!({"errors": []})), None);
    }
}
