//! Backup IDs of the form `CLUSTER@SEQUENCE`, such as `prod-eu@12`.

use std::fmt;
use std::str::FromStr;

use crate::Sequence;

/// Identifies one backup in a fleet.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BackupId {
    /// The cluster's name.
    pub cluster: String,
    /// The backup's number within the cluster.
    pub sequence: Sequence,
}

impl BackupId {
    /// Creates an ID. The cluster's name is not validated.
    pub fn new(cluster: &str, sequence: impl Into<Sequence>) -> Self {
        Self { cluster: cluster.to_owned(), sequence: sequence.into() }
    }

    /// Returns the cluster that a backup ID or a cluster name refers to, without validating it.
    pub fn cluster_of(text: &str) -> &str {
        text.split_once('@').map_or(text, |(cluster, _)| cluster)
    }
}

/// The error for an invalid backup ID or cluster name.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupIdError {
    /// The `@` or the number after it is missing.
    #[error(
        "{0:?} is not a backup ID: expected CLUSTER@NUMBER, as shown by `strongroom backup list`"
    )]
    NotABackupId(String),
    /// Cluster names are restricted so that they are valid in the DNS names of certificates.
    #[error(
        "{0:?} is not a cluster name: use 1 to 63 lower-case letters, digits and hyphens, \
         beginning and ending with a letter or digit"
    )]
    NotAClusterName(String),
}

/// Checks that `name` is a valid cluster name (an RFC 1123 label).
pub fn check_cluster_name(name: &str) -> Result<(), BackupIdError> {
    let inner = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let good = !name.is_empty()
        && name.len() <= 63
        && name.chars().all(|c| inner(c) || c == '-')
        && name.starts_with(inner)
        && name.ends_with(inner);
    if good { Ok(()) } else { Err(BackupIdError::NotAClusterName(name.to_owned())) }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.cluster, self.sequence)
    }
}

impl FromStr for BackupId {
    type Err = BackupIdError;
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let wrong = || BackupIdError::NotABackupId(text.to_owned());
        let (cluster, sequence) = text.split_once('@').ok_or_else(wrong)?;
        check_cluster_name(cluster)?;
        Ok(Self { cluster: cluster.to_owned(), sequence: sequence.parse().map_err(|_| wrong())? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_ids_round_trip_and_reject_invalid_input() {
        assert_eq!("prod-eu@12".parse(), Ok(BackupId::new("prod-eu", 12)));
        assert_eq!(BackupId::new("prod-eu", 12).to_string(), "prod-eu@12");
        assert_eq!(["prod@12", "prod@", "prod"].map(BackupId::cluster_of), ["prod"; 3]);
        for bad in ["", "prod", "prod@", "prod@x", "@1", "Prod@1", "-a@1", "a.b@1"] {
            assert!(bad.parse::<BackupId>().is_err(), "{bad}");
        }
    }
}
