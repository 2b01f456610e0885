//! The text encoding of enrollment tokens. As with join tokens, the CLI assembles the token, so it
//! pins the root CA and recovery key that the user trusts, regardless of what a coordinator
//! reports.
//!
//! ```text
//! text    = "strongroom-enroll-" base64url(bytes)       without padding
//! bytes   = version:u8 = 1  kind:u8  fleet[16]  SHA-256 of the root certificate[32]
//!           fingerprint of the recovery key[32]  secret[32]
//!           count:u8 (length:u8 host:port)*  checksum[4]
//! kind    = 1: the agent of one cluster   2: an operator   3: agents of new clusters
//! ```

use proto_types::env::Random;
use proto_types::{FleetId, KeyFingerprint, enroll_token_hash};
use zeroize::Zeroizing;

use crate::access::tokens::codec::{TokenCodec, parse_coordinators, select_coordinators};
use crate::error::{Error, Result};

const PREFIX: &str = "strongroom-enroll-";
const CODEC: TokenCodec = TokenCodec {
    prefix: PREFIX,
    checksum_domain: b"strongroom enrolment token text v1\0",
    name: "token",
    missing: || {
        Error::usage("not an enrollment token").with_remedy(format!(
            "pass the token from `strongroom cluster enroll` or `strongroom user add`; it \
                 starts with {PREFIX}"
        ))
    },
    mistyped: || {
        Error::usage("the enrollment token is truncated or mistyped")
            .with_remedy("copy the entire token, or ask an admin for a new one")
    },
};

/// The kind of principal that a token enrolls.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TokenKind {
    /// The agent of one cluster.
    Agent,
    /// A user.
    Operator,
    /// Agents that supply their own cluster name.
    Agents,
}

impl TokenKind {
    const fn number(self) -> u8 {
        match self {
            Self::Agent => 1,
            Self::Operator => 2,
            Self::Agents => 3,
        }
    }

    fn from_number(number: u8) -> Option<Self> {
        [Self::Agent, Self::Operator, Self::Agents].into_iter().find(|kind| kind.number() == number)
    }
}

/// The data that an agent or user needs to enroll.
pub struct EnrollToken {
    pub kind: TokenKind,
    pub fleet: FleetId,
    /// SHA-256 of the fleet's root certificate.
    pub root: [u8; 32],
    /// Fingerprint of the fleet's recovery key.
    pub recovery: KeyFingerprint,
    secret: Zeroizing<[u8; 32]>,
    /// `host:port` of the coordinators to contact.
    pub coordinators: Vec<String>,
}

impl EnrollToken {
    /// Generates a token with a random secret. Fails if an address is longer than 255 bytes.
    pub fn generate(
        kind: TokenKind,
        fleet: FleetId,
        root: [u8; 32],
        recovery: KeyFingerprint,
        coordinators: &[String],
        random: &dyn Random,
    ) -> Result<Self> {
        let coordinators = select_coordinators(coordinators.iter().cloned())?;
        let mut secret = Zeroizing::new([0; 32]);
        random.fill(&mut secret[..]);
        Ok(Self { kind, fleet, root, recovery, secret, coordinators })
    }

    /// Returns the secret to present to the token's fleet.
    pub fn secret(&self) -> &[u8; 32] {
        &self.secret
    }

    /// Returns the hash that the coordinators store.
    pub fn hash(&self) -> [u8; 32] {
        enroll_token_hash(self.fleet, &self.secret)
    }

    /// Returns the prefix of the hash that identifies the token in lists and in the audit log.
    pub fn id(&self) -> [u8; 8] {
        let hash = self.hash();
        std::array::from_fn(|index| hash[index])
    }

    /// Encodes the token as text.
    pub fn to_text(&self) -> Zeroizing<String> {
        CODEC.encode(
            &[
                &[self.kind.number()],
                self.fleet.as_bytes(),
                &self.root,
                self.recovery.as_bytes(),
                &self.secret[..],
            ],
            &self.coordinators,
        )
    }

    /// Parses a token. Fails if it is malformed, truncated, mistyped or from a newer release.
    /// Errors never include the text, because it is a secret.
    pub fn from_text(text: &str) -> Result<Self> {
        CODEC.decode(text, Self::parse)
    }

    fn parse(content: &[u8]) -> Option<Self> {
        let (kind, rest) = content.split_first()?;
        let (fleet, rest) = rest.split_first_chunk::<16>()?;
        let (root, rest) = rest.split_first_chunk::<32>()?;
        let (recovery, rest) = rest.split_first_chunk::<32>()?;
        let (secret, rest) = rest.split_first_chunk::<32>()?;
        Some(Self {
            kind: TokenKind::from_number(*kind)?,
            fleet: FleetId::from_bytes(*fleet),
            root: *root,
            recovery: KeyFingerprint::from_bytes(*recovery),
            secret: Zeroizing::new(*secret),
            coordinators: parse_coordinators(rest)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A frozen token that all later versions must parse.
    const FROZEN: &str = "strongroom-enroll-AQEHBwcHBwcHBwcHBwcHBwcHCAgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgGBgYGBgYGBgYGBgYGBgYGBgYGBgYGBgYGBgYGBgYGBgkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJCQkJAg0xMC4wLjAuMTo3NDAxEHR3by5leGFtcGxlOjc0MDGtPcng";

    fn token(kind: TokenKind) -> EnrollToken {
        EnrollToken {
            kind,
            fleet: FleetId::from_bytes([7; 16]),
            root: [8; 32],
            recovery: KeyFingerprint::from_bytes([6; 32]),
            secret: Zeroizing::new([9; 32]),
            coordinators: vec!["10.0.0.1:7401".to_owned(), "two.example:7401".to_owned()],
        }
    }

    #[test]
    fn enroll_token_encoding_is_stable() {
        assert_eq!(token(TokenKind::Agent).to_text().as_str(), FROZEN);
        for kind in [TokenKind::Agent, TokenKind::Operator, TokenKind::Agents] {
            let token = token(kind);
            let text = token.to_text();
            let command = format!("strongroom agent enroll {} --dir /x\n", *text);
            assert_eq!(EnrollToken::from_text(&command).unwrap().secret(), &[9; 32]);
            let read = EnrollToken::from_text(&format!("  {}\n", *text)).unwrap();
            assert_eq!((read.kind, read.fleet, read.root), (kind, token.fleet, [8; 32]));
            assert_eq!((read.secret(), read.recovery), (&[9; 32], token.recovery));
            assert_eq!(read.coordinators, token.coordinators);
            assert_eq!(read.hash(), enroll_token_hash(token.fleet, &[9; 32]));
        }
    }

    #[test]
    fn enroll_token_errors_do_not_leak_the_token() {
        for at in 0..FROZEN.len() {
            let mut mistyped = FROZEN.to_owned();
            let other = if &FROZEN[at..=at] == "A" { "B" } else { "A" };
            mistyped.replace_range(at..=at, other);
            for text in [&mistyped, &FROZEN[..at]] {
                let error = EnrollToken::from_text(text).err().unwrap();
                assert!(!error.to_string().contains(&FROZEN[20..30]), "{error}");
            }
        }
        assert!(EnrollToken::from_text(&format!("{FROZEN}AAAA")).is_err());
    }
}
