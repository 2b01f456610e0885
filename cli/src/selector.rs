//! The `-l/--selector` flag.

use std::fmt;
use std::ops::Deref;

use agent::label_selector::LabelSelector;

use crate::error::{CliError, Result};

/// A label selector from the command line.
#[derive(Debug, Clone, Default)]
pub(crate) struct Selector(LabelSelector);

impl Selector {
    /// Parses all values of `flag`. A repeated flag adds requirements.
    pub(crate) fn parse(flag: &str, values: &[String]) -> Result<Self> {
        if values.is_empty() {
            return Ok(Self::default());
        }
        let selector: LabelSelector = values.join(",").parse().map_err(|error| {
            CliError::usage(format!("{flag}: {error}")).with_remedy(
                "use KEY=VALUE, KEY!=VALUE, 'KEY in (A,B)', 'KEY notin (A,B)', KEY or '!KEY', separated by commas",
            )
        })?;
        // `env=a,env=b` is valid in Kubernetes, but is always a mistake for `env in (a,b)`.
        let equal = selector.terms().iter().filter(|term| !term.negated && term.values.len() == 1);
        for one in equal.clone() {
            if let Some(other) = equal.clone().find(|term| term.key == one.key && *term != one) {
                let (key, one, other) = (&one.key, &one.values[0], &other.values[0]);
                return Err(CliError::usage(format!(
                    "{flag}: label {key} cannot be both {one:?} and {other:?}"
                ))
                .with_remedy(format!("to match either value, use '{key} in ({one},{other})'")));
            }
        }
        Ok(Self(selector))
    }
}

impl Deref for Selector {
    type Target = LabelSelector;

    fn deref(&self) -> &LabelSelector {
        &self.0
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
