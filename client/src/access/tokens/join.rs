//! The text encoding of coordinator join tokens. The CLI assembles the token, so it pins the root
//! CA that the user trusts instead of one that a coordinator reports. The secret is generated here,
//! and the coordinators store only its hash.
//!
//! ```text
//! text    = "strongroom-join-" base64url(bytes)         without padding
//! bytes   = version:u8 = 1  fleet[16]  SHA-256 of the root certificate[32]  secret[32]
//!           count:u8 (length:u8 host:port)*  checksum[4]
//! ```

use proto_types::env::Random;
use proto_types::{FleetId, join_token_hash};
use zeroize::Zeroizing;

use crate::access::tokens::codec::{TokenCodec, parse_coordinators, select_coordinators};
use crate::error::{Error, Result};

const PREFIX: &str = "strongroom-join-";
const CODEC: TokenCodec = TokenCodec {
    prefix: PREFIX,
    checksum_domain: b"strongroom join token text v1\0",
    name: "join token",
    missing: || {
        Error::usage("not a join token").with_remedy(format!(
            "pass the token from `strongroom node token`; it starts with {PREFIX}"
        ))
    },
    mistyped: || {
        Error::usage("the join token is truncated or mistyped")
            .with_remedy("copy the entire token, or create a new one with `strongroom node token`")
    },
};

/// The data that a coordinator needs to join a fleet.
pub struct JoinToken {
    pub fleet: FleetId,
    /// SHA-256 of the fleet's root certificate.
    pub root: [u8; 32],
    secret: Zeroizing<[u8; 32]>,
    /// `host:port` of the coordinators to contact.
    pub coordinators: Vec<String>,
}

impl JoinToken {
    /// Generates a token with a random secret. Fails if an address is longer than 255 bytes.
    pub fn generate(
        fleet: FleetId,
        root: [u8; 32],
        coordinators: impl IntoIterator<Item = String>,
        random: &dyn Random,
    ) -> Result<Self> {
        let coordinators = select_coordinators(coordinators)?;
        let mut secret = Zeroizing::new([0; 32]);
        random.fill(&mut secret[..]);
        Ok(Self { fleet, root, secret, coordinators })
    }

    /// Returns the secret to present to the token's fleet.
    pub fn secret(&self) -> &[u8; 32] {
        &self.secret
    }

    /// Returns the hash that the coordinators store.
    pub fn hash(&self) -> [u8; 32] {
        join_token_hash(self.fleet, &self.secret)
    }

    /// Encodes the token as text.
    pub fn to_text(&self) -> Zeroizing<String> {
        CODEC.encode(&[self.fleet.as_bytes(), &self.root, &self.secret[..]], &self.coordinators)
    }

    /// Parses a token. Fails if it is malformed, truncated, mistyped or from a newer release.
    /// Errors never include the text, because it is a secret.
    pub fn from_text(text: &str) -> Result<Self> {
        CODEC.decode(text, Self::parse)
    }

    fn parse(content: &[u8]) -> Option<Self> {
        let (fleet, rest) = content.split_first_chunk::<16>()?;
        let (root, rest) = rest.split_first_chunk::<32>()?;
        let (secret, rest) = rest.split_first_chunk::<32>()?;
        Some(Self {
            fleet: FleetId::from_bytes(*fleet),
            root: *root,
            secret: Zeroizing::new(*secret),
            coordinators: parse_coordinators(rest)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use proto_types::Sha256;

    use super::*;

    /// A frozen token that all later versions must parse.
    const FROZEN: &str = "strongroom-join-AQcHBwcHBwcHBwcHBwcHBwcICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJAg0xMC4wLjAuMTo3NDAxEHR3by5leGFtcGxlOjc0MDGxkiTv";

    fn token() -> JoinToken {
        JoinToken {
            fleet: FleetId::from_bytes([7; 16]),
            root: [8; 32],
            secret: Zeroizing::new([9; 32]),
            coordinators: vec!["10.0.0.1:7401".to_owned(), "two.example:7401".to_owned()],
        }
    }

    #[test]
    fn join_token_encoding_is_stable() {
        assert_eq!(token().to_text().as_str(), FROZEN);
        let read = JoinToken::from_text(&format!("  {FROZEN}\n")).unwrap();
        assert_eq!((read.fleet, read.root), (FleetId::from_bytes([7; 16]), [8; 32]));
        assert_eq!((read.secret(), &read.coordinators), (&[9; 32], &token().coordinators));
        assert_eq!(token().hash(), join_token_hash(token().fleet, &[9; 32]));
    }

    #[test]
    fn join_token_errors_do_not_leak_the_token() {
        for at in 0..FROZEN.len() {
            let mut mistyped = FROZEN.to_owned();
            let other = if &FROZEN[at..=at] == "A" { "B" } else { "A" };
            mistyped.replace_range(at..=at, other);
            for text in [&mistyped, &FROZEN[..at]] {
                let error = JoinToken::from_text(text).err().unwrap();
                assert!(!error.to_string().contains(&FROZEN[20..30]), "{error}");
            }
        }
        assert!(JoinToken::from_text(&format!("{FROZEN}AAAA")).is_err());
    }

    /// Anyone can compute the checksum, so this fuzzes the parser behind it with deterministic
    /// mutations. Each token must either be rejected or encode back to the same text.
    #[test]
    fn fuzz_join_tokens_with_valid_checksums() {
        let encoded = FROZEN.strip_prefix(PREFIX).unwrap();
        let whole = URL_SAFE_NO_PAD.decode(encoded).unwrap();
        let content = &whole[..whole.len() - 4];
        let mut number = 0_u64;
        let mut draw = |below: usize| {
            number += 1;
            let digest = Sha256::digest(number.to_le_bytes());
            usize::from_le_bytes(digest[..8].try_into().unwrap()) % below.max(1)
        };
        let mut read = 0;
        for _ in 0..20_000 {
            let mut bytes = content.to_vec();
            for _ in 0..=draw(3) {
                let at = draw(bytes.len());
                match draw(4) {
                    0 => bytes.truncate(at),
                    1 => bytes.insert(at, [0, 0xff, 2, b':'][draw(4)]),
                    2 if !bytes.is_empty() => bytes[at] = [0, 0xff, 0x80, 3][draw(4)],
                    _ if !bytes.is_empty() => bytes[at] ^= 1 << draw(8),
                    _ => {}
                }
            }
            let text = [&bytes[..], &CODEC.checksum(&bytes)].concat();
            let text = format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(text));
            if let Ok(token) = JoinToken::from_text(&text) {
                read += 1;
                assert_eq!(*token.to_text(), text);
            }
        }
        assert!(read > 1_000, "the changes reach behind the checksum: {read}");
    }
}
