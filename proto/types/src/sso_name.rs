//! The names of users who log in through the OIDC provider.
//!
//! The name alone identifies an SSO user, so certificates, audit events and the replicated state
//! cannot disagree about it. No enrollment token is created for such a name.

const PREFIX: &str = "sso-";
/// The number of bytes of the subject hash in a name.
const HASH_BYTES: usize = 6;
const SLUG_CHARS_MAX: usize = 32;

/// Returns `sso-SLUG-HASH`, which is a DNS label. `identity` is the user's name or email address at
/// the provider, and `subject` is the hash of the issuer and the subject.
pub fn sso_user_name(identity: &str, subject: &[u8; 32]) -> String {
    let local = identity.split('@').next().unwrap_or_default().to_ascii_lowercase();
    let words = local.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut slug = words.collect::<Vec<_>>().join("-");
    slug.truncate(SLUG_CHARS_MAX);
    let slug = if slug.is_empty() { "user" } else { slug.trim_end_matches('-') };
    format!("{PREFIX}{slug}-{}", hex::encode(&subject[..HASH_BYTES]))
}

/// Returns whether a user name has the form that [`sso_user_name`] returns.
pub fn is_sso_user_name(name: &str) -> bool {
    let parts = name.strip_prefix(PREFIX).and_then(|rest| rest.rsplit_once('-'));
    parts.is_some_and(|(_, hash)| {
        hash.len() == 2 * HASH_BYTES && hash.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_identity_gives_a_recognizable_dns_label() {
        let long = format!("{}.b", "a".repeat(31));
        for (identity, slug) in [
            ("Ann.Lee@example.com", "ann-lee"),
            ("--x.admin.operator--", "x-admin-operator"),
            ("\u{674e}\n", "user"),
            (long.as_str(), &long[..31]),
        ] {
            let name = sso_user_name(identity, &[0xab; 32]);
            assert_eq!(name, format!("sso-{slug}-abababababab"));
            assert!(is_sso_user_name(&name) && crate::check_cluster_name(&name).is_ok());
        }
        for name in ["sso-admin", "sso-team-admin", "ann-abababababab", "sso-abababababab"] {
            assert!(!is_sso_user_name(name), "{name}");
        }
    }
}
