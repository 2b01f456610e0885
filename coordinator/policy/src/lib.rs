//! Parser for the retention policy file. A file is either accepted as a whole or rejected with a
//! list of its invalid lines. Does no I/O.

mod expectations;
mod reader;
mod yaml;

use coordinator_core::{RetentionPolicies, limits};
use proto::ApiError;
use proto::input_file::InputLimit;
use proto_types::Code;

pub use coordinator_core::{DRILL_INTERVALS, RetentionRule, RetentionRuleSet};
use expectations::PolicyExpectation;

/// The policy file that the name `default` selects.
pub const DEFAULT: &str = include_str!("default.yaml");
/// JSON schema for completion of policy files in editors.
pub const SCHEMA: &str = include_str!("../../../deploy/policy.schema.json");
/// Maximum size of a policy file.
pub const BYTES_MAX: usize = 256 << 10;
/// The size limit for reading a policy file from disk.
pub const LIMIT: InputLimit = InputLimit::new(BYTES_MAX, "a policy file");
/// Maximum number of problems listed in one error.
const PROBLEMS_MAX: usize = 12;

/// A parsed policy file.
#[derive(Debug, Clone)]
pub struct PolicyFile {
    /// The retention policies.
    pub policies: RetentionPolicies,
    tests: Vec<PolicyExpectation>,
}

/// A problem at one line of the file.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct PolicyFileProblem {
    line: u32,
    what: String,
}

impl PolicyFile {
    /// Parses the text of the file `name`. Fails with `INVALID_CONFIG` and lists the invalid lines.
    pub fn parse(name: &str, text: &str) -> Result<Self, ApiError> {
        let mut name: String = name.chars().filter(|c| !c.is_control()).collect();
        name.truncate(name.floor_char_boundary(limits::POLICY_TEXT_BYTES_MAX));
        if text.len() > BYTES_MAX {
            let what =
                format!("{name} exceeds the limit of {} KiB for a policy file", BYTES_MAX >> 10);
            return Err(ApiError::new(Code::InvalidConfig, what));
        }
        let root = yaml::parse(text).map_err(|problem| refusal(&name, vec![problem]))?;
        reader::read(&name, &root).map_err(|problems| refusal(&name, problems))
    }

    /// Returns the number of tests in the file.
    pub const fn tests(&self) -> usize {
        self.tests.len()
    }

    /// Runs the file's tests against the fleet's clusters.
    pub fn test(&self, state: &coordinator_core::State) -> Result<(), ApiError> {
        let failed = self.tests.iter().filter_map(|test| test.failure(&self.policies, state));
        let failed: Vec<PolicyFileProblem> = failed.collect();
        if failed.is_empty() { Ok(()) } else { Err(refusal(&self.policies.file, failed)) }
    }
}

fn refusal(file: &str, mut problems: Vec<PolicyFileProblem>) -> ApiError {
    problems.sort();
    // A problem in a YAML anchor is reported once for every use.
    problems.dedup();
    let listed = problems.iter().take(PROBLEMS_MAX);
    let mut listed: Vec<_> =
        listed.map(|p| format!("{file} line {}: {}", p.line, p.what)).collect();
    if problems.len() > PROBLEMS_MAX {
        listed.push(format!("and {} more", problems.len() - PROBLEMS_MAX));
    }
    ApiError::new(Code::InvalidConfig, listed.join("; "))
}

#[cfg(test)]
mod tests;
