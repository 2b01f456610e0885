//! Extended attributes of what is restored: which of them belong to a file wherever it is, and so are compared, set
//! and taken away. Others are the machine's to give, as its security labels are.

use std::os::fd::AsFd;

use bundle::Item;
use rustix::io::Errno;

use super::observe::{ObserveError, Rights};
use super::tree::Excuse;
use crate::sources::Attribute;
use crate::sources::directory::attributes_of;

/// Rights beside those of the mode.
const ACCESS_LISTS: [&[u8]; 2] = [b"system.posix_acl_access", b"system.posix_acl_default"];
/// What a program may do without being root; only root gives it.
const CAPABILITIES: &[u8] = b"security.capability";

fn is_access_list(name: &[u8]) -> bool {
    ACCESS_LISTS.contains(&name)
}

/// Whether an attribute is a file's own, and this process may set it.
fn is_own(name: &[u8], rights: Rights) -> bool {
    name.starts_with(b"user.") || is_access_list(name) || (rights.owners && name == CAPABILITIES)
}

/// Whether extended attributes are equal, as far as they could be set.
pub(super) fn are_equal(
    item: &Item,
    fd: impl AsFd,
    excuse: &Excuse,
    rights: Rights,
) -> Result<bool, ObserveError> {
    let there = attributes_of(&fd).map_err(|_| std::io::Error::other("attributes"))?;
    let has = |name: &[u8]| there.iter().any(|found| found.name == name);
    // Not every file system has these lists.
    let is_possible = |name: &[u8]| {
        !is_access_list(name)
            || has(name)
            || rustix::fs::fgetxattr_query(&fd, name) != Err(Errno::NOTSUP)
    };
    let wanted = item.xattrs.iter().map(|x| (&x.name[..], &x.value[..]));
    let wanted = wanted.filter(|(name, _)| is_possible(name));
    let found = there.iter().map(|a: &Attribute| (&a.name[..], &a.value[..]));
    let comparable =
        |(name, _): &(&[u8], &[u8])| is_own(name, rights) && !excuse.attributes.contains(*name);
    Ok(wanted.filter(comparable).eq(found.filter(comparable)))
}

/// What differs, in words. Values are content: only names are told.
pub(super) fn changes(there: &[Attribute], item: &Item, rights: Rights) -> Vec<String> {
    let mut changes = Vec::new();
    for wanted in item.xattrs.iter().filter(|wanted| is_own(&wanted.name, rights)) {
        let found = there.iter().find(|found| found.name == wanted.name[..]);
        if found.is_none_or(|found| found.value != wanted.value[..]) {
            let name = String::from_utf8_lossy(&wanted.name);
            changes.push(format!("set extended attribute {name}"));
        }
    }
    for found in others(there, item, rights) {
        let name = String::from_utf8_lossy(&found.name);
        changes.push(format!("remove extended attribute {name}"));
    }
    changes
}

/// Attributes that are there and that the item does not have.
fn others<'t>(
    there: &'t [Attribute],
    item: &Item,
    rights: Rights,
) -> impl Iterator<Item = &'t Attribute> {
    let own = there.iter().filter(move |found| is_own(&found.name, rights));
    own.filter(|found| item.xattrs.iter().all(|wanted| wanted.name[..] != found.name))
}

/// Takes away attributes that the item does not have. Those of a directory above may have given them.
pub(super) fn remove_others(fd: impl AsFd, item: &Item, rights: Rights) -> rustix::io::Result<()> {
    let Ok(there) = attributes_of(&fd) else { return Ok(()) };
    for attribute in others(&there, item, rights) {
        rustix::fs::fremovexattr(&fd, &attribute.name[..])?;
    }
    Ok(())
}
