//! The policy file: read whole, or refused with every line that is wrong. Pure.

mod expectations;
mod node;
mod reader;

use coordinator_core::{Policies, limits};
use proto::ApiError;
use proto::input_file::InputLimit;
use proto_types::Code;

pub use coordinator_core::{Keep, Rule};
use expectations::Expectation;

/// What `default` stands for where a policy file is asked for.
pub const DEFAULT: &str = include_str!("policy_file/default.yaml");
/// The JSON schema by which editors complete a policy file.
pub const SCHEMA: &str = include_str!("../../deploy/policy.schema.json");
/// Longest policy file.
pub const BYTES_MAX: usize = 256 << 10;
/// The same limit for reading one from disk.
pub const LIMIT: InputLimit = InputLimit::new(BYTES_MAX, "a policy file");
/// Problems that are told at once.
const PROBLEMS_MAX: usize = 12;

/// What a file says.
#[derive(Debug, Clone)]
pub struct PolicyFile {
    /// Its policies.
    pub policies: Policies,
    tests: Vec<Expectation>,
}

/// What is wrong, in which line.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Problem {
    line: u32,
    what: String,
}

impl PolicyFile {
    /// Reads the text of a file with this name.
    ///
    /// # Errors
    /// `INVALID_CONFIG`, with each line that is wrong.
    pub fn parse(name: &str, text: &str) -> Result<Self, ApiError> {
        let mut name: String = name.chars().filter(|c| !c.is_control()).collect();
        name.truncate(name.floor_char_boundary(limits::POLICY_TEXT_BYTES_MAX));
        if text.len() > BYTES_MAX {
            let what =
                format!("{name} exceeds the limit of {} KiB for a policy file", BYTES_MAX >> 10);
            return Err(ApiError::new(Code::InvalidConfig, what));
        }
        let root = node::parse(text).map_err(|problem| refusal(&name, vec![problem]))?;
        reader::read(&name, &root).map_err(|problems| refusal(&name, problems))
    }

    /// How many tests it has.
    #[must_use]
    pub const fn tests(&self) -> usize {
        self.tests.len()
    }

    /// Runs them on a fleet's clusters.
    pub(crate) fn test(&self, state: &coordinator_core::State) -> Result<(), ApiError> {
        let failed = self.tests.iter().filter_map(|test| test.failure(&self.policies, state));
        let failed: Vec<Problem> = failed.collect();
        if failed.is_empty() { Ok(()) } else { Err(refusal(&self.policies.file, failed)) }
    }
}

fn refusal(file: &str, mut problems: Vec<Problem>) -> ApiError {
    problems.sort();
    // An anchor brings what is wrong with it to every place where it is used.
    problems.dedup();
    let told = problems.iter().take(PROBLEMS_MAX);
    let mut told: Vec<_> = told.map(|p| format!("{file} line {}: {}", p.line, p.what)).collect();
    if problems.len() > PROBLEMS_MAX {
        told.push(format!("and {} more", problems.len() - PROBLEMS_MAX));
    }
    ApiError::new(Code::InvalidConfig, told.join("; "))
}

#[cfg(test)]
mod tests;
