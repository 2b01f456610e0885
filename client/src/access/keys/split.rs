//! Splits a recovery key into shares and writes their files.

use std::path::PathBuf;

use bundle::{RecoverySecret, RecoveryShare};
use proto_types::env::Random;
use zeroize::Zeroizing;

use super::{self_test_shares, share_file_name};
use crate::connection::operator_files::RECOVERY_PUB;
use crate::files::private::{self, CreatedFilesGuard};
use crate::{Error, Result};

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

/// Splits a recovery key into shares, tests them, and writes their files.
pub fn split_key(
    secret: &RecoverySecret,
    options: &SplitOptions,
    random: &dyn Random,
) -> Result<NewShares> {
    let shares = secret
        .split(options.threshold, options.shares, random)
        .map_err(|error| Error::usage(error.to_string()))?;
    let public = secret.public();
    let file = self_test_shares(&shares, public)?;

    let directory = options.out.as_deref();
    let mut files: Vec<(PathBuf, Zeroizing<String>)> = Vec::new();
    if let Some(directory) = directory {
        files.extend(
            shares
                .iter()
                .map(|share| (directory.join(share_file_name(share)), share.to_file_text())),
        );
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
