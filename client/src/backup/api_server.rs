//! Serves a backup as a read-only Kubernetes API on loopback. Objects are decrypted when they are
//! requested, and stay in memory.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex};

use backup::OpenedBackup;
use backup::diff::ItemPlaintext;
use backup::history::HistoryReader;
use backup::items::document::SecretDisplay;
use backup::store::BackupSelector;
use backup::text::escape::plain;
use futures::StreamExt;
use proto::serving::loopback::{HttpExchange, HttpResponse, LoopbackServer};
use proto::v1::ReadPurpose;
use proto_types::{Code, LogTime, count, lock};
use source_kubernetes::backup_api::{
    BackupApi, ObjectRequest, Route, kubeconfig, object_sources, read_failure,
};
use tokio::sync::{Semaphore, mpsc};

use crate::backup::items::browse::warn_about_backup;
use crate::backup::{
    BackupKey, BackupLocation, BackupRef, TrustView, backup_not_found_at, open_export_file,
};
use crate::name_list::first_names;
use crate::{Error, Result, Session};

/// Maximum concurrent requests for objects. Each holds all objects of one kind in memory.
const READS_MAX: usize = 4;
/// Maximum content that is kept for later requests. k9s repeats its requests every two seconds.
const CACHE_BYTES_MAX: usize = 128 << 20;

/// Selects the contents of a [`BackupApiServer`].
#[derive(Debug, Clone, Default)]
pub struct ApiServerOptions {
    /// The source to serve. Required if several sources have Kubernetes objects.
    pub source: Option<String>,
    /// The default namespace in the kubeconfig.
    pub namespace: Option<String>,
    /// Serves secret values. With coordinators, starting fails unless that is audited.
    pub include_secrets: bool,
}

/// A backup that is served as a Kubernetes API. It holds a read lease until it is dropped.
pub struct BackupApiServer {
    /// The backup's ID.
    pub backup: String,
    /// The time at which the backup was committed.
    pub committed: LogTime,
    /// The content of a kubeconfig file. It contains the server's token.
    pub kubeconfig: String,
    reader: ObjectReader,
    requests: mpsc::Receiver<HttpExchange>,
    _listener: LoopbackServer,
}

impl BackupApiServer {
    /// Decrypts a backup's manifest and listens on a random port. All warnings are reported now.
    #[proto::boxed]
    pub async fn start(
        session: &Session,
        location: &BackupLocation,
        key: &BackupKey,
        options: &ApiServerOptions,
    ) -> Result<Self> {
        let (mut repository, mut newest_keys) = (None, BTreeSet::new());
        let opened = match location {
            BackupLocation::File { path, partial } => {
                open_export_file(session, path, *partial).await?.open(key, session).await?
            }
            BackupLocation::Fleet { cluster, selector, at } => {
                let repository = repository.insert(session.repository()?);
                let located = repository.locate(cluster, *selector, ReadPurpose::Read).await;
                let located =
                    located.map_err(|error| backup_not_found_at(error, cluster, at.as_ref()))?;
                let opened = located.open(key, session).await?;
                if !options.include_secrets && !matches!(selector, BackupSelector::Newest) {
                    let sequence = Some(opened.info().sequence);
                    let backup = BackupRef { cluster: cluster.clone(), sequence };
                    newest_keys =
                        repository.newest_keys(&backup, std::slice::from_ref(key)).await?;
                }
                opened
            }
        };
        warn_about_backup(&opened, session.observer());
        if let Some(summary) = TrustView::of(&opened).summary() {
            session.observer().note(&summary);
        }
        if !opened.lost().is_empty() {
            session.observer().warn(&format!(
                "omitting {} that the damaged file has lost: {}",
                count(opened.lost().len() as u64, "item"),
                plain(&first_names(opened.lost()))
            ));
        }
        let source = choose_source(&opened, options.source.as_deref())?;
        let secrets =
            if options.include_secrets { SecretDisplay::Revealed } else { SecretDisplay::Masked };
        let api = Arc::new(BackupApi::load(&opened, source, &newest_keys, secrets).await?);
        let backup = opened.info().id().to_string();
        if let Some(namespace) = options.namespace.as_deref().filter(|it| !api.has_namespace(it)) {
            session.observer().warn(&format!(
                "{backup} has no namespace {}. If it was deleted, open the cluster with \
                 --at before-deletion",
                plain(namespace)
            ));
        }
        let (listener, requests) = LoopbackServer::start(session.env()).await.map_err(|error| {
            Error::new(Code::LocalIo, format!("cannot listen on loopback: {error}"))
        })?;
        if let Some(client) = repository.as_ref().and_then(|it| it.client())
            && options.include_secrets
        {
            client.record_reveal(opened.info()).await?;
        }
        if let Some(lease) = opened.store().lease() {
            lease.keep_while_idle();
        }
        Ok(Self {
            kubeconfig: kubeconfig(&listener, &backup, options.namespace.as_deref()),
            backup,
            committed: opened.info().committed_ms,
            reader: ObjectReader {
                opened,
                api,
                cache: Mutex::default(),
                permits: Semaphore::new(READS_MAX),
            },
            requests,
            _listener: listener,
        })
    }

    /// Answers requests until the future is dropped. Failures go to the client that asked, and not
    /// to the observer. The future is not `Send`.
    #[proto::boxed]
    pub async fn serve(&mut self) {
        let (reader, requests) = (&self.reader, &mut self.requests);
        // The server's connection limit bounds the number of waiting requests.
        futures::stream::poll_fn(|context| requests.poll_recv(context))
            .for_each_concurrent(None, |(request, reply)| async move {
                let response = match reader.api.route(&request) {
                    Route::Done(response) => response,
                    Route::Read(objects) => reader.respond(objects).await.unwrap_or_else(|error| {
                        read_failure(&format!("cannot read the backup: {}", error.message()))
                    }),
                };
                // The client may have disconnected.
                drop(reply.send(response));
            })
            .await;
    }
}

/// Returns the requested source, or else the only one with Kubernetes objects.
fn choose_source<'a>(opened: &'a OpenedBackup, requested: Option<&str>) -> Result<&'a str> {
    let (backup, sources) =
        (opened.info().id().to_string(), object_sources(&opened.manifest().items));
    let names = plain(&Vec::from_iter(sources.iter().copied()).join(", "));
    let mut matching = sources.iter().filter(|name| requested.is_none_or(|it| it == **name));
    let error = match (matching.next(), matching.next(), requested) {
        (Some(source), None, _) => return Ok(*source),
        (Some(_), Some(_), _) => Error::usage(format!("{backup} has several Kubernetes sources")),
        (None, _, Some(source)) if !sources.is_empty() => Error::new(
            Code::NothingMatches,
            format!("{backup} has no Kubernetes objects from source {}", plain(source)),
        ),
        (None, ..) => {
            let message = format!("{backup} has no Kubernetes objects");
            return Err(Error::new(Code::NothingMatches, message)
                .with_remedy("list its items with `strongroom backup show`"));
        }
    };
    Err(error.with_remedy(format!("pass --source with one of: {names}")))
}

/// Decrypted items by manifest index.
#[derive(Default)]
struct ContentCache {
    contents: HashMap<usize, Arc<ItemPlaintext>>,
    bytes: usize,
}

impl ContentCache {
    /// Adds an item, and starts over when the cache is full.
    fn insert(&mut self, index: usize, content: Arc<ItemPlaintext>) {
        if self.bytes + content.len() > CACHE_BYTES_MAX {
            *self = Self::default();
        }
        self.bytes += content.len();
        self.contents.insert(index, content);
    }
}

struct ObjectReader {
    opened: OpenedBackup,
    api: Arc<BackupApi>,
    cache: Mutex<ContentCache>,
    permits: Semaphore,
}

impl ObjectReader {
    async fn respond(&self, request: Box<ObjectRequest>) -> Result<HttpResponse> {
        let _permit = self.permits.acquire().await;
        let (contents, api) = (self.read(&request.items()).await?, self.api.clone());
        let respond = move || {
            let contents: Vec<&[u8]> = contents.iter().map(|content| content.as_slice()).collect();
            api.respond(&request, &contents)
        };
        let response = self.opened.env().blocking("format objects", respond).await;
        response.map_err(|error| Error::new(Code::Internal, error.to_string()))
    }

    /// Returns the contents of the items. Fails if one is damaged, so that no list is incomplete.
    async fn read(&self, indexes: &[usize]) -> Result<Vec<Arc<ItemPlaintext>>> {
        let (info, items) = (self.opened.info(), &self.opened.manifest().items);
        let mut contents: Vec<Option<Arc<ItemPlaintext>>> = {
            let cache = lock(&self.cache);
            indexes.iter().map(|index| cache.contents.get(index).cloned()).collect()
        };
        let missing: Vec<usize> = (0..indexes.len()).filter(|at| contents[*at].is_none()).collect();
        let wanted: Vec<_> = missing.iter().map(|at| (info, &items[indexes[*at]])).collect();
        let read = HistoryReader::of(&self.opened).contents(&wanted).await?;
        for (at, content) in missing.into_iter().zip(read) {
            let content = Arc::new(content.map_err(|reason| {
                let path = String::from_utf8_lossy(&items[indexes[at]].key.path);
                Error::new(Code::Damaged, format!("{}: {reason}", plain(&path)))
            })?);
            lock(&self.cache).insert(indexes[at], content.clone());
            contents[at] = Some(content);
        }
        Ok(contents.into_iter().flatten().collect())
    }
}
