//! Renders the items that differ between two backups as diff lines. Determines which contents are
//! needed, fetches them a few megabytes at a time, and passes them to the renderer of each source
//! kind.

use std::collections::{BTreeSet, HashSet};

use backup::diff::field_managers::ChangeAttribution;
use backup::diff::{
    ContentComparison, DiffContext, DiffRenderer, DifferingItem, FILE_RENDERER, HIDDEN,
    ItemPlaintext, RenderedChange, sizes,
};
use backup::history::item_comparison::is_key;
use backup::history::items::find;
use backup::history::{HistoryReader, ItemChangeKind, ItemPair};
use backup::opened::BackupReadError;
use backup::store::BackupInfo;
use bundle::{Item, ItemKey, ItemKind};
use proto_types::{ByteCount, Sequence};
use source_http::is_snapshot;

use crate::KINDS;

/// Maximum content size for a line diff. No Kubernetes object is larger.
pub const TEXT_BYTES_MAX: u64 = 2 << 20;
/// Maximum size for comparing contents that are encrypted with different keys.
const COMPARED_BYTES_MAX: u64 = 32 << 20;
/// Maximum size of a snapshot that is opened for a diff.
pub(crate) const CONTEXT_BYTES_MAX: u64 = 64 << 20;
/// Size of one fetch batch, unless a single item is larger.
const BATCH_BYTES: u64 = 16 << 20;
/// Maximum number of jobs in one batch. Their contents fit in one request.
const BATCH_JOBS: usize = 2048;
/// Maximum total bytes fetched by one call.
const ALL_BYTES_MAX: u64 = 1 << 30;

/// One of the two backups in a comparison.
#[derive(Clone, Copy)]
pub struct ComparedBackup<'a> {
    pub reader: &'a HistoryReader<'a>,
    pub info: &'a BackupInfo,
    /// Context items that rendering needs in addition to the differing ones, sorted.
    pub beside: &'a [Item],
}

/// The differences between an older and a newer backup.
pub struct BackupComparison<'a> {
    /// The older and the newer backup.
    pub sides: [ComparedBackup<'a>; 2],
    /// The differing items, in key order.
    pub pairs: &'a [ItemPair],
}

/// Controls the level of detail.
#[derive(Debug, Clone, Copy, Default)]
pub struct DiffDetail {
    /// Do not truncate the number or length of lines.
    pub is_full: bool,
    /// Determine each item's group.
    pub assigns_groups: bool,
    /// Show the contents of added and deleted Kubernetes objects.
    pub shows_contents: bool,
}

fn diff_renderers() -> impl Iterator<Item = &'static DiffRenderer> {
    KINDS.into_iter().filter_map(|kind| kind.diff_renderer)
}

fn key_in(source: &str, path: &str) -> ItemKey {
    ItemKey { source: source.to_owned(), path: path.as_bytes().to_vec() }
}

/// Returns the context items that are needed to render `pairs`, sorted.
pub(super) fn context_items<'i>(
    pairs: &[ItemPair],
    get: impl Fn(&ItemKey) -> Option<&'i Item>,
) -> Vec<Item> {
    let items = pairs.iter().flat_map(ItemPair::sides).flatten();
    let sources: BTreeSet<&str> = items.map(|item| item.key.source.as_str()).collect();
    let names: BTreeSet<&str> = diff_renderers().flat_map(|of| of.beside).copied().collect();
    let mut found = Vec::new();
    for source in sources {
        let Some(root) = get(&key_in(source, "")).filter(|root| root.kind == ItemKind::Record)
        else {
            continue;
        };
        found.push(root.clone());
        found.extend(names.iter().filter_map(|name| get(&key_in(source, name))).cloned());
    }
    found
}

/// A pair whose content must be fetched.
struct DiffTask<'a> {
    /// Index of the pair in its comparison.
    place: usize,
    pair: &'a ItemPair,
    is_key: bool,
    /// Whether the contents are compared, rather than read only to determine the item's group.
    is_compared: bool,
}

impl<'a> DiffTask<'a> {
    /// Returns the items to fetch, each with its side.
    fn needs(&self) -> impl Iterator<Item = (usize, &'a Item)> + use<'a> {
        let sides = self.pair.sides().into_iter().enumerate();
        let existing: Vec<_> = sides.filter_map(|(side, item)| Some((side, item?))).collect();
        let skipped = if self.is_compared { 0 } else { existing.len() - 1 };
        existing.into_iter().skip(skipped)
    }
}

/// Pairs of one source and one comparison, which one renderer handles together.
struct DiffJob<'a> {
    number: usize,
    sides: [ComparedBackup<'a>; 2],
    diff_renderer: &'static DiffRenderer,
    roots: [Option<&'a Item>; 2],
    /// Context files, each with its side.
    beside: Vec<(usize, &'static str, &'a Item)>,
    tasks: Vec<DiffTask<'a>>,
    /// Total content size of the tasks.
    bytes: u64,
}

impl DiffJob<'_> {
    fn all_bytes(&self) -> u64 {
        self.bytes + self.beside.iter().map(|(.., item)| item.size).sum::<u64>()
    }
}

/// Renders each pair of each comparison. If there is too much to fetch, only the first pairs get
/// diff lines.
///
/// Fails if the coordinators are unreachable. Damaged or pruned content is reported in the result
/// instead.
#[proto::boxed]
pub async fn render_changes(
    all: &[BackupComparison<'_>],
    detail: DiffDetail,
) -> Result<Vec<Vec<RenderedChange>>, BackupReadError> {
    // An item that is a key in any of these backups is treated as a key in all of them.
    let items = all.iter().flat_map(|of| of.pairs).flat_map(ItemPair::sides).flatten();
    let keys: HashSet<&ItemKey> = items.filter(|item| is_key(item)).map(|item| &item.key).collect();
    let (mut rendered, mut jobs) = (Vec::new(), Vec::new());
    for (number, comparison) in all.iter().enumerate() {
        rendered.push(plan(number, comparison, (&keys, detail), &mut jobs));
    }
    let (mut batch, mut bytes, mut left) = (Vec::new(), 0, ALL_BYTES_MAX);
    for job in jobs {
        let Some(rest) = left.checked_sub(job.all_bytes()) else {
            let limit = ByteCount::new(ALL_BYTES_MAX);
            for task in job.tasks.iter().filter(|task| task.is_compared) {
                let note = format!("not compared: more than {limit} changed; select fewer items");
                rendered[job.number][task.place].note = Some(note);
            }
            continue;
        };
        (left, bytes) = (rest, bytes + job.all_bytes());
        batch.push(job);
        if bytes >= BATCH_BYTES || batch.len() == BATCH_JOBS {
            run(&std::mem::take(&mut batch), detail, &mut rendered).await?;
            bytes = 0;
        }
    }
    run(&batch, detail, &mut rendered).await?;
    for (comparison, rendered) in all.iter().zip(&mut rendered) {
        for (pair, rendered) in comparison.pairs.iter().zip(rendered) {
            rendered.add_attributes(pair.attribute_lines());
            if pair.change == ItemChangeKind::Added {
                rendered.attribution = ChangeAttribution::of_added(&pair.item.field_managers);
            }
        }
    }
    Ok(rendered)
}

/// Renders each pair from the manifests alone, and adds jobs for the pairs whose content is needed.
fn plan<'a>(
    number: usize,
    BackupComparison { sides, pairs }: &BackupComparison<'a>,
    (keys, detail): (&HashSet<&ItemKey>, DiffDetail),
    jobs: &mut Vec<DiffJob<'a>>,
) -> Vec<RenderedChange> {
    let mut all = Vec::with_capacity(pairs.len());
    for (place, pair) in pairs.iter().enumerate() {
        let sources =
            [pair.before.as_ref().unwrap_or(&pair.item), &pair.item].map(|of| &of.key.source);
        let roots = [0, 1].map(|side| find(sides[side].beside, &key_in(sources[side], "")));
        let root = roots[1].or(roots[0]);
        let is_known =
            |of: &&DiffRenderer| pair.sides().iter().flatten().all(|item| (of.knows)(item, root));
        let diff_renderer = diff_renderers().find(is_known);
        let is_key_there = |side: &ComparedBackup<'_>| {
            let backup = side.reader.through;
            // A safety file stores its keys together with all other data.
            backup.is_safety_file()
                || find(&backup.manifest().items, &pair.item.key).is_some_and(is_key)
        };
        let is_key = pair.sides().iter().flatten().any(|item| keys.contains(&item.key))
            || sides.iter().any(is_key_there)
            // The files next to a server's snapshot hold its keys. An item that used to be of
            // another kind is also treated as a key.
            || diff_renderer.is_none()
                && (root.is_some() || pair.sides().iter().flatten().any(|item| has_renderer(item, root)));
        let (mut rendered, is_compared) =
            render_from_manifest(pair, diff_renderer.is_some(), is_key, root.is_some());
        let is_whole = pair.before.is_none() && matches!(pair.item.kind, ItemKind::Object);
        let is_compared = is_compared || detail.shows_contents && is_whole;
        let diff_renderer = diff_renderer.unwrap_or(&FILE_RENDERER);
        if detail.assigns_groups {
            rendered.home = (diff_renderer.home)(&pair.item, &[]);
        }
        let mut beside = Vec::new();
        for (side, name) in
            (0..2).flat_map(|side| diff_renderer.beside.iter().map(move |of| (side, *of)))
        {
            let item = find(sides[side].beside, &key_in(sources[side], name));
            beside.extend(item.map(|item| (side, name, item)));
        }
        let large = beside.iter().find(|(.., item)| is_compared && item.size > CONTEXT_BYTES_MAX);
        let group_needs_content =
            detail.assigns_groups && diff_renderer.home_reads && pair.item.size <= TEXT_BYTES_MAX;
        if let Some((_, name, item)) = large {
            rendered.note =
                Some(format!("{name} is too large to compare ({})", ByteCount::new(item.size)));
        } else if is_compared || group_needs_content {
            let task = DiffTask { place, pair, is_key, is_compared };
            let bytes = task.needs().map(|(_, item)| item.size).sum();
            let has_room = |job: &&mut DiffJob<'a>| {
                job.number == number
                    && std::ptr::eq(job.diff_renderer, diff_renderer)
                    && job.tasks[0].pair.item.key.source == pair.item.key.source
                    && job.bytes + bytes <= BATCH_BYTES
            };
            // Mounts are interleaved with secrets, and the snapshot should be opened only once for
            // all of them.
            if let Some(job) = jobs.iter_mut().rev().take(KINDS.len()).find(has_room) {
                job.bytes += bytes;
                job.tasks.push(task);
            } else {
                let (sides, tasks) = (*sides, vec![task]);
                jobs.push(DiffJob { number, sides, diff_renderer, roots, beside, tasks, bytes });
            }
        }
        all.push(rendered);
    }
    all
}

fn has_renderer(item: &Item, root: Option<&Item>) -> bool {
    diff_renderers().any(|of| (of.knows)(item, root))
}

/// Renders a pair without reading its content, and returns whether to read it.
///
/// `has_renderer` means that the source kind has a renderer for the item. `is_of_server` means
/// that the source has a root record.
fn render_from_manifest(
    pair: &ItemPair,
    has_renderer: bool,
    is_key: bool,
    is_of_server: bool,
) -> (RenderedChange, bool) {
    let note_only = |comparison, note: &str| (RenderedChange::with_note(comparison, note), false);
    let bare = |comparison| RenderedChange { likeness: comparison, ..RenderedChange::default() };
    let (Some(old), new) = (&pair.before, &pair.item) else {
        return (RenderedChange::default(), false);
    };
    let is_reencrypted = pair.change == ItemChangeKind::Sealed;
    let (largest, sizes) = (old.size.max(new.size), sizes([old.size, new.size]));
    match new.kind {
        _ if pair.change == ItemChangeKind::Attributes => (bare(ContentComparison::Same), false),
        ItemKind::Record if old.kind != new.kind => (RenderedChange::default(), false),
        ItemKind::Record if has_renderer => (RenderedChange::default(), true),
        ItemKind::Record if new.key.path.is_empty() => (bare(ContentComparison::Restless), false),
        ItemKind::Record => note_only(ContentComparison::Differs, "value differs (hidden)"),
        _ if !old.kind.is_bytes() || !new.kind.is_bytes() => (RenderedChange::default(), false),
        _ if is_of_server && is_snapshot(new) => {
            note_only(ContentComparison::Restless, "snapshot file, which differs in every backup")
        }
        _ if is_reencrypted && largest > COMPARED_BYTES_MAX => note_only(
            ContentComparison::Unknown,
            &format!("not compared: large, and encrypted with different keys; {sizes}"),
        ),
        _ if is_reencrypted => (bare(ContentComparison::Unknown), true),
        _ if is_key && !has_renderer => note_only(ContentComparison::Differs, HIDDEN),
        _ if largest > TEXT_BYTES_MAX => (too_large(old.size, new.size), false),
        _ => (RenderedChange::default(), true),
    }
}

fn too_large(old: u64, new: u64) -> RenderedChange {
    let note = format!("content differs, too large for a line diff; {}", sizes([old, new]));
    RenderedChange::with_note(ContentComparison::Differs, note)
}

/// An item's content, or the backup from which it could not be read and the reason.
type FetchedContent = Result<ItemPlaintext, (Sequence, String)>;

/// Fetches the contents for `jobs`: for each job, first its context files and then the items of its
/// tasks.
async fn fetch(jobs: &[DiffJob<'_>]) -> Result<Vec<FetchedContent>, BackupReadError> {
    let mut wanted: Vec<(ComparedBackup<'_>, &Item)> = Vec::new();
    for job in jobs {
        let beside = job.beside.iter().map(|(side, _, item)| (*side, *item));
        let needs = beside.chain(job.tasks.iter().flat_map(DiffTask::needs));
        wanted.extend(needs.map(|(side, item)| (job.sides[side], item)));
    }
    let mut fetched: Vec<Option<FetchedContent>> = wanted.iter().map(|_| None).collect();
    while let Some(next) = fetched.iter().position(Option::is_none) {
        let reader = wanted[next].0.reader;
        let places = (next..wanted.len()).filter(|at| std::ptr::eq(wanted[*at].0.reader, reader));
        let places: Vec<usize> = places.collect();
        let items: Vec<_> = places.iter().map(|at| (wanted[*at].0.info, wanted[*at].1)).collect();
        for (at, content) in places.into_iter().zip(reader.contents(&items).await?) {
            fetched[at] = Some(content.map_err(|reason| (wanted[at].0.info.sequence, reason)));
        }
    }
    Ok(fetched.into_iter().flatten().collect())
}

/// Runs `jobs` and stores their results in `all`.
async fn run(
    jobs: &[DiffJob<'_>],
    detail: DiffDetail,
    all: &mut [Vec<RenderedChange>],
) -> Result<(), BackupReadError> {
    let mut fetched = fetch(jobs).await?.into_iter();
    let (mut works, mut places) = (Vec::new(), Vec::new());
    for job in jobs {
        let mut beside = [0, 1].map(|side| {
            DiffContext::new(job.roots[side], job.sides[side].reader.through.external_keys())
        });
        let mut lacking = None;
        for ((side, name, _), content) in job.beside.iter().zip(&mut fetched) {
            match content {
                Ok(content) => beside[*side].files.push((*name, content)),
                Err(unread) => lacking = Some(unread),
            }
        }
        let mut differing = Vec::new();
        for task in &job.tasks {
            let rendered = &mut all[job.number][task.place];
            let own: Vec<FetchedContent> = fetched.by_ref().take(task.needs().count()).collect();
            let own: Result<Vec<ItemPlaintext>, _> = own.into_iter().collect();
            let mut own = match lacking.clone().map_or(own, Err) {
                Ok(own) => own,
                Err((sequence, reason)) => {
                    if task.is_compared {
                        rendered.note =
                            Some(format!("cannot read it from backup {sequence}: {reason}"));
                        rendered.unread = Some((sequence, reason));
                    }
                    continue;
                }
            };
            let item = &task.pair.item;
            if let Some(newest) = own.last().filter(|_| detail.assigns_groups) {
                rendered.home = (job.diff_renderer.home)(item, newest);
            }
            if task.is_compared && own.len() == 1 {
                let absent_side = usize::from(task.pair.change == ItemChangeKind::Deleted);
                own.insert(absent_side, ItemPlaintext::default());
            }
            let Ok(contents) = <[ItemPlaintext; 2]>::try_from(own) else { continue };
            if item.kind != ItemKind::Record && contents[0] == contents[1] {
                rendered.likeness = ContentComparison::Same;
            } else if item.size > TEXT_BYTES_MAX {
                *rendered = RenderedChange {
                    home: rendered.home.clone(),
                    ..too_large(item.size, item.size)
                };
            } else {
                let old = task.pair.before.as_ref();
                differing.push(DifferingItem {
                    item: item.clone(),
                    old_field_managers: old
                        .map(|old| old.field_managers.clone())
                        .unwrap_or_default(),
                    contents,
                    is_key: task.is_key,
                });
                places.push((job.number, task.place));
            }
        }
        if !differing.is_empty() {
            works.push((job.diff_renderer, differing, beside));
        }
    }
    let Some(first) = jobs.first() else { return Ok(()) };
    let results = first.sides[0].reader.through.env().blocking("format changes", move || {
        let results =
            works.iter().flat_map(|(of, differing, beside)| (of.render)(differing, beside));
        results.map(|rendered| rendered.finished(detail.is_full)).collect::<Vec<_>>()
    });
    for ((number, place), result) in places.into_iter().zip(results.await?) {
        let rendered = &mut all[number][place];
        *rendered = RenderedChange { home: std::mem::take(&mut rendered.home), ..result };
    }
    Ok(())
}
