//! Defines the problems that a NeuVector backup can record, such as a replaced or missing
//! encryption key, with the message and finding kind of each.

use backup::source::{IssueDetails, SourceIssue};

use super::finding_kinds as finding;

pub(super) const SECRET_REPLACED: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::SECRET_REPLACED,
    "a key in the store Secret has been replaced since the previous backup",
    None,
));
pub(super) const SECRET_DELETED: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::SECRET_DELETED,
    "the store Secret was deleted; the backup contains the copy from the previous backup",
    Some("the store Secret was deleted"),
));
pub(super) const SECRET_WRONG: SourceIssue = SourceIssue::failure(&IssueDetails::of_source(
    &finding::SECRET_WRONG,
    "a store Secret key is missing, or is not the one that encrypted its fields",
    Some("the store Secret does not decrypt the fields"),
));
pub(super) const SECRET_MISSING: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::SECRET_MISSING,
    "the store Secret does not exist, and no backup contains it",
    Some("the store Secret does not exist"),
));
pub(super) const SECRET_UNREAD: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::SECRET_UNREAD,
    "the agent lacks permission to read the store Secret",
    Some("no permission to read the store Secret"),
));
pub(super) const SECRET_SHORT: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::SECRET_SHORT,
    "the current store Secret key is too short, so controllers cannot start",
    Some("the store Secret key is too short"),
));
pub(super) const DAMAGED: SourceIssue = SourceIssue::failure(&IssueDetails::of_source(
    &finding::DAMAGED,
    "encrypted fields are damaged, or were saved with another store Secret",
    Some("encrypted fields are damaged"),
));
pub(super) const WEBHOOKS_DOWN: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::WEBHOOKS_DOWN,
    "a controller's admission webhook is down, so admission control may admit every pod",
    None,
));
pub(super) const WEBHOOKS_UNCHECKED: SourceIssue =
    SourceIssue::of_source(&IssueDetails::of_source(
        &finding::WEBHOOKS_UNCHECKED,
        "the agent cannot reach a controller's admission webhook, so it was not checked",
        None,
    ));
pub(super) const OLD: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::OLD,
    "NeuVector is older than 5.4.7 and encrypts with a hard-coded key (GHSA-h773-7gf7-9m2x)",
    None,
));
pub(super) const OTHER_BUILD: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::OTHER_BUILD,
    "fields are encrypted with the hard-coded key of the vendor's build and could not be checked",
    Some("fields encrypted with the vendor's hard-coded key were not checked"),
));
pub(super) const SHORT: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::SHORT,
    "every export attempt was missing required endpoints",
    Some("the export is missing required endpoints"),
));
pub(super) const LOST: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::LOST,
    "every export attempt was missing keys that the REST API still lists",
    Some("the export is missing keys that the REST API lists"),
));
pub(super) const SLOW: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::SLOW,
    "every export attempt was slow enough to suggest a lock timeout",
    Some("the export was slow enough to suggest a lock timeout"),
));
pub(super) const NO_ADMIN_KEY: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::NO_ADMIN_KEY,
    "the agent has no API key that is in the export and has permission to import",
    None,
));
pub(super) const ADMIN_KEY_ENDS: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::ADMIN_KEY_ENDS,
    "the admin API key expires within 30 days",
    None,
));
pub(super) const RESOURCES_NOT_KEPT: SourceIssue =
    SourceIssue::of_source(&IssueDetails::of_source(
        &finding::RESOURCES_NOT_KEPT,
        "no source backs up NeuVector's custom resources and CRDs",
        None,
    ));
pub(super) const SECRET_ALERT: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::SECRET_ALERT,
    "NeuVector generated its store Secret and shows an alert to back it up; the backups already \
     contain it",
    None,
));
pub(super) const SECRET_ROTATED: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::SECRET_ROTATED,
    "the store Secret has a new key; the backup contains all keys",
    None,
));
pub(super) const NO_RESOURCES: SourceIssue = SourceIssue::of_source(&IssueDetails::of_source(
    &finding::NO_RESOURCES,
    "no NeuVector policy is managed by custom resources",
    None,
));

pub(super) const ALL: [SourceIssue; 20] = [
    SECRET_REPLACED,
    SECRET_DELETED,
    SECRET_WRONG,
    SECRET_MISSING,
    SECRET_UNREAD,
    SECRET_SHORT,
    DAMAGED,
    WEBHOOKS_DOWN,
    WEBHOOKS_UNCHECKED,
    OLD,
    OTHER_BUILD,
    SHORT,
    LOST,
    SLOW,
    NO_ADMIN_KEY,
    ADMIN_KEY_ENDS,
    RESOURCES_NOT_KEPT,
    SECRET_ALERT,
    SECRET_ROTATED,
    NO_RESOURCES,
];
