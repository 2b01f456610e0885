//! A snapshot that was read to its end and is whole, as far as one can tell without keys.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::Arc;

use serde::Serialize;

use crate::archive::{self, Archive, SEALED_SUMS};
use crate::records::{Record, Records};
use crate::vault::outline::Core;
use crate::{Flaw, Pieces};

/// Holds the bytes of a snapshot, which are read more than once: a state may be larger than memory.
pub trait Bytes: Send + Sync {
    /// From their beginning.
    ///
    /// # Errors
    /// When they are not there.
    fn open(&self) -> io::Result<Box<dyn Read + Send>>;
}

impl Bytes for Vec<u8> {
    fn open(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::Cursor::new(self.clone())))
    }
}

/// Whose snapshot it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Product {
    /// Or OpenBao.
    Vault,
    /// Whose keys and values may be a Vault's storage.
    Consul,
}

impl Product {
    /// As its maker writes it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Vault => "Vault",
            Self::Consul => "Consul",
        }
    }
}

/// A whole snapshot.
#[derive(Clone)]
pub struct Snapshot {
    /// Whose it is.
    pub product: Product,
    /// What is around its state.
    pub archive: Archive,
    /// How many records its state has.
    pub records: u64,
    /// How many of each type, where they have types.
    pub types: BTreeMap<u8, u64>,
    pub(crate) core: Core,
    bytes: Arc<dyn Bytes>,
}

impl Snapshot {
    /// Validates the archive and its checksums in one pass, without parsing the state. Stops at the first error.
    ///
    /// # Errors
    /// When the input is not an intact archive.
    pub fn check_archive(from: &mut dyn Read) -> Result<(), Flaw> {
        archive::read(from, &mut |_| Ok(())).map(drop)
    }

    /// Reads all of it.
    ///
    /// # Errors
    /// What is wrong with it. That it was packed anew is in [`Archive::repacked`].
    pub fn check(bytes: Arc<dyn Bytes>) -> Result<Self, Flaw> {
        Self::check_with(bytes, &mut |_| {})
    }

    /// The same, and shows `see` each key of Vault's storage.
    ///
    /// # Errors
    /// As [`Self::check`].
    pub fn check_with(bytes: Arc<dyn Bytes>, see: &mut dyn FnMut(&str)) -> Result<Self, Flaw> {
        let (mut records, mut types, mut core) = (0, BTreeMap::new(), Core::default());
        let (product, archive) = each(&*bytes, &mut |record| {
            match &record {
                Record::Header => return Ok(()),
                Record::Entry { key, value } => {
                    see(key);
                    core.add(key, value);
                }
                Record::Key(key) => {
                    *types.entry(2).or_default() += 1;
                    core.add(&String::from_utf8_lossy(&key.name), &key.value);
                }
                Record::Other(kind, _) => *types.entry(*kind).or_default() += 1,
            }
            records += 1;
            Ok(())
        })?;
        let snapshot = Self { product, archive, records, types, core, bytes };
        match (product, &snapshot.archive.sealed_sums) {
            (Product::Vault, Some(sealed)) if !sealed.is_empty() => drop(snapshot.vault(None)?),
            (Product::Vault, _) => return Err(Flaw::Lacks(SEALED_SUMS)),
            (Product::Consul, Some(_)) => {
                return Err(Flaw::Damaged(
                    "the archive has a member that Consul snapshots do not have",
                ));
            }
            (Product::Consul, None) => {}
        }
        Ok(snapshot)
    }

    /// Refuses what is not exactly as servers of this product write it, and so may not be sent to one.
    ///
    /// # Errors
    /// How it differs.
    pub fn require_exact(&self, product: Product) -> Result<(), Flaw> {
        match self.archive.repacked {
            _ if self.product != product => Err(Flaw::OtherProduct(self.product)),
            Some(how) => Err(Flaw::Repacked(how)),
            None => Ok(()),
        }
    }

    /// The file.
    #[must_use]
    pub fn bytes(&self) -> &dyn Bytes {
        &*self.bytes
    }

    /// The same archive in pieces of which most stay the same when little of the state changes.
    ///
    /// # Errors
    /// When its bytes cannot be read again.
    pub fn pieces(&self) -> Result<Pieces, Flaw> {
        Pieces::new(self.bytes.open().map_err(Flaw::Unreadable)?, &self.archive)
    }

    /// Reads it again, and sees that it is still the same.
    pub(crate) fn each(&self, see: &mut dyn FnMut(Record) -> Result<(), Flaw>) -> Result<(), Flaw> {
        match each(&*self.bytes, see)?.1.sums == self.archive.sums {
            true => Ok(()),
            false => Err(Flaw::Damaged("the file changed while it was being read")),
        }
    }
}

fn each(
    bytes: &dyn Bytes,
    see: &mut dyn FnMut(Record) -> Result<(), Flaw>,
) -> Result<(Product, Archive), Flaw> {
    let mut product = Product::Vault;
    let archive = archive::read(bytes.open().map_err(Flaw::Unreadable)?, &mut |state| {
        let mut records = Records::new(state)?;
        product = records.product;
        while let Some(record) = records.next()? {
            see(record)?;
        }
        Ok(())
    })?;
    Ok((product, archive))
}
