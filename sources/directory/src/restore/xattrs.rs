//! Compares and removes extended attributes during a restore.
//!
//! Only portable attributes are managed. Others, such as security labels, are assigned by the host.

use std::os::fd::AsFd;

use backup::source::Attribute;
use bundle::Item;
use rustix::io::Errno;

use super::error::ObserveError;
use super::privileges::ProcessPrivileges;
use super::write_records::UnappliedAttributes;
use crate::{attributes_of, platform};

/// POSIX ACL attributes.
const ACL_ATTRIBUTES: [&[u8]; 2] = [b"system.posix_acl_access", b"system.posix_acl_default"];
/// The file capabilities attribute, which only root can set.
const CAPABILITIES: &[u8] = b"security.capability";

fn is_acl(name: &[u8]) -> bool {
    ACL_ATTRIBUTES.contains(&name)
}

/// Returns whether the attribute is portable and this process may set it.
fn is_managed(name: &[u8], privileges: ProcessPrivileges) -> bool {
    platform::supports_attribute(name)
        && (name.starts_with(b"user.")
            || is_acl(name)
            || (privileges.owners && name == CAPABILITIES))
}

/// Returns whether the extended attributes match, ignoring those that could not be set.
pub(super) fn are_equal(
    item: &Item,
    fd: impl AsFd,
    unapplied: &UnappliedAttributes,
    privileges: ProcessPrivileges,
) -> Result<bool, ObserveError> {
    let existing = attributes_of(&fd).map_err(|_| std::io::Error::other("attributes"))?;
    let has = |name: &[u8]| existing.iter().any(|found| found.name == name);
    // Not every file system supports ACLs.
    let is_possible = |name: &[u8]| {
        !is_acl(name) || has(name) || rustix::fs::fgetxattr_query(&fd, name) != Err(Errno::NOTSUP)
    };
    let wanted = item.xattrs.iter().map(|x| (&x.name[..], &x.value[..]));
    let wanted = wanted.filter(|(name, _)| is_possible(name));
    let found = existing.iter().map(|a: &Attribute| (&a.name[..], &a.value[..]));
    let comparable = |(name, _): &(&[u8], &[u8])| {
        is_managed(name, privileges) && !unapplied.attributes.contains(*name)
    };
    Ok(wanted.filter(comparable).eq(found.filter(comparable)))
}

/// Describes the differences. Only names are shown, because values are content.
pub(super) fn changes(
    existing: &[Attribute],
    item: &Item,
    privileges: ProcessPrivileges,
) -> Vec<String> {
    let mut changes = Vec::new();
    for wanted in item.xattrs.iter().filter(|wanted| is_managed(&wanted.name, privileges)) {
        let found = existing.iter().find(|found| found.name == wanted.name[..]);
        if found.is_none_or(|found| found.value != wanted.value[..]) {
            let name = String::from_utf8_lossy(&wanted.name);
            changes.push(format!("set extended attribute {name}"));
        }
    }
    for found in extra_attributes(existing, item, privileges) {
        let name = String::from_utf8_lossy(&found.name);
        changes.push(format!("remove extended attribute {name}"));
    }
    changes
}

/// Returns the existing attributes that the item does not have.
fn extra_attributes<'t>(
    existing: &'t [Attribute],
    item: &Item,
    privileges: ProcessPrivileges,
) -> impl Iterator<Item = &'t Attribute> {
    let own = existing.iter().filter(move |found| is_managed(&found.name, privileges));
    own.filter(|found| item.xattrs.iter().all(|wanted| wanted.name[..] != found.name))
}

/// Removes attributes that the item does not have. They may have been inherited from a parent
/// directory.
pub(super) fn remove_extra(
    fd: impl AsFd,
    item: &Item,
    privileges: ProcessPrivileges,
) -> rustix::io::Result<()> {
    let Ok(existing) = attributes_of(&fd) else { return Ok(()) };
    for attribute in extra_attributes(&existing, item, privileges) {
        rustix::fs::fremovexattr(&fd, &attribute.name[..])?;
    }
    Ok(())
}
