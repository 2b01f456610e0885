//! Requires a confirmed fingerprint before a backup of unverified origin is written from a bucket to
//! a cluster or server. Anyone who can write to the bucket can encrypt a backup for the public
//! recovery key.

use backup::OpenedBackup;
use backup::text::escape::plain;
use bundle::BundleOrigin;
use proto_types::Code;

use super::{RestoreContext, RestoreMode};
use crate::backup::items::targets::has_server;
use crate::{Error, Result};

/// Compares the backup's signer with the fingerprint that the user confirms. Fails if they differ, or
/// if a confirmation is required and missing.
pub(super) fn confirm(context: &RestoreContext<'_>, opened: &mut OpenedBackup) -> Result<()> {
    let is_required = context.session.bucket().is_some()
        && !context.backup.is_file()
        && context.request.mode == RestoreMode::Apply
        && has_server(&context.request.targets)
        && opened.origin() != BundleOrigin::Proven;
    let (backup, signer) = (plain(&opened.info().id().to_string()), opened.signer().fingerprint());
    match context.observer.confirmed_fingerprint(opened, is_required)? {
        Some(given) if !opened.confirm_signer(given) => Err(Error::new(
            Code::WrongKey,
            format!("nothing was restored: {backup} is signed by key {signer}, not {given}"),
        )
        .with_remedy(
            "check that the fingerprint is of this cluster, and that its agent has not had new \
             keys since. Otherwise the backup is forged: select an earlier one",
        )),
        None if is_required => Err(Error::usage(format!(
            "nothing was restored: the origin of {backup} is unverified, and anyone who can write \
             to the bucket could have forged it. It is signed by key {signer}"
        ))
        .with_remedy(
            "pass --fingerprint with the fingerprint that you saved from `strongroom cluster show \
             -o wide` or `strongroom agent keys`, or pass the cluster key with --kek. To inspect \
             the backup first, use --diff or --to DIR",
        )),
        _ => Ok(()),
    }
}
