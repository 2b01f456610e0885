//! Tests every reason for which an ID token is rejected.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use coordinator_config::{SsoConfig, SsoGroup};
use coordinator_core::UserRole;
use proto_types::LogTime;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};

use super::id_token::{KeySet, TokenError, VerifiedToken, verify};

/// The current time, in seconds.
const NOW: u64 = 1_800_000_000;
const ISSUER: &str = "https://id.example.com";
/// An RSA key, and tokens that OpenSSL signed with it.
const RSA_MODULUS: &str = "ra9VL6plxZSy69tgrCaWTrYtO0Ih5mnxvGXZJQD6v-tBgjir8XybrGHd204iWW4A6_y_HuwJrEchlu5fkJwsfgvdq0_4WP\
    PSBRYF1b32qclN5JI38r8wdqpaFU_p__vCTwFcm6SgNtrPOODhySR0pmBTonT0dRbQ_mtwszZN_FEXmTi7LHChm8ZbY8f4\
    1LqO0Yncuqx3okCkde48eMTZdnV4Yc6T0vdMV2watWpxxVq0E3KjJBWYHPCq5pcVqJos8TZBhdq9xr_kJxPi7YcBfpuIaV\
    z8leX_1PRoW4JuOKFEH4-J8rVAIYdDom2bG0RO4Jdje-neCBxQvS8y0zEeYQ";
const RS256_TOKEN: &str = "eyJhbGciOiJSUzI1NiJ9.eyJpc3MiOiJodHRwczovL2lkLmV4YW1wbGUuY29tIiwiYXVkIjoiYXBwIiwic3ViIjoiMSIsI\
    mlhdCI6MTgwMDAwMDAwMCwiZXhwIjoxODAwMDAwMzAwLCJncm91cHMiOlsiYWRtaW5zIl19.aFki6eTAYFR7kymgkjV8GF\
    21JF6-hyrQ1TB7XMRC5sN4z8s9bHBgo0AxuwuL2cQxtBw5GnffeZ9UFYBqJQ5MbpBoRwgb4SCEk7vs5OrhOjmqmWTqVKWs\
    uvtziUwtp65SrOOkYycLu1bnNPX4Q26vwDuDQYiwtMZSUg3ofnu5a8W2kzrfE4IwIKH9aMyAhenkH2cBFjSy1d4Lu38Man\
    audJ9c1Fn_9vmJ2fEmHw71pITyDtU0nx-Zb_LMSUe40o05a0ppvslkjzdxWx7X7bJ-QHxKRWzs9LBaoXQDcp3EpL-XOAXx\
    fORV9xXJxcQ7OaqevnjQlJ2CevcSaNsqTS6xnA";
const PS256_TOKEN: &str = "eyJhbGciOiJQUzI1NiJ9.eyJpc3MiOiJodHRwczovL2lkLmV4YW1wbGUuY29tIiwiYXVkIjoiYXBwIiwic3ViIjoiMSIsI\
    mlhdCI6MTgwMDAwMDAwMCwiZXhwIjoxODAwMDAwMzAwLCJncm91cHMiOlsiYWRtaW5zIl19.XQq7SWxGnH3QnwU3gktN5a\
    R0fswMmi_M3A6IhT0NqgZu_MZjFlX-xZRErnZECmwmqpAA0CjPasNjabMTHkCwe-UQ3joWzmuprQkiM4MXlEWbWl4EtyR3\
    5f-4BEtugntVIncNITOBBRHbtfdPniK-QVW52rBrWspQQVM1QtTTXseRKv00iu46iqkyo2jx-EaDo2hLx6lCcuz5jOYcnG\
    L2kWSr7bfONymtP0qfwrnGqJ02eiDY-v_z23L6nz3QP_Emw52jFLZCOCwqs1pBDvhsf9tFscwnOsz3pUQDKVo6jf-TFwAh\
    QbEtfwk4QxCvFsl1rGU63wqW9jZEjDvJhaamDA";

fn config() -> SsoConfig {
    let group = |name: &str, role| SsoGroup { group: name.to_owned(), role, limit: None };
    SsoConfig {
        issuer: ISSUER.to_owned(),
        client_id: "app".to_owned(),
        client_secret: None,
        ca: None,
        scopes: Vec::new(),
        groups_claim: "groups".to_owned(),
        redirect_port: 0,
        device_flow: true,
        lifetime_ms: 60_000,
        groups: vec![group("admins", UserRole::Admin), group("staff", UserRole::Viewer)],
    }
}

fn encode(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

fn key(number: u8) -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[number; 32]).unwrap()
}

fn jwk(number: u8) -> Value {
    let (x, kid) = (encode(key(number).public_key()), number.to_string());
    json!({"kty": "OKP", "crv": "Ed25519", "x": x, "kid": kid})
}

/// Returns keys 1 and 2, the RSA key, and entries that must never verify a token.
fn keys() -> KeySet {
    KeySet::parse(&json!({"keys": [
        "junk",
        {"kty": "oct", "k": encode("secret"), "kid": "1"},
        jwk(1),
        jwk(2),
        merged(jwk(3), json!({"use": "enc"})),
        merged(jwk(4), json!({"alg": "RS256"})),
        {"kty": "RSA", "n": RSA_MODULUS, "e": "AQAB"},
    ]}))
}

/// Applies changes to an object. `null` removes a member.
fn merged(mut object: Value, changes: Value) -> Value {
    let (Value::Object(members), Value::Object(changes)) = (&mut object, changes) else { panic!() };
    members.extend(changes);
    members.retain(|_, value| !value.is_null());
    object
}

fn unsigned(header: Value, changes: Value) -> String {
    let claims = json!({
        "iss": ISSUER, "aud": "app", "sub": "1", "iat": NOW, "exp": NOW + 300, "nonce": "n",
        "email": "ann@example.com", "groups": ["staff", "admins"],
    });
    format!("{}.{}", encode(header.to_string()), encode(merged(claims, changes).to_string()))
}

fn signed_by(number: u8, message: &str) -> String {
    format!("{message}.{}", encode(key(number).sign(message.as_bytes())))
}

fn token(changes: Value) -> String {
    signed_by(1, &unsigned(json!({"alg": "EdDSA", "kid": "1", "typ": "JWT"}), changes))
}

fn check_with(config: &SsoConfig, token: &str) -> Result<VerifiedToken, TokenError> {
    verify(config, &keys(), token, "n", &Value::Null, LogTime::from_millis(NOW * 1000))
}

fn check(token: &str) -> Result<VerifiedToken, TokenError> {
    check_with(&config(), token)
}

#[test]
fn user_info_supplies_the_groups_only_for_the_same_subject() {
    let (config, thin) = (config(), token(json!({"sub": "ann", "groups": null})));
    for (subject, is_accepted) in [("ann", true), ("bob", false)] {
        let (info, now) = (json!({"sub": subject, "groups": ["staff"]}), NOW * 1000);
        let result = verify(&config, &keys(), &thin, "n", &info, LogTime::from_millis(now));
        assert_eq!(result.is_ok(), is_accepted, "{result:?}");
    }
}

#[test]
fn id_token_claims_are_checked() {
    use TokenError::{Audience, Expired, Issuer, MissingClaim, NoGroup, Nonce, NotYetValid};
    let (admin, viewer) = (Ok(UserRole::Admin), Ok(UserRole::Viewer));
    for (changes, expected) in [
        (json!({}), admin.clone()),
        (json!({"groups": "staff"}), viewer),
        (
            json!({"groups": ["Admins", "admins2", 7]}),
            Err(NoGroup(r#""Admins", "admins2""#.to_owned())),
        ),
        (
            json!({"groups": null, "_claim_names": {"groups": "src1"}}),
            Err(TokenError::TooManyGroups),
        ),
        (json!({"groups": null}), Err(TokenError::GroupsMissing("groups".to_owned()))),
        (json!({"iss": "https://id.example.com/"}), Err(Issuer)),
        (json!({"iss": [ISSUER]}), Err(Issuer)),
        (json!({"iss": null}), Err(Issuer)),
        (json!({"aud": ["app"]}), admin.clone()),
        (json!({"aud": ["other", "app"], "azp": "app"}), admin.clone()),
        (json!({"aud": ["other", "app"]}), Err(Audience)),
        (json!({"aud": "other", "azp": "app"}), Err(Audience)),
        (json!({"aud": null}), Err(Audience)),
        (json!({"azp": "other"}), Err(Audience)),
        (json!({"exp": NOW - 59}), admin.clone()),
        (json!({"exp": NOW - 60}), Err(Expired)),
        (json!({"exp": -1}), Err(Expired)),
        (json!({"exp": null}), Err(MissingClaim("exp"))),
        (json!({"iat": NOW - 660}), admin.clone()),
        (json!({"iat": NOW - 661}), Err(Expired)),
        (json!({"iat": NOW - 960, "uti": "entra"}), admin.clone()),
        (json!({"iat": NOW - 961, "uti": "entra"}), Err(Expired)),
        (json!({"iat": NOW + 61}), Err(NotYetValid)),
        (json!({"iat": "now"}), Err(MissingClaim("iat"))),
        (json!({"nbf": NOW + 60}), admin.clone()),
        (json!({"nbf": u64::MAX}), Err(NotYetValid)),
        (json!({"nonce": null}), admin),
        (json!({"nonce": "other"}), Err(Nonce)),
        (json!({"nonce": ""}), Err(Nonce)),
        (json!({"sub": ""}), Err(MissingClaim("sub"))),
    ] {
        let role = check(&token(changes.clone())).map(|token| token.group.role);
        assert_eq!(role, expected, "{changes}");
    }
    let browser_only = SsoConfig { device_flow: false, ..config() };
    assert!(check_with(&browser_only, &token(json!({}))).is_ok());
    let result = check_with(&browser_only, &token(json!({"nonce": null})));
    assert_eq!(result, Err(TokenError::NonceMissing));
}

#[test]
fn id_token_needs_a_signature_by_a_published_key() {
    use TokenError::{Algorithm, Malformed, Signature, WrongType};
    for (header, signer, expected) in [
        (json!({"alg": "EdDSA"}), 2, None),
        (json!({"alg": "EdDSA", "kid": "1"}), 2, Some(Signature)),
        (json!({"alg": "EdDSA", "jwk": jwk(9)}), 9, Some(Signature)),
        (json!({"alg": "EdDSA"}), 3, Some(Signature)),
        (json!({"alg": "EdDSA"}), 4, Some(Signature)),
        (json!({"alg": "ES256"}), 1, Some(Signature)),
        (json!({"alg": "RS256"}), 1, Some(Signature)),
        (json!({"alg": "none"}), 1, Some(Malformed)),
        (json!({"alg": "EdDSA", "crit": ["b64"]}), 1, Some(Malformed)),
        (json!({"alg": "EdDSA", "typ": "at+JWT"}), 1, Some(WrongType)),
    ] {
        let token = signed_by(signer, &unsigned(header.clone(), json!({})));
        assert_eq!(check(&token).err(), expected, "{header}");
    }
    assert_eq!(check(&(unsigned(json!({"alg": "none"}), json!({})) + ".")), Err(Malformed));
    assert_eq!(check(&(unsigned(json!({"alg": "EdDSA"}), json!({})) + ".")), Err(Signature));
    // Anyone can read the published keys, so an HMAC with one of them proves nothing.
    let message = unsigned(json!({"alg": "HS256", "kid": "1"}), json!({}));
    for secret in [&b"secret"[..], key(1).public_key().as_ref()] {
        let secret = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, secret);
        let tag = encode(ring::hmac::sign(&secret, message.as_bytes()));
        assert_eq!(check(&format!("{message}.{tag}")), Err(Algorithm));
    }
    for token in [RS256_TOKEN, PS256_TOKEN] {
        assert_eq!(check(token).unwrap().identity, "1");
    }
}

#[test]
fn id_token_identity_is_verified_and_printable() {
    let verified = |changes| check(&token(changes)).unwrap();
    let ann = verified(json!({}));
    let renamed = verified(json!({"email_verified": false, "preferred_username": "a\nb"}));
    assert_eq!((&*ann.identity, &*renamed.identity), ("ann@example.com", "a b"));
    assert!(ann.subject == renamed.subject && ann.hash != renamed.hash);
    assert_ne!(verified(json!({"sub": "2"})).subject, ann.subject);
    assert_eq!(verified(json!({"email": "\u{20ac}".repeat(99)})).identity.len(), 99);
}

#[test]
fn id_token_with_random_changes_is_rejected() {
    let (config, keys, now) = (config(), keys(), LogTime::from_millis(NOW * 1000));
    let originals = [token(json!({})), RS256_TOKEN.to_owned()];
    for seed in 0..600 {
        let mut random = fastrand::Rng::with_seed(seed);
        let original = &originals[random.usize(..originals.len())];
        let start = random.usize(..original.len());
        let end = (start + random.usize(..3)).min(original.len());
        let pieces = ["", ".", "=", "A", "e30", "_", " ", "\u{e9}"];
        let mut changed = original.clone();
        changed.replace_range(start..end, pieces[random.usize(..pieces.len())]);
        let result = verify(&config, &keys, &changed, "n", &Value::Null, now);
        assert_eq!(result.is_ok(), changed == *original, "seed {seed}: {changed}");
    }
}

#[test]
fn malformed_published_keys_neither_verify_nor_hide_others() {
    let (config, now) = (config(), LogTime::from_millis(NOW * 1000));
    let message = unsigned(json!({"alg": "EdDSA"}), json!({}));
    let (valid, forged) = (signed_by(1, &message), signed_by(9, &message));
    let names = ["kty", "crv", "x", "y", "n", "e", "k", "kid", "alg", "use"];
    let values =
        json!([null, 7, [], {}, "", "!", "AA", "RSA", "EC", "oct", "P-256", "EdDSA", RSA_MODULUS]);
    for seed in 0..200 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut changed = jwk(2);
        for _ in 0..random.usize(1..6) {
            let value = random.choice(values.as_array().unwrap()).unwrap();
            changed[random.choice(names).unwrap()] = value.clone();
        }
        let keys = KeySet::parse(&json!({"keys": [changed, jwk(1)]}));
        let error = |token: &str| verify(&config, &keys, token, "n", &Value::Null, now).err();
        let errors = (error(&valid), error(&forged));
        assert_eq!(errors, (None, Some(TokenError::Signature)), "seed {seed}: {changed}");
    }
}
