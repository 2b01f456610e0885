//! Chooses the format of a backup's config bundle. Versions 4 and 5 only save space, so a backup
//! that would gain little keeps a format that older releases can read.

use proto_types::BundleFormat;

use crate::items::secret_objects::is_helm_secret;
use crate::source::{Entry, StorageClass};

/// Minimum size of the entries that benefit from a newer format, for that format to be used.
const BENEFITING_BYTES_MIN: u64 = 256 << 10;

/// Returns the format for a bundle with these entries, which is at most `newest`.
pub(super) fn choose<'a>(
    newest: BundleFormat,
    entries: impl Iterator<Item = &'a Entry>,
) -> BundleFormat {
    let (mut objects, mut helm_releases) = (0, 0);
    for entry in entries {
        match entry.place {
            StorageClass::Config if entry.kind.shares_dictionary() => objects += entry.size,
            StorageClass::Secret if is_helm_secret(&entry.path) => helm_releases += entry.size,
            _ => {}
        }
    }
    if newest >= BundleFormat::V5 && helm_releases >= BENEFITING_BYTES_MIN {
        tracing::info!(
            "this backup stores Helm releases without their base64 encoding; version 0.2.0 and \
             older cannot read it, or later backups that reuse its data"
        );
        BundleFormat::V5
    } else if newest >= BundleFormat::V4 && objects >= BENEFITING_BYTES_MIN {
        tracing::info!(
            "this backup uses compression dictionaries; versions older than 0.2.0 cannot read it, \
             or later backups that reuse its data"
        );
        BundleFormat::V4
    } else {
        newest.min(BundleFormat::V3)
    }
}

#[cfg(test)]
mod tests {
    use bundle::ItemKind;
    use proto_types::BundleFormat::{V2, V3, V4, V5};

    use super::*;
    use crate::source::EntryAttributes;

    #[test]
    fn newer_formats_are_used_only_where_they_help() {
        let helm = ("core/Secret/shop/sh.helm.release.v1.web.v1", StorageClass::Secret);
        let secret = ("core/Secret/shop/db", StorageClass::Secret);
        let map = ("core/ConfigMap/shop/web", StorageClass::Config);
        for ((path, place), size, newest, expected) in [
            (helm, BENEFITING_BYTES_MIN, V5, V5),
            (helm, BENEFITING_BYTES_MIN - 1, V5, V3),
            (helm, BENEFITING_BYTES_MIN, V4, V3),
            (secret, BENEFITING_BYTES_MIN, V5, V3),
            (map, BENEFITING_BYTES_MIN, V5, V4),
            (map, BENEFITING_BYTES_MIN - 1, V5, V3),
            (map, BENEFITING_BYTES_MIN, V2, V2),
        ] {
            let entry = Entry {
                path: path.into(),
                kind: ItemKind::Object,
                size,
                attributes: EntryAttributes::PRIVATE,
                version: None,
                place,
                atomic_group: None,
            };
            assert_eq!(choose(newest, [entry].iter()), expected, "{path}, {size}, {newest:?}");
        }
    }
}
