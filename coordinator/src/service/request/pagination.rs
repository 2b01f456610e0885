//! Keyset pagination for list requests.
//!
//! Each row has a sort key, and a page token holds the key of the page's last row. A token is
//! therefore valid on every coordinator and never expires, and added or removed rows do not shift
//! the pages.

use prost::Message;
use proto::ApiError;
use proto::fleet_client::pagination::PageRequest;

use super::convert::invalid;

/// Maximum number of rows per page.
const ROWS_MAX: usize = proto::fleet_client::pagination::ROWS_MAX as usize;
/// A page ends with the row that takes its size over this limit. Clients accept 4 MiB.
const BYTES_MAX: usize = 1 << 20;

/// A row's sort key. Its parts are compared in order.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PageSortKey(Vec<u8>);

impl PageSortKey {
    pub(crate) fn number(self, number: u64) -> Self {
        self.id(&number.to_be_bytes())
    }

    /// Appends bytes, which must have the same length in every row.
    pub(crate) fn id(mut self, id: &[u8]) -> Self {
        self.0.extend(id);
        self
    }

    /// Appends text, which must not contain control characters.
    pub(crate) fn text(self, text: &str) -> Self {
        self.id(text.as_bytes()).id(&[0])
    }
}

/// The parsed pagination parameters of a list request.
#[derive(Debug)]
pub(crate) struct Paginator {
    /// The page size, or `None` for all rows without any limit.
    rows: Option<usize>,
    after: Option<PageSortKey>,
    /// Checksum of the request's filters and sort order.
    question: u32,
}

/// One page of results.
pub(crate) struct Page<M> {
    pub(crate) rows: Vec<M>,
    /// Token for the next page. Empty on the last page.
    pub(crate) next_token: String,
    /// Number of rows across all pages.
    pub(crate) total: u64,
}

impl Paginator {
    pub(crate) fn of(request: &impl PageRequest) -> Result<Self, ApiError> {
        let (size, token) = request.page();
        Self::new(size, token, &request.question())
    }

    /// Parses the page size and token. A token is valid only for the `question` (filters and sort
    /// order) that it was issued for.
    pub(crate) fn new(size: u64, token: &str, question: &impl Message) -> Result<Self, ApiError> {
        let question = crc32c::crc32c(&question.encode_to_vec());
        let rows = usize::try_from(size).ok().filter(|rows| (1..=ROWS_MAX).contains(rows));
        let mut wanted = Self { rows: Some(rows.unwrap_or(ROWS_MAX)), after: None, question };
        if !token.is_empty() {
            let place = token.split_once('.').and_then(|(_, place)| hex::decode(place).ok());
            let place = place.map(PageSortKey).filter(|place| wanted.token(place) == token);
            wanted.after = Some(place.ok_or_else(|| {
                invalid(
                    "page_token: pass the next_page_token of the previous page, unchanged, with \
                     the same filters and order",
                )
            })?);
        }
        Ok(wanted)
    }

    /// Parses a request for a list that older clients use without pagination. A request with
    /// neither a page size nor a token gets all rows.
    pub(crate) fn or_all(request: &impl PageRequest) -> Result<Self, ApiError> {
        let wanted = Self::of(request)?;
        let is_paged = request.page() != (0, "");
        Ok(Self { rows: wanted.rows.filter(|_| is_paged), ..wanted })
    }

    fn token(&self, place: &PageSortKey) -> String {
        format!("{:08x}.{}", crc32c::crc32c_append(self.question, &place.0), hex::encode(&place.0))
    }

    /// Selects the requested page from `rows`, which may be in any order and must have unique sort
    /// keys. Only the rows on the page are converted to messages. `bytes` returns a message's size.
    pub(crate) fn paginate_by<R, M>(
        &self,
        rows: impl IntoIterator<Item = (PageSortKey, R)>,
        mut message: impl FnMut(R) -> M,
        bytes: impl Fn(&M) -> usize,
    ) -> Page<M> {
        let mut rows: Vec<(PageSortKey, R)> = rows.into_iter().collect();
        let total = rows.len() as u64;
        rows.retain(|(place, _)| self.after.as_ref().is_none_or(|after| place > after));
        let left = rows.len();
        if let Some(most) = self.rows.filter(|most| *most < left) {
            rows.select_nth_unstable_by(most, |one, other| one.0.cmp(&other.0));
            rows.truncate(most);
        }
        rows.sort_unstable_by(|one, other| one.0.cmp(&other.0));
        let mut page = Page { rows: Vec::new(), next_token: String::new(), total };
        let (mut filled, mut last) = (0, PageSortKey::default());
        for (place, row) in rows {
            if self.rows.is_some() && filled > BYTES_MAX {
                break;
            }
            let message = message(row);
            filled += bytes(&message);
            page.rows.push(message);
            last = place;
        }
        if page.rows.len() < left {
            page.next_token = self.token(&last);
        }
        page
    }

    /// Like [`Self::paginate_by`], for rows that each convert to one protobuf message.
    pub(crate) fn paginate<R, M: Message>(
        &self,
        rows: impl IntoIterator<Item = (PageSortKey, R)>,
        message: impl FnMut(R) -> M,
    ) -> Page<M> {
        self.paginate_by(rows, message, Message::encoded_len)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::{any, prop, prop_assert, prop_assert_eq, proptest};

    use super::*;

    fn page(rows: &BTreeSet<(u64, String)>, size: u64, token: &str) -> Page<(u64, String)> {
        let wanted = Paginator::new(size, token, &7_u32).unwrap();
        let placed =
            rows.iter().rev().map(|row| (PageSortKey::default().number(row.0).text(&row.1), row));
        wanted.paginate_by(placed, Clone::clone, |row| row.1.len())
    }

    proptest! {
        #[test]
        fn pages_return_each_stable_row_once_in_order(
            stay in prop::collection::btree_set((0..3_u64, "[ab-]{0,3}"), 0..40),
            passing in prop::collection::vec((0..3_u64, "[a-c]{0,3}c"), 0..40),
            size in 1..9_u64,
        ) {
            let (mut seen, mut token, mut passing) = (Vec::new(), String::new(), passing.into_iter());
            loop {
                let rows = stay.iter().cloned().chain(passing.next()).collect();
                let page = page(&rows, size, &token);
                prop_assert!(page.rows.len() as u64 <= size && page.total == rows.len() as u64);
                seen.extend(page.rows.into_iter().filter(|row| stay.contains(row)));
                token = page.next_token;
                if token.is_empty() {
                    break;
                }
            }
            prop_assert_eq!(seen, Vec::from_iter(stay));
        }

        #[test]
        fn pages_refuse_a_token_that_was_changed(at in any::<prop::sample::Index>(), with in any::<char>()) {
            let rows = BTreeSet::from([(1, "a".to_owned()), (1, "b".to_owned())]);
            let token = page(&rows, 1, "").next_token;
            let mut changed: Vec<char> = token.chars().collect();
            changed[at.index(token.len())] = with;
            let changed = String::from_iter(changed);
            prop_assert_eq!(Paginator::new(1, &changed, &7_u32).is_ok(), changed == token);
            prop_assert!(Paginator::new(1, &token, &8_u32).is_err());
        }
    }

    #[test]
    fn pages_are_size_limited_except_for_older_clients() {
        let long: BTreeSet<_> = (0..9).map(|n| (n, "x".repeat(BYTES_MAX / 2 + 1))).collect();
        assert_eq!(page(&long, 9, "").rows.len(), 2);
        let many: BTreeSet<_> = (0..10_000).map(|n| (n, String::new())).collect();
        for size in [0, u64::MAX] {
            assert_eq!(page(&many, size, "").rows.len(), ROWS_MAX);
        }
        let rows = (0..10_000).map(|n| (PageSortKey::default().number(n), "x".repeat(200)));
        let all = Paginator::or_all(&proto::v1::ListHoldsRequest::default())
            .unwrap()
            .paginate(rows, |row| row);
        assert_eq!((all.rows.len(), &*all.next_token), (10_000, ""));
    }
}
