//! Reads the file of `report --expect`.

use std::path::Path;

use backup::text::escape;
use client::{Error, Result};
use proto::input_file::InputLimit;
use proto_types::{Code, check_cluster_name};

use crate::commands::cluster::enroll_file;

/// Returns the sorted cluster names in a plain list, or in a file for `cluster enroll --file`.
pub(super) fn read(path: &Path) -> Result<Vec<String>> {
    let text = InputLimit::CLUSTER_LIST.read_text(path);
    let text = text.map_err(|error| Error::io("read", path, &error))?;
    let invalid = |cause: String| {
        Error::new(Code::InvalidConfig, format!("{}: {cause}", escape::path(path))).with_remedy(
            "write one cluster name per line, using lowercase letters, digits and hyphens",
        )
    };
    let lines = text.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    let mut names = Vec::new();
    if lines.clone().any(|line| line.contains(':')) {
        names.extend(enroll_file::parse(path, &text)?.into_iter().map(|entry| entry.name));
    } else {
        for (number, name) in (1..).zip(lines).filter(|(_, line)| !line.is_empty()) {
            // Omit the line, because a file passed by mistake may contain secrets.
            check_cluster_name(name)
                .map_err(|_| invalid(format!("line {number} is not a cluster name")))?;
            names.push(name.to_owned());
        }
    }
    names.sort();
    names.dedup();
    if names.is_empty() { Err(invalid("the file lists no clusters".to_owned())) } else { Ok(names) }
}
