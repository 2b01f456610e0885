//! Lists, searches and displays the items of one backup. Secret values are returned only after the
//! coordinators have recorded that in the audit log.

use std::collections::BTreeSet;

use backup::OpenedBackup;
use backup::diff::RenderedChange;
use backup::history::item_comparison::is_key;
use backup::history::items::find;
use backup::items::content_query::ContentQuery;
use backup::items::document::{DocumentBody, ItemDocument, SecretDisplay};
use backup::restore::incomplete_sources;
use backup::store::{BackupInfo, BackupSelector};
use bundle::{Item, ItemKey};
use proto::v1;
use proto::v1::audit_client::AuditClient;
use proto::v1::record_backup_use_request::Usage;
use sources::documents;
use sources::history::TEXT_BYTES_MAX;

use super::{targets, tree};
use crate::backup::{BackupKey, BackupRef, ItemId, Repository, TreeEntry, TrustView, status_word};
use crate::{Client, Observer, Result};

/// Maximum content that a search holds in memory, and that it reads in total.
const SEARCH_BATCH_BYTES: u64 = 16 << 20;
const SEARCH_BYTES_MAX: u64 = 256 << 20;

/// A decrypted backup. It holds a read lease until it is dropped or closed.
pub struct BackupBrowser {
    client: Client,
    opened: OpenedBackup,
    entries: Vec<TreeEntry>,
    /// The items that the newest backup stores as keys. Their older versions are secret too.
    newest_keys: BTreeSet<ItemKey>,
}

/// An item's content as text.
#[derive(Debug, Default)]
pub struct ItemText {
    pub text: String,
    /// The file extension that identifies the syntax, or empty for plain text.
    pub extension: String,
    /// Whether the item has secret values, hidden or not.
    pub has_secrets: bool,
    /// The reason why the content was not read. The text is then empty.
    pub unavailable: Option<String>,
}

impl ItemText {
    fn of(ItemDocument { body, has_secrets }: ItemDocument, key: &ItemKey) -> Self {
        let path = String::from_utf8_lossy(&key.path);
        let (text, extension, unavailable) = match body {
            DocumentBody::Fields(fields) => (
                serde_saphyr::to_string(&fields).unwrap_or_else(|_| format!("{fields:#}")),
                "yaml",
                None,
            ),
            DocumentBody::Text(text) => (text, path.rsplit(['.', '/']).next().unwrap_or(""), None),
            DocumentBody::Description(text) => (format!("[{text}]"), "", None),
            DocumentBody::Unavailable(reason) => (String::new(), "", Some(reason)),
        };
        Self { text, extension: extension.to_owned(), has_secrets, unavailable }
    }
}

/// The difference between two versions of an item.
#[derive(Debug)]
pub struct ItemDiff {
    /// The complete diff. It has a note instead of lines if the versions cannot be compared.
    pub rendered: RenderedChange,
    /// Whether either version has secret values, hidden or not.
    pub has_secrets: bool,
}

/// The items that match a search.
pub struct SearchResult<'a> {
    /// In tree order.
    pub entries: Vec<&'a TreeEntry>,
    /// Number of items whose content was too large or could not be read.
    pub unsearched: usize,
}

impl Client {
    /// Decrypts a backup with whichever key belongs to its cluster.
    #[proto::boxed]
    pub async fn browse(&self, backup: &BackupRef, keys: &[BackupKey]) -> Result<BackupBrowser> {
        let newest_keys = self.repository().newest_keys(backup, keys).await?;
        let opened = self.open_backup((&backup.cluster, backup.selector()), keys).await?;
        let entries = tree::entries(&opened.manifest().items);
        Ok(BackupBrowser { client: self.clone(), opened, entries, newest_keys })
    }

    /// Records in the audit log that a backup's secret values are about to be shown.
    pub(crate) async fn record_reveal(&self, info: &BackupInfo) -> Result<()> {
        let request = v1::RecordBackupUseRequest {
            write_id: Some(self.next_write_id()),
            cluster_id: info.cluster.as_bytes().to_vec().into(),
            sequence: info.sequence.get(),
            usage: Some(Usage::Reveal(v1::RevealUse {})),
        };
        let recorded = rpc!(self, "writing the audit log", AuditClient::record_backup_use, request);
        recorded.await.map(drop).map_err(|error| error.during("cannot reveal secret values"))
    }
}

impl Repository {
    /// Returns the keys in the cluster's newest backup, if that is another one and is readable.
    pub(crate) async fn newest_keys(
        &self,
        backup: &BackupRef,
        keys: &[BackupKey],
    ) -> Result<BTreeSet<ItemKey>> {
        let newest = self.get_backup(&backup.cluster, BackupSelector::Newest).await?.sequence;
        if backup.sequence.is_none_or(|sequence| sequence.get() == newest) {
            return Ok(BTreeSet::new());
        }
        let open = async {
            let located =
                self.locate(&backup.cluster, BackupSelector::Newest, v1::ReadPurpose::Read);
            located.await?.open_with_any(keys, self.session()).await
        };
        match open.await {
            Ok(newest) => Ok(newest
                .manifest()
                .items
                .iter()
                .filter(|it| is_key(it))
                .map(|it| it.key.clone())
                .collect()),
            Err(error) if error.code().is_retryable() => Err(error),
            // An older backup must stay readable if the newest is damaged or has other keys.
            Err(_) => Ok(BTreeSet::new()),
        }
    }
}

impl BackupBrowser {
    /// Returns the backup's ID.
    pub fn id(&self) -> String {
        self.opened.info().id().to_string()
    }

    /// Returns all items, sorted by folder and name.
    pub fn entries(&self) -> &[TreeEntry] {
        &self.entries
    }

    /// Returns the entry of one item. Fails if the backup does not have it.
    pub fn entry(&self, id: &ItemId) -> Result<TreeEntry> {
        self.item(id).map(TreeEntry::of)
    }

    /// Returns how far the backup's origin and freshness are verified.
    pub fn trust(&self) -> TrustView {
        TrustView::of(&self.opened)
    }

    /// Reports a replaced signing key, withheld items and sources that are not complete. For a
    /// signing key that is not pinned, see [`Self::trust`].
    pub fn warn(&self, observer: &dyn Observer) {
        warn_about_backup(&self.opened, observer);
    }

    /// Releases the read lease.
    #[proto::boxed]
    pub async fn close(&self) {
        if let Some(lease) = self.opened.store().lease() {
            lease.release_and_wait().await;
        }
    }

    /// Returns an item's content. `reveal` includes its secret values, and fails unless that is audited.
    #[proto::boxed]
    pub async fn read(&self, id: &ItemId, reveal: bool) -> Result<ItemText> {
        let secrets = if reveal { SecretDisplay::Revealed } else { SecretDisplay::Masked };
        Ok(ItemText::of(self.document(self.item(id)?, false, secrets).await?, id.key()))
    }

    /// Returns an item's content in two backups for a diff. It is empty where the item is absent.
    /// Hidden values have equal placeholders exactly if they are equal.
    #[proto::boxed]
    pub async fn read_pair(
        backups: [&Self; 2],
        id: &ItemId,
        reveal: bool,
    ) -> Result<[ItemText; 2]> {
        let documents = Self::document_pair(backups, id, reveal).await?;
        Ok(documents.map(|it| it.map(|it| ItemText::of(it, id.key())).unwrap_or_default()))
    }

    /// Compares an item in two backups. `reveal` is as for [`Self::read`].
    #[proto::boxed]
    pub async fn diff_pair(backups: [&Self; 2], id: &ItemId, reveal: bool) -> Result<ItemDiff> {
        let documents = Self::document_pair(backups, id, reveal).await?;
        Ok(ItemDiff {
            rendered: DocumentBody::diff(documents.each_ref().map(|it| Some(&it.as_ref()?.body))),
            has_secrets: documents.iter().flatten().any(|it| it.has_secrets),
        })
    }

    async fn document_pair(
        backups: [&Self; 2],
        id: &ItemId,
        reveal: bool,
    ) -> Result<[Option<ItemDocument>; 2]> {
        let secrets = if reveal { SecretDisplay::Revealed } else { SecretDisplay::Fingerprinted };
        let items = backups.map(|backup| backup.item(id).ok());
        let is_key = items.into_iter().flatten().any(is_key);
        let read = async |side: usize| match items[side] {
            Some(item) => backups[side].document(item, is_key, secrets).await.map(Some),
            None => Ok(None),
        };
        Ok(futures::try_join!(read(0), read(1))?.into())
    }

    /// Finds the items whose location has all words of `query` or, with `in_contents`, whose content
    /// has the whole query. Case is ignored. Secret values are never searched.
    #[proto::boxed]
    pub async fn search(&self, query: &str, in_contents: bool) -> Result<SearchResult<'_>> {
        let query = query.to_lowercase();
        let is_named = |entry: &TreeEntry| {
            let location =
                format!("{}/{} {}", entry.folders.join("/"), entry.name, entry.id.name());
            let location = location.to_lowercase();
            query.split_whitespace().all(|word| location.contains(word))
        };
        let mut matches: Vec<bool> = self.entries.iter().map(is_named).collect();
        let (mut pending, mut total, mut unsearched) = (Vec::new(), 0, 0);
        for at in (0..matches.len()).filter(|at| in_contents && !matches[*at]) {
            let item = self.item(&self.entries[at].id)?;
            if item.size > TEXT_BYTES_MAX || total + item.size > SEARCH_BYTES_MAX {
                unsearched += 1;
            } else {
                total += item.size;
                pending.push(((&item.key.source, total / SEARCH_BATCH_BYTES), at, item));
            }
        }
        for batch in pending.chunk_by(|a, b| a.0 == b.0) {
            let items: Vec<&Item> = batch.iter().map(|(.., item)| *item).collect();
            let is_key = |item: &Item| self.newest_keys.contains(&item.key);
            let read =
                documents::read(&self.opened, &items, &is_key, SecretDisplay::Masked).await?;
            for ((_, at, item), document) in batch.iter().zip(read) {
                match document.body {
                    DocumentBody::Unavailable(_) => unsearched += 1,
                    body => {
                        let is_object = targets::object_name(item).is_some();
                        let query = ContentQuery::public(&query);
                        matches[*at] =
                            !documents::matching_fields(&query, is_object, body).is_empty();
                    }
                }
            }
        }
        let entries =
            self.entries.iter().zip(matches).filter_map(|(it, is_match)| is_match.then_some(it));
        Ok(SearchResult { entries: entries.collect(), unsearched })
    }

    /// Returns the `restore` arguments that select one item and its usual target.
    pub fn item_restore_args(&self, id: &ItemId) -> Result<Vec<String>> {
        let item = self.item(id)?;
        let has_children = tree::has_children(&self.opened.manifest().items, item);
        Ok(targets::item_args(item, self.opened.info(), has_children, true))
    }

    /// Returns the `restore` flag of the target that suits one source, or the whole backup.
    pub fn usual_target_flag(&self, source: Option<&str>) -> &'static str {
        let items = self.opened.manifest().items.iter();
        targets::usual_target_flag(
            items.filter(|it| source.is_none_or(|name| it.key.source == name)),
        )
    }

    /// Returns the `restore` arguments that select a folder and its usual target, if there are any.
    pub fn folder_restore_args(&self, folder: &[String]) -> Option<Vec<String>> {
        let entries = self.entries.iter().filter(|entry| entry.folders.starts_with(folder));
        let items: Vec<&Item> = entries.filter_map(|entry| self.item(&entry.id).ok()).collect();
        tree::folder_args(&items, folder.len(), self.opened.info())
    }

    fn item(&self, id: &ItemId) -> Result<&Item> {
        find(&self.opened.manifest().items, id.key()).ok_or_else(|| id.not_found(&self.id()))
    }

    async fn document(
        &self,
        item: &Item,
        is_key: bool,
        secrets: SecretDisplay,
    ) -> Result<ItemDocument> {
        let is_key = |item: &Item| is_key || self.newest_keys.contains(&item.key);
        let document = documents::read(&self.opened, &[item], &is_key, secrets).await?.remove(0);
        if document.has_secrets && secrets == SecretDisplay::Revealed {
            self.client.record_reveal(self.opened.info()).await?;
        }
        Ok(document)
    }
}

/// Reports a replaced signing key, withheld items and sources that are not complete.
pub(crate) fn warn_about_backup(opened: &OpenedBackup, observer: &dyn Observer) {
    // Browsing an older backup needs no note.
    TrustView { newer_seen: None, ..TrustView::of(opened) }.warn_of_problems(observer);
    for source in incomplete_sources(opened) {
        let (name, status) = (&source.source, status_word(&source.state));
        observer.warn(&format!(
            "source {name} has the status {status} in {}: {}",
            opened.info().id(),
            source.reason
        ));
    }
}
