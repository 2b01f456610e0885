//! The `recovery.pub` file, which holds the public keys of the fleet's recovery key. Since version
//! 2, it also holds a digest of each share, so that a single share can be verified. It cannot
//! decrypt anything.

use proto_types::KeyFingerprint;

use crate::keys::key_file::{
    KeyFileError, KeyFileKind, KeyFileReader, KeyFileWriter, RECOVERY_PUBLIC_KIND,
    RECOVERY_PUBLIC_SHARES_KIND,
};
use crate::keys::share::ShareSet;
use crate::keys::share_set::ShareDigests;

const RECOVERY_PUBLIC_FILE: KeyFileKind = KeyFileKind {
    what: "public recovery key (recovery.pub)",
    kind: RECOVERY_PUBLIC_KIND,
    comment: &[
        "strongroom public recovery key: encrypts backups. It cannot decrypt them.",
        "Verify its fingerprint before you give it to an agent.",
    ],
    parts: &["hpke", "signing"],
};

/// Version 2 has these parts, followed by one `share` line per share and the checksum.
const RECOVERY_PUBLIC_SHARES_FILE: KeyFileKind = KeyFileKind {
    kind: RECOVERY_PUBLIC_SHARES_KIND,
    parts: &["hpke", "signing", "set", "threshold", "total"],
    ..RECOVERY_PUBLIC_FILE
};

/// The public keys of the fleet's recovery key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecoveryPublic {
    /// X25519 public key to which the content keys of key bundles are encrypted.
    pub hpke: [u8; 32],
    /// Ed25519 public key that verifies the signature on the recovery key's successor.
    pub signing: [u8; 32],
}

impl RecoveryPublic {
    /// Parses `recovery.pub` of any version. Fails if it is empty, truncated, damaged or another
    /// kind of key.
    pub fn from_text(text: &str) -> Result<Self, KeyFileError> {
        RecoveryPublicFile::from_text(text).map(|file| file.public)
    }
    /// Returns the version 1 text, which has no shares. The fingerprint is in a comment.
    pub fn to_text(&self) -> String {
        let body = RECOVERY_PUBLIC_FILE.print(&[&self.hpke, &self.signing]);
        format!("# fingerprint {}\n{}", self.fingerprint(), body.as_str())
    }
    /// Returns the fingerprint that users compare, and that headers and wrapped keys refer to.
    pub fn fingerprint(&self) -> KeyFingerprint {
        KeyFingerprint::of_recovery_key(&self.hpke, &self.signing)
    }
}

/// The contents of `recovery.pub`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecoveryPublicFile {
    /// The public keys.
    pub public: RecoveryPublic,
    /// Digests of the shares, or `None` for a key that predates shares.
    pub shares: Option<ShareDigests>,
}

impl RecoveryPublicFile {
    /// Parses `recovery.pub` of any version. Fails if it is empty, truncated, damaged or another
    /// kind of key.
    pub fn from_text(text: &str) -> Result<Self, KeyFileError> {
        if !RECOVERY_PUBLIC_SHARES_FILE.is_kind_of(text) {
            let values = RECOVERY_PUBLIC_FILE.parse(text)?;
            let public = RecoveryPublic { hpke: *values[0], signing: *values[1] };
            return Ok(Self { public, shares: None });
        }
        let mut file = KeyFileReader::new(&RECOVERY_PUBLIC_SHARES_FILE, text)?;
        let mut public = RecoveryPublic { hpke: [0; 32], signing: [0; 32] };
        file.part("hpke", &mut public.hpke)?;
        file.part("signing", &mut public.signing)?;
        let (mut id, mut threshold, mut total) = ([0; 5], [0], [0]);
        file.part("set", &mut id)?;
        file.part("threshold", &mut threshold)?;
        file.part("total", &mut total)?;
        let set = ShareSet::new(id, public.fingerprint(), threshold[0], total[0])
            .ok_or_else(|| file.damaged("threshold or total"))?;
        let mut digests = vec![[0; 32]; usize::from(set.total())];
        for digest in &mut digests {
            file.part("share", digest)?;
        }
        file.finish()?;
        Ok(Self { public, shares: Some(ShareDigests::from_parts(set, digests)) })
    }

    /// Returns the text form: version 2 if there are shares, and version 1 otherwise.
    pub fn to_text(&self) -> String {
        let Some(shares) = &self.shares else { return self.public.to_text() };
        let set = shares.set();
        let mut file = KeyFileWriter::new(&RECOVERY_PUBLIC_SHARES_FILE);
        file.part("hpke", &self.public.hpke);
        file.part("signing", &self.public.signing);
        file.part("set", set.id_bytes());
        file.part("threshold", &[set.threshold()]);
        file.part("total", &[set.total()]);
        for digest in shares.digests() {
            file.part("share", digest);
        }
        format!(
            "# fingerprint {}\n# {} shares, set {}, any {} of them reconstruct the key\n{}",
            self.public.fingerprint(),
            set.total(),
            set.id(),
            set.threshold(),
            file.finish().as_str()
        )
    }
}
