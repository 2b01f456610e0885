//! Labels as options that choose by them take them: `KEY=VALUE`, or `KEY` for any value. All must be there.

use std::collections::BTreeMap;

use crate::error::{CliError, Result};

/// Keys, each with the value that it must have, if any.
pub(crate) type LabelChoice = BTreeMap<String, Option<String>>;

/// Reads all values of an option.
pub(crate) fn read(option: &str, texts: &[String]) -> Result<LabelChoice> {
    let mut labels = BTreeMap::new();
    for text in texts {
        let (key, value) = match text.split_once('=') {
            // `kubectl` takes two as well.
            Some((key, value)) => (key, Some(value.trim_start_matches('=').to_owned())),
            None => (text.as_str(), None),
        };
        if key.is_empty() {
            return Err(CliError::usage(format!("{option}: {text:?} has no key")));
        }
        if key.contains(['!', '(', ')', ' ']) {
            return Err(CliError::usage(format!(
                "{option}: {text:?} is no label: write KEY=VALUE or KEY; nothing else chooses here"
            )));
        }
        if labels.insert(key.to_owned(), value).is_some() {
            return Err(CliError::usage(format!("{option}: {key} is there twice")));
        }
    }
    Ok(labels)
}

/// Whether something is chosen of which `value_of` gives the labels.
pub(crate) fn takes<'l>(
    choice: &LabelChoice,
    value_of: impl Fn(&str) -> Option<&'l String>,
) -> bool {
    choice.iter().all(|(key, wanted)| {
        value_of(key).is_some_and(|value| wanted.as_ref().is_none_or(|wanted| wanted == value))
    })
}
