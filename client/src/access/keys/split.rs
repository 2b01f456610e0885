//! Splits a recovery key into shares and writes their files.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bundle::{RecoverySecret, RecoveryShare};
use proto_types::count;
use proto_types::env::Random;
use zeroize::Zeroizing;

use super::self_test_shares;
use crate::connection::user_files::RECOVERY_PUB;
use crate::files::private::{self, CreatedFilesGuard};
use crate::files::recipients::Holder;
use crate::{Error, Result, Session};

/// Options of [`split_key`].
#[derive(Debug, Clone)]
pub struct SplitOptions {
    /// Number of shares.
    pub shares: u8,
    /// Number of shares needed to reconstruct the key.
    pub threshold: u8,
    /// Directory for recovery.pub and the share files. Without it, no share is written, and
    /// recovery.pub goes to the current directory.
    pub out: Option<PathBuf>,
    /// File to which the full private key is also written.
    pub seed_file: Option<PathBuf>,
}

/// The shares of a recovery key and the files that were written for them.
pub struct NewShares {
    pub shares: Vec<RecoveryShare>,
    pub share_files: Vec<PathBuf>,
    pub recovery_pub: PathBuf,
    /// Removes the files when dropped. Keep them after the shares have been delivered.
    pub files: CreatedFilesGuard,
}

/// The holder of each share, in order, or one for all. Without holders, shares are plain text.
#[derive(Default)]
pub struct ShareHolders(Vec<Holder>);

impl ShareHolders {
    /// Parses one [recipient](Holder::parse) for each of `shares`, one for all, or none. Warns if
    /// one private key decrypts `threshold` shares.
    pub fn parse(values: &[String], shares: u8, threshold: u8, session: &Session) -> Result<Self> {
        let holders = values.iter().map(|value| Holder::parse(value, session.identities()));
        let holders = Self(holders.collect::<Result<_>>()?);
        holders.check_count(shares)?;
        if let Some((holder, held)) = holders.largest_holding(shares)
            && held > 1
            && held >= usize::from(threshold)
        {
            session.observer().warn(&format!(
                "the private key for {} alone can reconstruct the recovery key: it decrypts \
                 {held} shares, and the threshold is {threshold}",
                holder.name()
            ));
        }
        Ok(holders)
    }

    /// Returns the holder of the share at this position, counting from zero.
    pub fn get(&self, position: usize) -> Option<&Holder> {
        self.0.get(if self.0.len() == 1 { 0 } else { position })
    }

    fn check_count(&self, shares: u8) -> Result<()> {
        if self.0.len() <= 1 || self.0.len() == usize::from(shares) {
            return Ok(());
        }
        let (given, shares) = (count(self.0.len() as u64, "recipient"), count(shares, "share"));
        Err(Error::usage(format!("got {given} for {shares}")).with_remedy(
            "pass --recipient once per share or once for all, or change the number of shares; a \
             file counts as one recipient",
        ))
    }

    /// Returns a holder of the recipient that has the most shares, and their number.
    fn largest_holding(&self, shares: u8) -> Option<(&Holder, usize)> {
        let mut holdings = BTreeMap::new();
        for holder in (0..usize::from(shares)).filter_map(|position| self.get(position)) {
            for recipient in holder.recipients() {
                holdings.entry(recipient).or_insert((holder, 0)).1 += 1;
            }
        }
        holdings.into_values().max_by_key(|(_, held)| *held)
    }

    /// Returns the name and the content of the file for the share at this position.
    fn file(&self, position: usize, share: &RecoveryShare) -> Result<(String, Zeroizing<String>)> {
        let name = format!("share-{}-of-{}", share.index(), share.set().total());
        Ok(match self.get(position) {
            Some(holder) => (name + ".age", holder.encrypt(&share.to_file_text())?.into()),
            None => (name + ".txt", share.to_file_text()),
        })
    }
}

/// Splits a recovery key into shares, tests them, and writes their files.
pub fn split_key(
    secret: &RecoverySecret,
    options: &SplitOptions,
    random: &dyn Random,
) -> Result<NewShares> {
    split_key_for(secret, options, &ShareHolders::default(), random)
}

/// Like [`split_key`], but encrypts each share to its holder before any file is written.
pub fn split_key_for(
    secret: &RecoverySecret,
    options: &SplitOptions,
    holders: &ShareHolders,
    random: &dyn Random,
) -> Result<NewShares> {
    holders.check_count(options.shares)?;
    if !holders.0.is_empty() && (options.out.is_none() || options.seed_file.is_some()) {
        return Err(Error::usage("encrypted shares need an output directory, and no seed file"));
    }
    let shares = secret
        .split(options.threshold, options.shares, random)
        .map_err(|error| Error::usage(error.to_string()))?;
    let public = secret.public();
    let file = self_test_shares(&shares, public)?;

    let directory = options.out.as_deref();
    let mut files: Vec<(PathBuf, Zeroizing<String>)> = Vec::new();
    if let Some(directory) = directory {
        for (position, share) in shares.iter().enumerate() {
            let (name, content) = holders.file(position, share)?;
            files.push((directory.join(name), content));
        }
    }
    let share_files = files.iter().map(|(path, _)| path.clone()).collect();
    files.extend(options.seed_file.iter().map(|path| (path.clone(), secret.to_text())));
    let recovery_pub =
        directory.map_or_else(|| PathBuf::from(RECOVERY_PUB), |dir| dir.join(RECOVERY_PUB));
    let public = (recovery_pub.clone(), file.to_text().into());
    // Write all files or none, because a partial set of shares is worse than none.
    let files = private::create_keys(directory, files, public)?;

    Ok(NewShares { shares, share_files, recovery_pub, files })
}
