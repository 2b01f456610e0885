//! Lists and revokes the enrollment tokens for clusters.

use std::collections::BTreeMap;

use proto::v1;
use proto::v1::enrolment_client::EnrolmentClient;
use serde::Serialize;

use crate::access::tokens::enroll::EnrollToken;
use crate::datetime::format_millis;
use crate::{Client, Error, Result};

/// A token that can still enroll a cluster.
#[derive(Debug, Serialize)]
pub struct ClusterTokenView {
    pub id: String,
    /// The cluster name, or `None` for a reusable token.
    pub cluster: Option<String>,
    /// Whether a reusable token registers clusters without an admin's approval.
    pub auto_approve: bool,
    pub uses_left: u32,
    pub labels: BTreeMap<String, String>,
    /// Expiry time in RFC 3339 format.
    pub expires: String,
    /// Expiry time in Unix milliseconds.
    pub expires_ms: u64,
    /// The user who created it, if that is recorded.
    pub creator: Option<String>,
}

impl From<v1::OpenToken> for ClusterTokenView {
    fn from(token: v1::OpenToken) -> Self {
        Self {
            id: hex::encode(&token.token_hash),
            cluster: Some(token.cluster).filter(|name| !name.is_empty()),
            auto_approve: token.auto_approve,
            uses_left: token.left,
            labels: token.labels.into_iter().collect(),
            expires: format_millis(token.expires_ms),
            expires_ms: token.expires_ms,
            creator: Some(token.creator).filter(|name| !name.is_empty()),
        }
    }
}

/// A revoked token.
#[derive(Debug, Serialize)]
pub struct TokenRevokedView {
    pub id: String,
    /// The clusters that enrolled with the token and still have access.
    pub enrolled_clusters: Vec<String>,
}

/// Returns the ID of a token that is given as its ID or its full text.
pub fn parse_token_id(text: &str) -> Result<[u8; 8]> {
    let mut id = [0; 8];
    if hex::decode_to_slice(text, &mut id).is_ok() {
        return Ok(id);
    }
    // The error omits the text, which may be most of a secret.
    EnrollToken::from_text(text).map(|token| token.id()).map_err(|_| {
        Error::usage("the argument is neither a token ID nor a complete enrollment token")
            .with_remedy("pass an ID from `strongroom cluster token list`")
    })
}

impl Client {
    /// Lists the valid tokens for clusters, in the order in which they expire.
    #[proto::boxed]
    pub async fn list_cluster_tokens(&self) -> Result<Vec<ClusterTokenView>> {
        let mut tokens = self.enrollments(false).await?.tokens;
        tokens.retain(|token| token.operator.is_empty());
        tokens.sort_by_key(|token| token.expires_ms);
        Ok(tokens.into_iter().map(ClusterTokenView::from).collect())
    }

    /// Revokes an enrollment token. Clusters that have already used it keep their access.
    #[proto::boxed]
    pub async fn revoke_token(&self, id: [u8; 8]) -> Result<TokenRevokedView> {
        let request = v1::RevokeRequest {
            write_id: Some(self.next_write_id()),
            token_hash: id.to_vec().into(),
            ..Default::default()
        };
        let answer = rpc!(self, "revoking the token", EnrolmentClient::revoke, request).await?;
        Ok(TokenRevokedView { id: hex::encode(id), enrolled_clusters: answer.enrolled_clusters })
    }
}
