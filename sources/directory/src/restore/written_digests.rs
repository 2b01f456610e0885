//! Remembers the BLAKE3 digest of each piece that a restore writes. Decryption has checked the piece
//! against its blob ID, so the read-back and the undo journal need not compute that again. Blob IDs
//! use SHA-256, which is ten times slower on a CPU without SHA instructions.

use std::sync::OnceLock;

use bundle::Manifest;

use super::plan::TreePlan;

/// Set once the piece is written.
pub(crate) type PieceDigest = OnceLock<blake3::Hash>;

/// The digests of the pieces of all items in a plan.
#[derive(Default)]
pub(super) struct WrittenDigests {
    /// The index of each item's first piece, and the number of all pieces.
    starts: Vec<usize>,
    digests: Vec<PieceDigest>,
}

impl WrittenDigests {
    pub(super) fn new(plan: &TreePlan, manifest: &Manifest) -> Self {
        let mut starts = Vec::with_capacity(plan.items.len() + 1);
        starts.push(0);
        for (at, planned) in plan.items.iter().enumerate() {
            starts.push(starts[at] + manifest.items[planned.index].content.len());
        }
        Self { digests: vec![PieceDigest::new(); starts[plan.items.len()]], starts }
    }

    /// Returns the digests of the item at an index of the plan.
    pub(super) fn of(&self, at: usize) -> &[PieceDigest] {
        self.starts.get(at..at + 2).map_or(&[], |range| &self.digests[range[0]..range[1]])
    }
}
