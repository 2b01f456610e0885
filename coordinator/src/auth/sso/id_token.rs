//! Decides whether an ID token is valid, and which group applies to its user. It performs no I/O.

use coordinator_config::{SsoConfig, SsoGroup};
use coordinator_core::limits::{SSO_IDENTITY_BYTES_MAX, SSO_TOKEN_AGE_MS_MAX};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::jwk::{Jwk, KeyAlgorithm, PublicKeyUse};
use jsonwebtoken::{DecodingKey, Header, Validation};
use proto_types::{LogTime, Sha256};
use serde::Deserialize;
use serde_json::{Map, Value};

use super::ring_crypto;

/// The tolerated difference between the clocks of the provider and the coordinator.
const LEEWAY_MS: u64 = 60_000;
/// Maximum number of keys that are tried for one token.
const CANDIDATE_KEYS_MAX: usize = 8;
/// Maximum number of groups that an error names.
const GROUPS_NAMED_MAX: usize = 20;
/// Entra ID sets `iat` this long before the time at which it issues a token.
const ENTRA_BACKDATING_MS: u64 = 5 * 60_000;
const SUBJECT_DOMAIN: &[u8] = b"strongroom sso subject v1\0";

/// The reason why an ID token is rejected. No message repeats a value from the token.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum TokenError {
    #[error(
        "the ID token is malformed, or uses an unknown signature algorithm; \
         ask an admin to check the provider's client settings"
    )]
    Malformed,
    #[error("the ID token is not signed with a public key; configure the provider to use RS256")]
    Algorithm,
    #[error("the token is not an ID token; ask an admin to check the provider's client settings")]
    WrongType,
    #[error(
        "the ID token is not signed by any of the provider's keys; \
         ask an admin to check the provider's client settings"
    )]
    Signature,
    #[error(
        "the ID token has no valid `{0}` claim; \
         ask an admin to check the provider's client settings"
    )]
    MissingClaim(&'static str),
    #[error(
        "the ID token has another issuer than sso.issuer; \
         ask an admin to check the provider's client settings"
    )]
    Issuer,
    #[error(
        "the ID token has another audience than sso.client_id; \
         ask an admin to check the provider's client settings"
    )]
    Audience,
    #[error("the ID token has expired, or is more than ten minutes old; log in again")]
    Expired,
    #[error("the ID token is not valid yet; check the clocks of the provider and the coordinator")]
    NotYetValid,
    #[error("the ID token's nonce belongs to another key; log in again")]
    Nonce,
    #[error("the ID token has no nonce, and sso.device_flow is false; log in with a browser")]
    NonceMissing,
    #[error(
        "the provider sent no `{0}` claim. Keycloak omits it for users in no group; ask to be added \
         to a group in sso.groups. If nobody can log in, see the provider settings in docs/users.md#single-sign-on"
    )]
    GroupsMissing(String),
    #[error(
        "the user is in too many groups for an ID token; ask an admin to have Entra ID send only \
         the groups assigned to the application"
    )]
    TooManyGroups,
    #[error(
        "the user is in none of the groups in sso.groups; the provider sent {0}. Ask to be added \
         to a group, or have an admin list one of these values in sso.groups"
    )]
    NoGroup(String),
}

/// The provider's public signing keys.
#[derive(Debug, Default)]
pub(super) struct KeySet(Vec<(Jwk, DecodingKey)>);

impl KeySet {
    /// Parses a JWKS document, and skips the keys that are malformed or meant for encryption.
    pub(super) fn parse(document: &Value) -> Self {
        let keys = document["keys"].as_array().into_iter().flatten().filter_map(|key| {
            let jwk = Jwk::deserialize(key).ok()?;
            let key = DecodingKey::from_jwk(&jwk).ok()?;
            let is_for_signatures =
                matches!(jwk.common.public_key_use, None | Some(PublicKeyUse::Signature));
            is_for_signatures.then_some((jwk, key))
        });
        Self(keys.collect())
    }

    fn candidates<'a>(&'a self, header: &'a Header) -> impl Iterator<Item = &'a DecodingKey> {
        let matching = self.0.iter().filter(|(jwk, key)| {
            key.family() == header.alg.family()
                && jwk.common.key_algorithm.is_none_or(|it| it == KeyAlgorithm::from(header.alg))
                && (header.kid.is_none() || header.kid == jwk.common.key_id)
        });
        matching.map(|(_, key)| key).take(CANDIDATE_KEYS_MAX)
    }
}

/// A valid ID token of a user who may log in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct VerifiedToken {
    /// SHA-256 of the header and the payload. An ECDSA signature can be altered and stay valid.
    pub(crate) hash: [u8; 32],
    /// SHA-256 of the issuer and the subject.
    pub(crate) subject: [u8; 32],
    /// The user's email address or user name, for display.
    pub(crate) identity: String,
    pub(crate) issued: LogTime,
    /// The first configured group that the user is in.
    pub(crate) group: SsoGroup,
}

/// Verifies an ID token. `nonce` is that of the key to certify. `user_info` is the provider's UserInfo
/// response, which supplies the groups if the token has none.
pub(super) fn verify(
    config: &SsoConfig,
    keys: &KeySet,
    token: &str,
    nonce: &str,
    user_info: &Value,
    now: LogTime,
) -> Result<VerifiedToken, TokenError> {
    let mut claims = signed_claims(keys, token)?;
    // Some providers let users enter any address.
    if claims.get("email_verified").is_some_and(|it| *it != true && *it != "true") {
        claims.remove("email");
    }
    let text = |name: &str| claims.get(name).and_then(Value::as_str).filter(|it| !it.is_empty());
    if text("iss") != Some(config.issuer.as_str()) {
        return Err(TokenError::Issuer);
    }
    let audiences = claims.get("aud").map(strings).unwrap_or_default();
    let is_authorized_party = match claims.get("azp") {
        Some(party) => party.as_str() == Some(config.client_id.as_str()),
        None => audiences.len() == 1,
    };
    if !audiences.contains(&config.client_id.as_str()) || !is_authorized_party {
        return Err(TokenError::Audience);
    }
    let issued = check_times(&claims, now)?;
    match claims.get("nonce") {
        Some(given) if given.as_str() != Some(nonce) => return Err(TokenError::Nonce),
        None if !config.device_flow => return Err(TokenError::NonceMissing),
        Some(_) | None => {}
    }
    let subject = text("sub").ok_or(TokenError::MissingClaim("sub"))?;
    let claim = &config.groups_claim;
    let groups = claims.get(claim).or(user_info.get(claim).filter(|_| user_info["sub"] == subject));
    let groups = groups.map(strings).ok_or_else(|| {
        match claims.get("_claim_names").is_some_and(|names| names.get(claim).is_some()) {
            true => TokenError::TooManyGroups,
            false => TokenError::GroupsMissing(claim.clone()),
        }
    })?;
    let group = config.groups.iter().find(|entry| groups.contains(&entry.group.as_str()));
    let identity = text("email").or(text("preferred_username")).unwrap_or(subject);
    let mut identity = identity.replace(char::is_control, " ");
    identity.truncate(identity.floor_char_boundary(SSO_IDENTITY_BYTES_MAX));
    let (signed, _) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
    // The issuer is a URL, so it contains no zero byte.
    let parts = [SUBJECT_DOMAIN, config.issuer.as_bytes(), b"\0", subject.as_bytes()];
    Ok(VerifiedToken {
        hash: Sha256::digest(signed),
        subject: Sha256::digest_parts(&parts),
        identity,
        issued,
        group: group.ok_or_else(|| TokenError::NoGroup(describe_groups(&groups)))?.clone(),
    })
}

/// Lists the first groups for an error message.
fn describe_groups(groups: &[&str]) -> String {
    let named: Vec<String> = groups
        .iter()
        .take(GROUPS_NAMED_MAX)
        .map(|it| format!("{:?}", &it[..it.floor_char_boundary(80)]))
        .collect();
    match groups.len() - named.len() {
        0 if named.is_empty() => "an empty list".to_owned(),
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}

/// Returns the claims if one of the keys has signed them. Keys and URLs in the header are ignored.
fn signed_claims(keys: &KeySet, token: &str) -> Result<Map<String, Value>, TokenError> {
    ring_crypto::install();
    let header = jsonwebtoken::decode_header(token).map_err(|_| TokenError::Malformed)?;
    if header.crit.is_some() {
        return Err(TokenError::Malformed);
    }
    if !ring_crypto::supports(header.alg) {
        return Err(TokenError::Algorithm);
    }
    let kind = header.typ.as_deref().unwrap_or_default().to_ascii_lowercase();
    if kind.ends_with("at+jwt") || kind.ends_with("logout+jwt") {
        return Err(TokenError::WrongType);
    }
    // The library would read the system's clock, so `verify` checks the claims itself.
    let mut validation = Validation::new(header.alg);
    validation.required_spec_claims.clear();
    (validation.validate_exp, validation.validate_aud) = (false, false);
    for key in keys.candidates(&header) {
        match jsonwebtoken::decode::<Map<String, Value>>(token, key, &validation) {
            Ok(decoded) => return Ok(decoded.claims),
            Err(error) if matches!(error.kind(), ErrorKind::InvalidSignature) => {}
            Err(_) => return Err(TokenError::Malformed),
        }
    }
    Err(TokenError::Signature)
}

/// Checks `exp`, `nbf` and `iat`, and returns the issue time.
fn check_times(claims: &Map<String, Value>, now: LogTime) -> Result<LogTime, TokenError> {
    let time = |name: &'static str| {
        let seconds = claims.get(name).and_then(Value::as_f64);
        // The cast saturates.
        let time = seconds.map(|it| LogTime::from_millis((it as u64).saturating_mul(1000)));
        time.ok_or(TokenError::MissingClaim(name))
    };
    let (issued, expires) = (time("iat")?, time("exp")?);
    let starts = if claims.contains_key("nbf") { time("nbf")?.max(issued) } else { issued };
    if starts.millis_since(now) > LEEWAY_MS {
        return Err(TokenError::NotYetValid);
    }
    // Only Entra ID has the claim `uti`.
    let issued =
        issued.plus_millis(if claims.contains_key("uti") { ENTRA_BACKDATING_MS } else { 0 });
    if now.millis_since(expires) >= LEEWAY_MS || now.millis_since(issued) > SSO_TOKEN_AGE_MS_MAX {
        return Err(TokenError::Expired);
    }
    Ok(issued)
}

/// Returns the values of a claim that is a string or a list of strings.
fn strings(claim: &Value) -> Vec<&str> {
    match claim {
        Value::Array(values) => values.iter().filter_map(Value::as_str).collect(),
        single => single.as_str().into_iter().collect(),
    }
}
