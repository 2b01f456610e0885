//! The SSO profile: the public part of a user token, with which `login --sso` finds and
//! authenticates the coordinators.
//!
//! ```text
//! text    = "strongroom-profile-" base64url(bytes)      without padding
//! bytes   = version:u8 = 1  fleet[16]  SHA-256 of the root certificate[32]
//!           fingerprint of the recovery key[32]  count:u8 (length:u8 host:port)*  checksum[4]
//! ```

use proto_types::{FleetId, KeyFingerprint};

use crate::access::tokens::codec::{TokenCodec, parse_coordinators};
use crate::error::{Error, Result};

const PREFIX: &str = "strongroom-profile-";
const CODEC: TokenCodec = TokenCodec {
    prefix: PREFIX,
    checksum_domain: b"strongroom profile text v1\0",
    name: "profile",
    missing: || {
        Error::usage("not an SSO profile").with_remedy(format!(
            "ask a colleague for the output of `strongroom user profile`, which starts with \
             {PREFIX}. An address is not enough to authenticate the coordinators"
        ))
    },
    mistyped: || {
        Error::usage("the SSO profile is truncated or mistyped")
            .with_remedy("copy the entire output of `strongroom user profile`")
    },
};

/// The addresses and pins of a fleet. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SsoProfile {
    pub fleet: FleetId,
    /// SHA-256 of the fleet's root certificate.
    pub root: [u8; 32],
    /// Fingerprint of the fleet's recovery key.
    pub recovery: KeyFingerprint,
    /// `host:port` of the coordinators to contact.
    pub coordinators: Vec<String>,
}

impl SsoProfile {
    /// Encodes the profile as one line of text.
    pub fn to_text(&self) -> String {
        let fields: [&[u8]; 3] = [self.fleet.as_bytes(), &self.root, self.recovery.as_bytes()];
        CODEC.encode(&fields, &self.coordinators).to_string()
    }

    /// Parses a profile. Fails if it is truncated, mistyped or from a newer release.
    pub fn from_text(text: &str) -> Result<Self> {
        CODEC.decode(text, |content| {
            let (fleet, rest) = content.split_first_chunk::<16>()?;
            let (root, rest) = rest.split_first_chunk::<32>()?;
            let (recovery, rest) = rest.split_first_chunk::<32>()?;
            Some(Self {
                fleet: FleetId::from_bytes(*fleet),
                root: *root,
                recovery: KeyFingerprint::from_bytes(*recovery),
                coordinators: parse_coordinators(rest)?,
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;

    use super::*;

    /// A frozen profile that all later versions must parse.
    const FROZEN: &str = "strongroom-profile-AQcHBwcHBwcHBwcHBwcHBwcICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAYGBgYGBgYGBgYGBgYGBgYGBgYGBgYGBgYGBgYGBgYGARNiYWNrdXAuZXhhbXBsZTo3NDAxjmDadA";

    #[test]
    fn profile_encoding_is_stable() {
        let profile = SsoProfile {
            fleet: FleetId::from_bytes([7; 16]),
            root: [8; 32],
            recovery: KeyFingerprint::from_bytes([6; 32]),
            coordinators: vec!["backup.example:7401".to_owned()],
        };
        assert_eq!(profile.to_text(), FROZEN);
        assert_eq!(SsoProfile::from_text(FROZEN).unwrap(), profile);
        for text in ["backup.example:7401", &FROZEN[..FROZEN.len() - 4]] {
            assert_eq!(
                SsoProfile::from_text(text).unwrap_err().code(),
                proto_types::Code::InvalidArgument
            );
        }
    }

    /// The checksum is recomputed, so that the changes reach the parser.
    #[test]
    fn changed_profile_is_rejected_or_encodes_identically() {
        let original = URL_SAFE_NO_PAD.decode(&FROZEN[PREFIX.len()..]).unwrap();
        let mut accepted = 0;
        for seed in 0..2000 {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut bytes = original[..original.len() - 4].to_vec();
            let start = random.usize(..bytes.len());
            let end = (start + random.usize(..3)).min(bytes.len());
            let inserted: Vec<u8> = (0..random.usize(..3)).map(|_| random.u8(..)).collect();
            bytes.splice(start..end, inserted);
            bytes.extend(CODEC.checksum(&bytes));
            let text = format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes));
            if let Ok(profile) = SsoProfile::from_text(&text) {
                assert_eq!(profile.to_text(), text, "seed {seed}");
                accepted += 1;
            }
        }
        assert!((100..1900).contains(&accepted), "{accepted}");
    }
}
