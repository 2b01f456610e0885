//! Loads a policy file from disk, or the built-in default.

use std::io::ErrorKind;
use std::path::Path;

use backup::text::escape;
use coordinator_policy::{DEFAULT, LIMIT, PolicyFile, RetentionRule, RetentionRuleSet};
use proto::{input_file, v1};
use proto_types::Code;

use crate::{Error, Observer, Result};

/// Returns the file as a request message and in parsed form.
pub(crate) fn read(path: &Path) -> Result<(v1::PolicyFile, PolicyFile)> {
    let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let text = match path.as_os_str() == "default" {
        true if path.is_file() => {
            let what =
                "`default` is ambiguous: it is the built-in policy and a file in this directory";
            return Err(Error::usage(what).with_remedy(
                "pass ./default to use the file, or rename the file to use the built-in policy",
            ));
        }
        true => DEFAULT.to_owned(),
        false => text(path)?,
    };
    let file = PolicyFile::parse(&name, &text)?;
    Ok((v1::PolicyFile { name, text }, file))
}

/// Warns about valid policies without a period rule, which may prune more than intended.
pub(super) fn warn(file: &PolicyFile, observer: &dyn Observer) {
    let counts_periods = |keep: &RetentionRuleSet| {
        RetentionRule::CALENDAR.into_iter().any(|rule| keep.get(rule) > 0)
    };
    let all = &file.policies.list;
    if all.iter().any(|policy| policy.clusters.0.is_empty() && counts_periods(&policy.keep)) {
        return;
    }
    let pruning = all.iter().filter(|policy| policy.keep.rules().next().is_some());
    for policy in pruning.filter(|policy| !counts_periods(&policy.keep)) {
        observer.warn(&format!(
            "policy {} has no period rule: after a pause longer than `within`, the next backup causes all \
             earlier ones to be pruned, except those kept by `last`. Add a rule such as daily: 14",
            policy.name
        ));
    }
}

fn text(path: &Path) -> Result<String> {
    LIMIT.read_text(path).map(|text| text.to_string()).map_err(|error| {
        match input_file::is_too_large(&error) || error.kind() == ErrorKind::InvalidData {
            true => Error::new(
                Code::InvalidConfig,
                format!("{} cannot be read: {error}", escape::path(path)),
            ),
            false => Error::io("read", path, &error),
        }
    })
}
