//! Encodes command outcomes and rejections, for responses and for the session result cache.

use crate::model::{
    AccessProblem, Field, HeaderField, HeaderProblem, KeysProblem, Limit, Outcome, Refusal,
    RestoreProblem, Role,
};

wire_structs! {
    message WireOutcome {
        uint32 kind = 1;
        // A fleet, cluster or lease ID.
        bytes id = 2;
        bytes manifest = 3;
        // An epoch, sequence number, node ID, feature level or similar value.
        uint64 number = 4;
        uint64 index = 5;
        uint64 time_ms = 6;
        // A count, such as the number of ended or changed rows.
        uint64 done = 7;
        // A second count, such as the number of skipped or unknown rows.
        uint64 left = 8;
        bool flag = 9;
        message<WireRefusal> refusal = 10;
    }

    message WireRefusal {
        uint32 kind = 1;
        // A fleet, cluster, lease, session or bundle ID, or a bundle ID prefix.
        bytes id = 2;
        // ID of the first missing data key.
        bytes dek = 3;
        // A name, address or UID.
        string text = 4;
        // The tag of a nested enum: a field, limit, role or problem.
        uint32 word = 5;
        // The offered or actual value, or a node ID.
        uint64 have = 6;
        // The expected value.
        uint64 want = 7;
    }
}

wire_kinds! {
    Outcome as WireOutcome in "outcome";
    1 => Refused { 0: refusal },
    2 => FleetReady { fleet: id },
    3 => ClusterRegistered { cluster: id },
    4 => EpochAcquired { cluster: id, epoch: number },
    5 => UploadOpened { lease: id, index: index, parent_manifest: manifest, expires: time_ms },
    6 => ReadOpened { lease: id, index: index, expires: time_ms },
    7 => LeaseRenewed { lease: id, expires: time_ms },
    8 => LeaseEnded { lease: id, was_live: flag },
    9 => Committed { cluster: id, sequence: number, manifest: manifest, index: index, time: time_ms },
    10 => Expired { ended: done, skipped: left },
    11 => HoldersRecorded { changed: done, unknown: left },
    12 => FindingRaised { new: flag },
    13 => FindingCleared { existed: flag },
    14 => NodeAdded { node: number },
    15 => VoterChangeBegun {},
    16 => VoterChangeLocked {},
    17 => VoterChangeEnded { done: flag },
    18 => NodeRemoved { node: number },
    19 => SnapshotSealed { index: index },
    20 => AuthoritySet {},
    21 => JoinTokenCreated { expires: time_ms },
    24 => RestoreBegun { restore: id, index: index, received: done },
    25 => RestoreReceived { received: done },
    26 => Restored { generation: number },
    28 => BundleLocationSet { began: index, settled: flag },
    29 => ObjectAnnounced { generation: index },
    30 => ObjectsRecorded { changed: done, unknown: left },
    31 => SnapshotRecorded { recorded: flag },
    32 => LevelRaised { level: number },
    33 => TimeFrozen { new: flag },
    34 => TimeConfirmed { was_frozen: flag, time: time_ms },
    36 => RecoveredByForce { number: number },
    37 => NodeMoved { node: number },
    44 => EventRecorded { number: number },
    45 => EnrollTokenCreated { cluster: id, expires: time_ms },
    46 => Enrolled { cluster: id, generation: number },
    47 => EnrollmentPending { cluster: id },
    48 => CertificateRecorded { generation: number },
    49 => PartyRevoked { was_known: flag },
    50 => EnrollmentDecided { approved: flag },
    51 => ChangeRequested { change_id: index },
    52 => ChangeDecided { approved: flag, due: time_ms },
    53 => ChangePerformed {},
    54 => ChangeDelaySet { delay_ms: number },
    55 => KeysNoted { new: flag },
    56 => RecoveryRotated { generation: number },
    57 => LineageBegun { lineage: number, approved: flag },
    58 => KeysOrdered { kek: done, dek: left },
    110 => BackupHeld { until: time_ms, sequence: number },
    120 => RetentionSet { change_id: index, withdrawn: number },
    121 => BackupsRemoved { removed: done },
    122 => AgentRecorded {},
    123 => EnrollTokenRevoked {},
    130 => TaskCreated { task: index },
    131 => TaskUpdated { is_running: flag },
    132 => TaskRunsEnded { ended: done },
    133 => DrillRecorded {},
    140 => AccessRecorded { is_changed: flag },
    141 => ClusterLimitSet {},
    142 => NotificationsRecorded {},
    _ => unknown,
}

wire_kinds! {
    Refusal as WireRefusal in "refusal";
    1 => FleetMissing {},
    2 => FleetExists { fleet: id, name: text },
    3 => InvalidField { field: word },
    4 => LimitReached { limit: word, have: have, max: want },
    5 => ClusterExists { cluster: id },
    6 => ClusterNameTaken { name: text, cluster: id },
    7 => KubeSystemUidTaken { uid: text, cluster: id },
    8 => ClusterUnknown { cluster: id },
    9 => BackupUnknown { cluster: id, sequence: have },
    10 => StaleEpoch { cluster: id, offered: have, current: want },
    11 => StaleHead { cluster: id, offered: have, head: want },
    12 => ParentManifestDiffers { cluster: id, head: want },
    13 => LeaseGone { lease: id },
    14 => LeaseExists { lease: id },
    15 => LeaseOfAnother { lease: id },
    16 => LeaseRequired {},
    17 => SessionExpired { session: id, number: have },
    18 => FirstBackupUnchanged { cluster: id },
    19 => BadStatement { cluster: id, sequence: have },
    20 => HeaderRefused { bundle: id, problem: word },
    21 => HeaderMismatch { bundle: id, field: word },
    22 => BundleRepeated { bundle: id },
    23 => DroppedUnknown { prefix: id },
    24 => RoleMissing { role: word, bundle: id },
    25 => RoleWrong { role: word, bundle: id },
    26 => Surplus { bundle: id },
    27 => KeysMissing { key_bundle: id, missing: have, first: dek },
    28 => BundleNotDurable { bundle: id, have: have, need: want },
    29 => NodeUnknown { node: have },
    30 => NodeWasRemoved { node: have },
    31 => NodeNameTaken { name: text, node: have },
    32 => NodeVotes { node: have },
    33 => VoterChangeUnderWay {},
    34 => VoterChangeNotOneStep {},
    35 => NoChange {},
    36 => JoinTokenRefused {},
    37 => AuthorityExists {},
    38 => AuthorityMissing {},
    44 => RestoreRefused { problem: word },
    45 => RestoreUnderWay { restore: id },
    46 => SessionEnded { cluster: id },
    52 => LocationNotReady { missing: have },
    53 => LocationChanged {},
    54 => BundlesOnDisks {},
    55 => ObjectUnknown { bundle: id },
    60 => LevelTooLow { needed: want, active: have },
    61 => TimeFrozen {},
    68 => NotTheOnlyVoter { node: have },
    69 => NodeAddressTaken { address: text, node: have },
    70 => EnrollTokenRefused {},
    71 => SigningKeyDiffers { cluster: id },
    72 => CertificateVoid {},
    73 => OwnCertificate {},
    74 => AlreadyEnrolled { name: text },
    75 => NotEnrolled { name: text },
    76 => NobodyWaits { cluster: id },
    77 => ChangeUnknown { change_id: have },
    78 => SecondAdminNeeded {},
    79 => ChangeNotDue { change_id: have },
    80 => ChangeBlocked { change_id: have },
    82 => KeysRefused { problem: word },
    99 => UploadFirst {},
    110 => HoldStands {},
    120 => ClusterNameUnavailable { name: text },
    130 => TaskUnknown { task: have },
    131 => NoClusterSelected {},
    140 => AccessRefused { problem: word },
    141 => UserUnknown { name: text },
    142 => EnrollmentUnknown {},
    _ => unknown,
}

/// Encodes nested enums by their tags.
macro_rules! tagged_enums {
    ($($name:ident),*) => { $(
        wire_value!($name as u32, |value| value.to_tag(), |at, tag| at.present($name::from_tag(tag)));
    )* };
}

tagged_enums!(
    AccessProblem,
    Field,
    HeaderField,
    HeaderProblem,
    KeysProblem,
    Limit,
    RestoreProblem,
    Role
);
