//! What can be wrong with a NeuVector.

use super::finding_kinds as finding;
use crate::sources::{Details, Trouble};

pub(super) const SECRET_REPLACED: Trouble = Trouble::of_source(&Details::of_source(
    &finding::SECRET_REPLACED,
    "the store Secret has another key under the same number than the last point had",
    None,
));
pub(super) const SECRET_DELETED: Trouble = Trouble::of_source(&Details::of_source(
    &finding::SECRET_DELETED,
    "the store Secret is gone: the point has that of the one before",
    Some("the store Secret is gone"),
));
pub(super) const SECRET_WRONG: Trouble = Trouble::failure(&Details::of_source(
    &finding::SECRET_WRONG,
    "a key of the store Secret opens none of its fields, or is missing",
    Some("the store Secret does not open the fields"),
));
pub(super) const SECRET_MISSING: Trouble = Trouble::of_source(&Details::of_source(
    &finding::SECRET_MISSING,
    "there is no store Secret, and no point has one",
    Some("there is no store Secret"),
));
pub(super) const SECRET_UNREAD: Trouble = Trouble::of_source(&Details::of_source(
    &finding::SECRET_UNREAD,
    "the agent may not read the store Secret",
    Some("the store Secret may not be read"),
));
pub(super) const SECRET_SHORT: Trouble = Trouble::of_source(&Details::of_source(
    &finding::SECRET_SHORT,
    "the current key of the store Secret is too short: no controller starts with it",
    Some("the store Secret is too short"),
));
pub(super) const DAMAGED: Trouble = Trouble::failure(&Details::of_source(
    &finding::DAMAGED,
    "sealed fields are of no use, whatever the key",
    Some("sealed fields are damaged"),
));
pub(super) const OLD: Trouble = Trouble::of_source(&Details::of_source(
    &finding::OLD,
    "it is older than 5.4.7, and seals under a fixed key (GHSA-h773-7gf7-9m2x)",
    None,
));
pub(super) const OTHER_BUILD: Trouble = Trouble::of_source(&Details::of_source(
    &finding::OTHER_BUILD,
    "fields are under the fixed key of the vendor's build, and were not opened",
    Some("fields under the vendor's fixed key: not opened"),
));
pub(super) const SHORT: Trouble = Trouble::of_source(&Details::of_source(
    &finding::SHORT,
    "each export lacked endpoints that always have a key",
    Some("the export lacks endpoints that always have a key"),
));
pub(super) const LOST: Trouble = Trouble::of_source(&Details::of_source(
    &finding::LOST,
    "each export lacked keys that the REST lists still show",
    Some("the export lacks keys that the REST lists show"),
));
pub(super) const SLOW: Trouble = Trouble::of_source(&Details::of_source(
    &finding::SLOW,
    "each export took as long as one that misses a lock",
    Some("the export took as long as one that misses a lock"),
));
pub(super) const NO_ADMIN_KEY: Trouble = Trouble::of_source(&Details::of_source(
    &finding::NO_ADMIN_KEY,
    "the agent knows no API key that is in the export and may import",
    None,
));
pub(super) const ADMIN_KEY_ENDS: Trouble = Trouble::of_source(&Details::of_source(
    &finding::ADMIN_KEY_ENDS,
    "the admin's API key ends within 30 days",
    None,
));
pub(super) const RESOURCES_NOT_KEPT: Trouble = Trouble::of_source(&Details::of_source(
    &finding::RESOURCES_NOT_KEPT,
    "no source takes its custom resources and their definitions",
    None,
));
pub(super) const SECRET_ALERT: Trouble = Trouble::of_source(&Details::of_source(
    &finding::SECRET_ALERT,
    "NeuVector made the store Secret itself, and asks for a backup of it: the points have it",
    None,
));
pub(super) const SECRET_ROTATED: Trouble = Trouble::of_source(&Details::of_source(
    &finding::SECRET_ROTATED,
    "the store Secret has a new key: the point has all",
    None,
));
pub(super) const NO_RESOURCES: Trouble = Trouble::of_source(&Details::of_source(
    &finding::NO_RESOURCES,
    "none of its policy comes from custom resources",
    None,
));

pub(super) const ALL: [Trouble; 18] = [
    SECRET_REPLACED,
    SECRET_DELETED,
    SECRET_WRONG,
    SECRET_MISSING,
    SECRET_UNREAD,
    SECRET_SHORT,
    DAMAGED,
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
