//! The stable error codes. One per kind of failure a person or program can act on; printed with
//! every error, carried over gRPC as `ErrorInfo.reason`, never renamed.

use std::fmt;
use std::str::FromStr;

macro_rules! codes {
    ($(
        $(#[doc = $meaning:literal])+
        $variant:ident = $text:literal, retry $retry:literal, exit $exit:literal, $remedy:literal;
    )*) => {
        /// What went wrong, as a stable word.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Code { $( $(#[doc = $meaning])+ $variant, )* }

        impl Code {
            /// All codes, for documentation and tests.
            pub const ALL: &'static [Code] = &[ $( Code::$variant, )* ];
            /// The stable text.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $( Code::$variant => $text, )* }
            }
            /// Whether the same request may succeed later without anybody changing anything.
            #[must_use]
            pub const fn is_retryable(self) -> bool {
                match self { $( Code::$variant => $retry, )* }
            }
            /// The exit code of the command line program.
            #[must_use]
            pub const fn exit_code(self) -> u8 {
                match self { $( Code::$variant => $exit, )* }
            }
            /// What is so, for people.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                // Each line of a comment begins with a space.
                match self { $( Code::$variant => concat!($($meaning),+).trim_ascii(), )* }
            }
            /// What helps, whatever it is about. The sentence of an error may know better.
            #[must_use]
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

// Exit codes: 1 internal, 2 usage or config, 3 not reachable or busy (try again), 4 refused,
// 5 not found, 6 damaged or not proved, 7 wrong key, 8 conflict at the target, 9 out of resources.
// A comment is the meaning that people read.
codes! {
    /// A bug, or a state nobody foresaw.
    Internal = "INTERNAL", retry false, exit 1,
        "this should not happen; please report it with the log of the program";
    /// The request or a command line argument makes no sense.
    InvalidArgument = "INVALID_ARGUMENT", retry false, exit 2,
        "correct what the sentence names; `--help` behind the verb says what it takes";
    /// A config file is wrong.
    InvalidConfig = "INVALID_CONFIG", retry false, exit 2,
        "correct the key that the sentence names; docs/configuration.md has all of them";
    /// A file or directory of this machine could not be read or written.
    LocalIo = "LOCAL_IO", retry false, exit 1,
        "see that the path is there (`ls -ld PATH`), that this user may use it, and that its disk works";
    /// Who was asked does not answer: no coordinator, a fleet without a leader, an agent that does not
    /// run, or the API server of a cluster.
    Unavailable = "UNAVAILABLE", retry true, exit 3,
        "check with `strongroom status` that a majority of the coordinators runs; what was sealed before can be \
         restored from an exported file with `restore --from`";
    /// The answer did not come in time. It may or may not have happened.
    DeadlineExceeded = "DEADLINE_EXCEEDED", retry true, exit 3,
        "it may or may not have happened: look with `strongroom status`, then try again";
    /// Somebody else works on the same thing.
    Busy = "BUSY", retry true, exit 3,
        "try again when the other work is done";
    /// The address is taken by another program.
    AddressInUse = "ADDRESS_IN_USE", retry false, exit 3,
        "`ss -ltnp` shows which one: end it, or write another address into the config";
    /// No certificate, or one that counts no more: it has ended, or was revoked or replaced.
    Unauthenticated = "UNAUTHENTICATED", retry false, exit 4,
        "compare the clocks of both hosts (`date`); if they are right, an admin lets in anew: `strongroom cluster enroll \
         NAME --again` an agent, `strongroom operator add NAME --again` an operator; a coordinator by `strongroom fleet \
         renew` on its host";
    /// The certificate, token or account does not allow this.
    PermissionDenied = "PERMISSION_DENIED", retry false, exit 4,
        "have somebody do it who has the role (`strongroom operator list`); where a token was refused, ask an admin for \
         another one";
    /// The other side belongs to another fleet.
    WrongFleet = "WRONG_FLEET", retry false, exit 4,
        "see which hosts `coordinators` names in operator.toml or agent.toml";
    /// A newer agent of the same cluster is active.
    StaleEpoch = "STALE_EPOCH", retry false, exit 4,
        "stop the older agent; only the newest one of a cluster may commit";
    /// The point does not follow the newest one of its cluster.
    StaleHead = "STALE_HEAD", retry false, exit 4,
        "nothing: an agent asks where the fleet stands, and goes on from there";
    /// What was reserved for a reader or an upload has ended.
    LeaseGone = "LEASE_GONE", retry false, exit 4,
        "begin the restore or export again; an agent begins its upload anew by itself";
    /// A request was repeated so late that its first answer is forgotten.
    SessionExpired = "SESSION_EXPIRED", retry false, exit 4,
        "look whether it was done, then give the command again";
    /// A watch is to go on from a place in the log of which the coordinator has no updates any more.
    UpdatesGone = "UPDATES_GONE", retry false, exit 4,
        "only programs that watch are told: they list anew, and watch from there: docs/grpc.md";
    /// The point lacks a key that its data is sealed under, so nobody could open it.
    KeyBundleIncomplete = "KEY_BUNDLE_INCOMPLETE", retry false, exit 4,
        "seal everything anew: `strongroom backup now --full` on the agent's host";
    /// Data that the point needs is not on a majority of the coordinators yet.
    BundleNotDurable = "BUNDLE_NOT_DURABLE", retry true, exit 4,
        "see with `strongroom node list` that a majority runs and has room; agents try again by themselves";
    /// A coordinator still runs an older program, and this needs all of them to know it.
    LevelTooLow = "LEVEL_TOO_LOW", retry false, exit 4,
        "upgrade every coordinator; `strongroom status` shows who holds it back: docs/operations/upgrade.md";
    /// The clocks jumped, and what ends by time waits until an admin confirms it.
    TimeFrozen = "TIME_FROZEN", retry false, exit 4,
        "correct the clocks that are wrong, then `strongroom fleet confirm-time`";
    /// The bytes are not those that were announced: they were changed on their way or on a disk.
    DigestMismatch = "DIGEST_MISMATCH", retry false, exit 6,
        "try again; where it stays, `strongroom node scrub` finds damaged copies and repairs them from the other \
         coordinators";
    /// The request is larger than the limit.
    TooLarge = "TOO_LARGE", retry false, exit 4,
        "send or choose less at once; the sentence names the limit";
    /// There is already something of that name.
    AlreadyExists = "ALREADY_EXISTS", retry false, exit 4,
        "choose another name, or move the old thing away yourself; enrolling takes `--again`";
    /// There is no such cluster.
    ClusterNotFound = "CLUSTER_NOT_FOUND", retry false, exit 5,
        "`strongroom cluster list` prints the clusters there are";
    /// There is no such recovery point.
    PointNotFound = "POINT_NOT_FOUND", retry false, exit 5,
        "`strongroom backup list` prints the recovery points there are";
    /// No good copy of some backed-up data was found.
    BundleNotFound = "BUNDLE_NOT_FOUND", retry true, exit 5,
        "start the coordinators that are down (`strongroom node list`); if it stays, restore another point, or an \
         exported file with `restore --from`";
    /// Nothing matches the patterns, or has that name.
    NothingMatches = "NOTHING_MATCHES", retry false, exit 5,
        "`strongroom backup show POINT --kek FILE` prints what a point has, and `list` of a group of verbs all else";
    /// Stored bytes are not what they should be.
    Damaged = "DAMAGED", retry false, exit 6,
        "`strongroom node scrub` finds damaged copies and repairs them from the other coordinators; of a file of yours \
         take another copy";
    /// The format or protocol is newer than this program.
    UnsupportedVersion = "UNSUPPORTED_VERSION", retry false, exit 6,
        "use a newer strongroom; `strongroom node list --output json` says which `version` the coordinators run";
    /// A signature is missing, or of another key than the cluster's.
    BadSignature = "BAD_SIGNATURE", retry false, exit 6,
        "do not trust it: ask another coordinator; where the cluster got new keys, compare with what `strongroom agent \
         keys` prints on it";
    /// The thing belongs to another cluster.
    WrongCluster = "WRONG_CLUSTER", retry false, exit 6,
        "compare the names; a restore into another Kubernetes cluster takes `--into-cluster NAME`";
    /// Something older was offered as the newest.
    Rollback = "ROLLBACK", retry false, exit 6,
        "do not trust the answer: a coordinator may be serving old data; ask the others, or restore an exact --point";
    /// What was restored is not as in the point.
    NotEqual = "NOT_EQUAL", retry false, exit 6,
        "see who else writes to what the answer names, then start the restore again";
    /// Some of it was done, and some could not be.
    Partial = "PARTIAL", retry false, exit 6,
        "the answer says what is missing; after a backup `skipped.txt` in the agent's state_dir does";
    /// The key is not the one that this was sealed to.
    WrongKey = "WRONG_KEY", retry false, exit 7,
        "give the key that was in use when the point was sealed, or shares of the fleet's recovery key with --share or \
         --shares";
    /// There is no key where one is needed, or there are too few shares.
    KeyMissing = "KEY_MISSING", retry false, exit 7,
        "give `--kek` the kek.key of the cluster's agent, or `--share` once for each share of the recovery key";
    /// The key file does not hold a whole key.
    KeyTooShort = "KEY_TOO_SHORT", retry false, exit 7,
        "take another copy of the key; this one was cut short";
    /// Something is in the way: at the target of a restore, or a change that is not over.
    Conflict = "CONFLICT", retry false, exit 8,
        "look at what the sentence names; for a restore `--on-conflict` says what happens to what is there";
    /// A point's data cannot come in its commit now: agents upload it before.
    UploadFirst = "UPLOAD_FIRST", retry false, exit 8,
        "nothing: only agents are told, and they go on by themselves";
    /// A disk is full, or has only its reserve left.
    NoSpace = "NO_SPACE", retry true, exit 9,
        "free space or enlarge the disk; bundles are taken again by themselves";
    /// Too much is done at the same time.
    ResourceExhausted = "RESOURCE_EXHAUSTED", retry true, exit 9,
        "try again when the other work is done";
    /// A limit is reached that time does not lift.
    LimitReached = "LIMIT_REACHED", retry false, exit 9,
        "raise the limit that the sentence names, or have less of what it counts";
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
        assert_eq!(Code::StaleEpoch.meaning(), "A newer agent of the same cluster is active.");
    }
}
