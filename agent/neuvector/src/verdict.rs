//! Whether an export is whole, and whether every field of it opens.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{Export, Field, Opener, Seal, Shut};

/// The worst that is to be said of an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum State {
    /// Nothing is known to be missing, and the keys at hand, if there are any, open all that is under a store Secret.
    Whole,
    /// Endpoints are missing.
    Incomplete,
    /// Fields are of no use, whatever key there may be.
    Damaged,
    /// The keys at hand are not all, or not the right ones.
    Unopened,
}

/// What was found of an export.
#[derive(Debug)]
pub struct Verdict {
    /// See [`Export::lacking`].
    pub lacking: Vec<&'static str>,
    /// Every sealed field, and why it does not open if it does not.
    pub fields: Vec<(Field, Option<Shut>)>,
    has_keys: bool,
}

impl Verdict {
    /// Opens every field.
    pub fn of(export: &Export, opener: &mut Opener) -> Self {
        let fields = Field::all(export);
        opener.prepare(&fields);
        let tried = |field: Field| {
            let shut = opener.open(&field).err();
            (field, shut)
        };
        let fields = fields.into_iter().map(tried).collect();
        Self { lacking: export.lacking(), fields, has_keys: !opener.is_empty() }
    }

    /// The fields that do not open.
    pub fn shut(&self) -> impl Iterator<Item = (&Field, Shut)> {
        self.fields.iter().filter_map(|(field, shut)| Some((field, (*shut)?)))
    }

    /// For each key of the store Secret how many fields are under it, and how many of them it opens.
    #[must_use]
    pub fn by_key(&self) -> BTreeMap<u32, (usize, usize)> {
        let mut counts = BTreeMap::<u32, (usize, usize)>::new();
        for (field, shut) in &self.fields {
            if let Seal::Key(number) = field.seal {
                let (all, open) = counts.entry(number).or_default();
                *all += 1;
                *open += usize::from(matches!(shut, None | Some(Shut::Wrapped)));
            }
        }
        counts
    }

    /// How many fields are under the vendor's fixed key.
    #[must_use]
    pub fn under_fixed_key(&self) -> usize {
        self.fields.iter().filter(|(field, _)| field.seal == Seal::Fixed).count()
    }

    /// Whether fields are of no use. So is one that a key does not open which opens others.
    #[must_use]
    pub fn is_damaged(&self) -> bool {
        let by_key = self.by_key();
        self.shut().any(|(_, shut)| match shut {
            Shut::Wrapped | Shut::Malformed => true,
            Shut::WrongKey(number) => by_key.get(&number).is_some_and(|(_, open)| *open > 0),
            Shut::KeyMissing(_) | Shut::OtherBuild => false,
        })
    }

    /// Whether a key of the store Secret opens none of its fields, or is not at hand.
    #[must_use]
    pub fn lacks_a_key(&self) -> bool {
        self.by_key().values().any(|(_, open)| *open == 0)
    }

    /// In a word.
    #[must_use]
    pub fn state(&self) -> State {
        match self.lacking[..] {
            _ if self.is_damaged() => State::Damaged,
            [_, ..] => State::Incomplete,
            [] if self.has_keys && self.lacks_a_key() => State::Unopened,
            [] => State::Whole,
        }
    }
}
