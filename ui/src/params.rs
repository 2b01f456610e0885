//! Query strings, form fields and pagination.

/// The fields of a query string or a form, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Params(Vec<(String, String)>);

impl Params {
    pub(crate) fn parse(encoded: &[u8]) -> Self {
        Self(form_urlencoded::parse(encoded).into_owned().collect())
    }

    /// Returns a field's value, which is empty if the field is absent.
    pub(crate) fn get(&self, name: &str) -> &str {
        self.0.iter().find(|(key, _)| key == name).map_or("", |(_, value)| value)
    }

    /// Returns a field's trimmed value, unless that is empty.
    pub(crate) fn text(&self, name: &str) -> Option<&str> {
        Some(self.get(name).trim()).filter(|value| !value.is_empty())
    }

    /// Returns the words of a field, which commas or spaces separate.
    pub(crate) fn list(&self, name: &str) -> Vec<String> {
        self.get(name).split([',', ' ']).filter(|it| !it.is_empty()).map(str::to_owned).collect()
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.text(name).is_some()
    }

    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(name, _)| name.as_str())
    }

    /// Returns all values of a repeated field.
    pub(crate) fn all(&self, name: &str) -> Vec<&str> {
        self.0.iter().filter(|(key, _)| key == name).map(|(_, value)| value.as_str()).collect()
    }

    /// Replaces a field.
    pub(crate) fn with(mut self, name: &str, value: impl ToString) -> Self {
        self.0.retain(|(key, _)| key != name);
        self.0.push((name.to_owned(), value.to_string()));
        self
    }

    /// Returns `path` with the nonempty fields as its query.
    pub(crate) fn url(&self, path: &str) -> String {
        let fields = self.0.iter().filter(|(_, value)| !value.is_empty());
        match form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish() {
            query if query.is_empty() => path.to_owned(),
            // Slashes need no escaping in a query, and paths are easier to read with them.
            query => format!("{path}?{}", query.replace("%2F", "/")),
        }
    }

    /// Returns the page number, starting at 1.
    pub(crate) fn page(&self) -> usize {
        self.get("page").parse::<u16>().unwrap_or(1).max(1).into()
    }
}

/// The position of one page within a list.
#[derive(Default)]
pub(crate) struct Pager {
    /// The numbers of the first and the last row on the page, starting at 1.
    pub(crate) first: usize,
    pub(crate) last: usize,
    /// `None` if the length of the list is unknown.
    pub(crate) total: Option<usize>,
    pub(crate) previous: Option<String>,
    pub(crate) next: Option<String>,
}

impl Pager {
    /// Returns the rows of the page that `query` selects, or of the last page if there are fewer.
    pub(crate) fn select<'a, T>(
        rows: &'a [T],
        size: usize,
        path: &str,
        query: &Params,
    ) -> (&'a [T], Self) {
        let page = query.page().min(rows.len().div_ceil(size)).max(1);
        let (start, last) = ((page - 1) * size, rows.len().min(page * size));
        let link = |page: usize| query.clone().with("page", page).url(path);
        let previous = (page > 1).then(|| link(page - 1));
        let next = (last < rows.len()).then(|| link(page + 1));
        (
            &rows[start..last],
            Self { first: start + 1, last, total: Some(rows.len()), previous, next },
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_keep_filters_and_stay_in_range() {
        let select = |query: &str| {
            Pager::select(&[1, 2, 3, 4, 5], 2, "/x", &Params::parse(query.as_bytes()))
        };
        let (rows, pager) = select("page=2&q=a%26b");
        assert_eq!((rows, pager.next.as_deref()), (&[3, 4][..], Some("/x?q=a%26b&page=3")));
        assert_eq!((select("page=9").0, select("page=9").1.next), (&[5][..], None));
        assert_eq!((select("page=-1").0, select("page=0").1.previous), (&[1, 2][..], None));
    }
}
