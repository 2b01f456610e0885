//! Stable error codes, one for each kind of failure that a user or program can act on.
//!
//! A code is printed with every error and sent over gRPC as `ErrorInfo.reason`. Codes are never
//! renamed.

use std::fmt;
use std::str::FromStr;

macro_rules! codes {
    ($(
        $(#[doc = $meaning:literal])+
        $variant:ident = $text:literal, retry $retry:literal, exit $exit:literal, $remedy:literal;
    )*) => {
        /// A stable identifier for a kind of failure.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Code { $( $(#[doc = $meaning])+ $variant, )* }

        impl Code {
            /// All codes, for documentation and tests.
            pub const ALL: &'static [Code] = &[ $( Code::$variant, )* ];
            /// Returns the code's stable name.
            pub const fn as_str(self) -> &'static str {
                match self { $( Code::$variant => $text, )* }
            }
            /// Returns `true` if the same request may succeed later without any intervention.
            pub const fn is_retryable(self) -> bool {
                match self { $( Code::$variant => $retry, )* }
            }
            /// Returns the CLI's exit code.
            pub const fn exit_code(self) -> u8 {
                match self { $( Code::$variant => $exit, )* }
            }
            /// Returns a human-readable description.
            pub const fn meaning(self) -> &'static str {
                // Each doc comment line starts with a space.
                match self { $( Code::$variant => concat!($($meaning),+).trim_ascii(), )* }
            }
            /// Returns general advice for this code. An error's own message may be more specific.
            pub const fn remedy(self) -> &'static str {
                match self { $( Code::$variant => $remedy, )* }
            }
        }
        impl FromStr for Code {
            type Err = ();
            fn from_str(text: &str) -> Result<Self, ()> {
                match text { $( $text => Ok(Code::$variant), )* _ => Err(()) }
            }
        }
    };
}

// Exit codes: 1 internal, 2 usage or config, 3 unreachable or busy (try again), 4 rejected, 5 not
// found, 6 damaged or unverified, 7 wrong key, 8 conflict at the target, 9 out of resources,
// 10 restored but not ready. Each entry's doc comment is the description shown to users.
codes! {
    /// An unexpected internal error occurred.
    Internal = "INTERNAL", retry false, exit 1,
        "this is a bug; please report it and include the log";
    /// The request or a command-line argument is invalid.
    InvalidArgument = "INVALID_ARGUMENT", retry false, exit 2,
        "correct the argument named in the error; run the command with `--help` for usage";
    /// A restore changed nothing, because you must first choose a backup or a deletion, or give your consent.
    ChoiceNeeded = "CHOICE_NEEDED", retry false, exit 2,
        "run one of the commands that the error offers; see docs/restore.md";
    /// A config file is invalid.
    InvalidConfig = "INVALID_CONFIG", retry false, exit 2,
        "correct the config key named in the error; see docs/configuration.md";
    /// A local file or directory could not be read or written.
    LocalIo = "LOCAL_IO", retry false, exit 1,
        "check that the path exists (`ls -ld PATH`), that this user has permission to access it, \
         and that the disk is healthy";
    /// A coordinator, an agent or a cluster's API server is unreachable, or the coordinators have
    /// no leader.
    Unavailable = "UNAVAILABLE", retry true, exit 3,
        "check with `strongroom status` that a quorum of coordinators is running. Even with no \
         coordinator running, you can list and restore backups with --from and the bucket's URL \
         or an export file";
    /// The request timed out. It may or may not have taken effect.
    DeadlineExceeded = "DEADLINE_EXCEEDED", retry true, exit 3,
        "check with `strongroom status` whether the request took effect, then try again";
    /// Another operation is using the same resource.
    Busy = "BUSY", retry true, exit 3,
        "try again when the other operation has finished";
    /// Another process is already listening on the address.
    AddressInUse = "ADDRESS_IN_USE", retry false, exit 3,
        "find the process with `ss -ltnp` and stop it, or configure another address";
    /// The certificate is missing, has expired, or was revoked or replaced.
    Unauthenticated = "UNAUTHENTICATED", retry false, exit 4,
        "check the clocks of this host and the coordinator (`date`). If they are correct, get a \
         new certificate. For an agent, have an admin run `strongroom cluster enroll NAME \
         --again`. For a user, have an admin run `strongroom user add NAME --again`. For a \
         coordinator, run `strongroom fleet renew` on its host";
    /// The certificate, token or account lacks the required permission.
    PermissionDenied = "PERMISSION_DENIED", retry false, exit 4,
        "ask a user who has the required role (`strongroom user list`); if a token was \
         rejected, ask an admin for a new one";
    /// The coordinator's configuration has no `[sso]` section.
    SsoNotConfigured = "SSO_NOT_CONFIGURED", retry false, exit 2,
        "ask an admin to add the same `[sso]` section to every coordinator (see docs/users.md#single-sign-on), or \
         for a token from `strongroom user add NAME`";
    /// The coordinator rejected the ID token, the user is in no configured group, or the user was
    /// revoked.
    SsoLoginRefused = "SSO_LOGIN_REFUSED", retry false, exit 4,
        "run `strongroom login --sso` again; if the error persists, ask an admin to compare it \
         with the coordinators' `[sso]` section";
    /// The OIDC provider is unreachable, or its response is invalid.
    SsoUnavailable = "SSO_UNAVAILABLE", retry false, exit 3,
        "check that the issuer is reachable from the coordinators and from this host, then log in \
         again; existing certificates keep working";
    /// The peer belongs to another fleet.
    WrongFleet = "WRONG_FLEET", retry false, exit 4,
        "check the `coordinators` addresses in operator.toml or agent.toml";
    /// The request was rejected, because another agent for this cluster started more recently.
    StaleEpoch = "STALE_EPOCH", retry false, exit 4,
        "stop the older agent; only a cluster's newest agent can commit backups";
    /// The new backup is not based on the cluster's newest backup.
    StaleHead = "STALE_HEAD", retry false, exit 4,
        "no action is needed: the agent fetches the newest backup and continues from there";
    /// A download or upload cannot continue, because its temporary reservation on the
    /// coordinators (lease) has expired.
    LeaseGone = "LEASE_GONE", retry false, exit 4,
        "start the restore or export again; an agent restarts its upload automatically";
    /// A retry was rejected, because the coordinators no longer know whether the first attempt
    /// succeeded.
    SessionExpired = "SESSION_EXPIRED", retry false, exit 4,
        "check whether the request took effect, and run the command again if it did not";
    /// A watch cannot resume, because the coordinator no longer has the updates from that log
    /// position.
    UpdatesGone = "UPDATES_GONE", retry false, exit 4,
        "list the resources again, and restart the watch from the position that the new list \
         returns; see docs/grpc.md";
    /// The backup lacks a key that is needed to decrypt its data. The coordinators reject such a
    /// backup.
    KeyBundleIncomplete = "KEY_BUNDLE_INCOMPLETE", retry false, exit 4,
        "take a full backup: run `strongroom backup now --full` where the agent runs";
    /// Data that the backup needs is not yet stored on a quorum of coordinators.
    BundleNotDurable = "BUNDLE_NOT_DURABLE", retry true, exit 4,
        "check with `strongroom node list` that a quorum of coordinators is running and has free \
         space; agents retry automatically";
    /// The operation is unavailable until every coordinator runs a version that supports it.
    LevelTooLow = "LEVEL_TOO_LOW", retry false, exit 4,
        "upgrade every coordinator; `strongroom status` shows which ones are outdated; see \
         docs/operations/upgrade.md";
    /// The request depends on the current time, which is not trusted after a clock jump until an
    /// admin confirms it.
    TimeFrozen = "TIME_FROZEN", retry false, exit 4,
        "correct the clocks, then run `strongroom fleet confirm-time`";
    /// The data does not match its checksum: it was changed in transit or on disk.
    DigestMismatch = "DIGEST_MISMATCH", retry false, exit 6,
        "try again; if the error persists, run `strongroom node scrub` to repair damaged copies \
         from the other coordinators";
    /// The request exceeds the size limit.
    TooLarge = "TOO_LARGE", retry false, exit 4,
        "send or select less data at once; the error states the limit";
    /// A resource or file with that name already exists.
    AlreadyExists = "ALREADY_EXISTS", retry false, exit 4,
        "choose another name, or move the existing one out of the way; to enroll again, pass \
         `--again`";
    /// The cluster does not exist.
    ClusterNotFound = "CLUSTER_NOT_FOUND", retry false, exit 5,
        "run `strongroom cluster list` to list the clusters";
    /// The backup does not exist.
    PointNotFound = "POINT_NOT_FOUND", retry false, exit 5,
        "run `strongroom backup list` to list the backups";
    /// No intact copy of a bundle was found.
    BundleNotFound = "BUNDLE_NOT_FOUND", retry true, exit 5,
        "start the coordinators that are down (`strongroom node list`); if the error persists, \
         restore another backup, or restore an export with `restore --from`";
    /// Nothing matches the given name or patterns.
    NothingMatches = "NOTHING_MATCHES", retry false, exit 5,
        "run `strongroom backup show BACKUP --kek FILE` to list a backup's contents, or the \
         matching `list` command for other resources";
    /// Stored data failed an integrity check.
    Damaged = "DAMAGED", retry false, exit 6,
        "run `strongroom node scrub` to repair damaged copies from the other coordinators; if a \
         local file is damaged, use another copy";
    /// The format or protocol is newer than this version of strongroom supports.
    UnsupportedVersion = "UNSUPPORTED_VERSION", retry false, exit 6,
        "use a newer strongroom; `strongroom node list --output json` shows each coordinator's \
         `version`";
    /// A signature is missing or was not made with the cluster's signing key.
    BadSignature = "BAD_SIGNATURE", retry false, exit 6,
        "do not trust this data, and try another coordinator. If the cluster has a new signing \
         key, check that `strongroom cluster show NAME -o wide` shows the same fingerprint as \
         `strongroom agent keys` on the cluster";
    /// The data belongs to another cluster.
    WrongCluster = "WRONG_CLUSTER", retry false, exit 6,
        "check the cluster name; to restore into another Kubernetes cluster, pass `--into-cluster \
         NAME`";
    /// An older backup or state was returned as the newest.
    Rollback = "ROLLBACK", retry false, exit 6,
        "if you recovered the fleet to an earlier state, take a new backup, or restore a specific \
         backup by its ID. Otherwise, do not trust the response: a coordinator may be serving old \
         data; try the other coordinators";
    /// The restored data differs from the backup.
    NotEqual = "NOT_EQUAL", retry false, exit 6,
        "check whether another process is writing to the listed items, then run the restore again";
    /// The operation only partly succeeded.
    Partial = "PARTIAL", retry false, exit 6,
        "the output lists the missing items; after a backup, see `skipped.txt` in the agent's \
         state_dir";
    /// The objects were restored, but some did not become ready.
    NotReady = "NOT_READY", retry false, exit 10,
        "fix the causes that the report lists, or raise --wait-timeout; run the same command to wait again";
    /// The data was encrypted with a different key.
    WrongKey = "WRONG_KEY", retry false, exit 7,
        "pass the key that was in use when the backup was taken, or pass shares of the fleet's \
         recovery key with --share or --shares";
    /// A required key is missing, or too few shares were provided.
    KeyMissing = "KEY_MISSING", retry false, exit 7,
        "pass the cluster key (the agent's kek.key) with `--kek`, or pass `--share` once for each \
         share of the recovery key";
    /// The key file is truncated.
    KeyTooShort = "KEY_TOO_SHORT", retry false, exit 7,
        "use another copy of the key file";
    /// The operation conflicts with existing data at the restore target, or with a change in
    /// progress.
    Conflict = "CONFLICT", retry false, exit 8,
        "resolve the conflict named in the error; for a restore, `--on-conflict` controls how \
         existing data is handled";
    /// The coordinators rejected a small backup sent as one request. The agent must upload the
    /// data separately first.
    UploadFirst = "UPLOAD_FIRST", retry false, exit 8,
        "no action is needed: only agents receive this error, and they handle it automatically";
    /// A disk is full, or has only its reserved space left.
    NoSpace = "NO_SPACE", retry true, exit 9,
        "free up space or enlarge the disk; uploads resume automatically";
    /// Too many operations are running at the same time.
    ResourceExhausted = "RESOURCE_EXHAUSTED", retry true, exit 9,
        "try again when other operations have finished";
    /// A limit was reached, and retrying will not help.
    LimitReached = "LIMIT_REACHED", retry false, exit 9,
        "raise the limit named in the error, or reduce usage";
}

impl Code {
    /// The command that a coordinator's `CLUSTER_NOT_FOUND` message recommends. Clients cut the
    /// message there and print the remedy separately, so released programs depend on this text.
    pub const LIST_CLUSTERS: &str = "`strongroom cluster list`";
    /// Like [`Self::LIST_CLUSTERS`], for `POINT_NOT_FOUND`.
    pub const LIST_BACKUPS: &str = "`strongroom backup list`";
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::Code;

    #[test]
    fn codes_are_distinct_and_parse_back() {
        for code in Code::ALL {
            assert_eq!(code.as_str().parse(), Ok(*code));
        }
        assert!("NO_SUCH_CODE".parse::<Code>().is_err());
        assert_eq!(
            Code::StaleEpoch.meaning(),
            "The request was rejected, because another agent \
            for this cluster started more recently."
        );
    }
}
