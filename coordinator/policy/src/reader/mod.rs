//! Converts a policy file's YAML tree to policies. It continues after a problem, so that all
//! problems are reported together.

mod protection;

use std::collections::{BTreeMap, BTreeSet};

use coordinator_core::limits::{POLICIES_MAX, SELECTOR_BYTES_MAX};
use coordinator_core::{
    PolicySelector, PolicySelectorTerm, PolicyTimeZone, RetentionPolicies,
    RetentionPolicyDefinition, RetentionRule, RetentionRuleSet,
};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Span, SpanRelativeTo};
use proto_types::check_cluster_name;

use super::expectations::{ExpectationTarget, PolicyExpectation};
use super::yaml::{YamlNode, YamlValue};
use super::{PolicyFile, PolicyFileProblem};

pub(super) fn read(file: &str, root: &YamlNode) -> Result<PolicyFile, Vec<PolicyFileProblem>> {
    let mut reader = PolicyFileReader::default();
    match reader.file(file, root) {
        Some(file) if reader.problems.is_empty() => Ok(file),
        Some(_) | None => Err(reader.problems),
    }
}

#[derive(Default)]
struct PolicyFileReader {
    problems: Vec<PolicyFileProblem>,
}

/// The values of a YAML map by key, each with the line of its key.
struct YamlMapFields<'a> {
    line: u32,
    of: &'static str,
    values: BTreeMap<&'a str, (u32, &'a YamlNode)>,
}

impl<'a> YamlMapFields<'a> {
    fn get(&self, key: &str) -> Option<&'a YamlNode> {
        self.values.get(key).map(|(_, node)| *node)
    }
}

/// Quotes and truncates user input for an error message.
fn quoted(text: &str) -> String {
    format!("{:?}", &text[..text.floor_char_boundary(64)])
}

/// Parses a duration of whole seconds, up to the longest that a policy can hold.
fn duration_seconds(text: &str) -> Option<u64> {
    let span = text.to_lowercase().parse::<Span>().ok();
    let length = span.and_then(|s| s.to_duration(SpanRelativeTo::days_are_24_hours()).ok());
    let seconds = length.filter(|length| length.subsec_nanos() == 0);
    let seconds = seconds.and_then(|length| u64::try_from(length.as_secs()).ok());
    seconds.filter(|seconds| *seconds <= RetentionRule::Within.max_value())
}

impl PolicyFileReader {
    fn refuse<T>(&mut self, line: u32, what: impl Into<String>) -> Option<T> {
        self.problems.push(PolicyFileProblem { line, what: what.into() });
        None
    }

    fn text<'a>(&mut self, node: &'a YamlNode, what: &str) -> Option<&'a str> {
        match &node.value {
            YamlValue::Text(text) => Some(text),
            _ => self.refuse(node.line, format!("{what} must be a single string or number")),
        }
    }

    fn list<'a>(&mut self, node: &'a YamlNode, what: &str) -> Option<&'a [YamlNode]> {
        match &node.value {
            YamlValue::List(list) => Some(list),
            _ => self.refuse(node.line, format!("{what} must be a list; use [] for an empty list")),
        }
    }

    fn number(&mut self, node: &YamlNode, what: &str, most: u64) -> Option<u64> {
        let number = self.text(node, what)?.parse().ok().filter(|number| *number <= most);
        number.or_else(|| {
            self.refuse(node.line, format!("{what} must be an integer from 0 to {most}"))
        })
    }

    fn fields<'a>(
        &mut self,
        node: &'a YamlNode,
        of: &'static str,
        known: &[&str],
    ) -> Option<YamlMapFields<'a>> {
        let YamlValue::Map(map) = &node.value else {
            return self.refuse(
                node.line,
                format!("{of} must be a map with the keys {}", known.join(", ")),
            );
        };
        let mut values = BTreeMap::new();
        for (key, value) in map {
            let Some(text) = self.text(key, "a key") else { continue };
            if !known.contains(&text) {
                let what =
                    format!("unknown key {}: {of} accepts {}", quoted(text), known.join(", "));
                self.refuse::<()>(key.line, what);
            } else if values.insert(text, (key.line, value)).is_some() {
                self.refuse::<()>(key.line, format!("duplicate key {text}"));
            }
        }
        Some(YamlMapFields { line: node.line, of, values })
    }

    fn required<'a>(
        &mut self,
        fields: &YamlMapFields<'a>,
        key: &str,
        example: &str,
    ) -> Option<&'a YamlNode> {
        let what =
            || format!("{} is missing {key}; add it, for example `{key}: {example}`", fields.of);
        fields.get(key).or_else(|| self.refuse(fields.line, what()))
    }

    fn file(&mut self, file: &str, root: &YamlNode) -> Option<PolicyFile> {
        let known = ["version", "time_zone", "policies", "tests"];
        let fields = self.fields(root, "a policy file", &known)?;
        if let Some(version) = fields.get("version")
            && self.text(version, "version").is_some_and(|number| number != "1")
        {
            return self.refuse(version.line, "unsupported version; only version 1 is supported");
        }
        let zone = match fields.get("time_zone") {
            Some(name) => self.zone(name),
            None => Some(PolicyTimeZone::of(&TimeZone::UTC)),
        };
        let list = self.required(&fields, "policies", "[]");
        let zone_name = zone.as_ref().map_or("UTC", PolicyTimeZone::name);
        let list = list.and_then(|list| self.policies(list, zone_name));
        let tests = fields.get("tests").and_then(|tests| self.list(tests, "tests"));
        let tests = tests.unwrap_or_default().iter().filter_map(|test| self.test(test)).collect();
        let policies = RetentionPolicies { file: file.to_owned(), zone: zone?, list: list? };
        Some(PolicyFile { policies, tests })
    }

    /// Resolves a time zone from the bundled database, so that all coordinators read a file
    /// identically.
    fn zone(&mut self, node: &YamlNode) -> Option<PolicyTimeZone> {
        let name = self.text(node, "time_zone")?;
        let zone = TimeZoneDatabase::bundled().get(name).ok().filter(|zone| !zone.is_unknown());
        zone.as_ref().map(PolicyTimeZone::of).or_else(|| {
            let what = format!(
                "unknown time zone {}; use a name such as Europe/Berlin or UTC",
                quoted(name)
            );
            self.refuse(node.line, what)
        })
    }

    fn policies(&mut self, node: &YamlNode, zone: &str) -> Option<Vec<RetentionPolicyDefinition>> {
        let (mut all, mut bytes) = (Vec::<RetentionPolicyDefinition>::new(), 0);
        let list = self.list(node, "policies")?;
        if let Some(surplus) = list.get(POLICIES_MAX) {
            return self.refuse(surplus.line, format!("more than {POLICIES_MAX} policies"));
        }
        for node in list {
            let Some(policy) = self.policy(node, zone) else { continue };
            if all.iter().any(|other| other.name == policy.name) {
                self.refuse::<()>(node.line, format!("two policies are named {}", policy.name));
            }
            bytes += policy.bytes();
            if bytes > SELECTOR_BYTES_MAX {
                let what = format!(
                    "the selectors and schedules exceed {SELECTOR_BYTES_MAX} bytes; select the clusters \
                     by a shared label instead of a long list"
                );
                return self.refuse(node.line, what);
            }
            all.push(policy);
        }
        Some(all)
    }

    fn policy(&mut self, node: &YamlNode, zone: &str) -> Option<RetentionPolicyDefinition> {
        let known = ["name", "clusters", "keep", "schedule", "rpo", "drill"];
        let fields = self.fields(node, "a policy", &known)?;
        let name = self.required(&fields, "name", "production").and_then(|name| self.name(name));
        let clusters = self.required(&fields, "clusters", "{}").and_then(|c| self.selector(c));
        let protection = self.protection(&fields, zone);
        let is_kept_by_others = fields.get("keep").is_none() && protection.lines != [0; 3];
        let (keep, lines) = match is_kept_by_others {
            true => Default::default(),
            false => self.required(&fields, "keep", "{daily: 14}").and_then(|it| self.keep(it))?,
        };
        Some(RetentionPolicyDefinition {
            name: name?,
            clusters: clusters?,
            keep,
            lines,
            protection,
        })
    }

    /// Parses a policy's retention rules, and returns them with their lines.
    fn keep(
        &mut self,
        node: &YamlNode,
    ) -> Option<(RetentionRuleSet, [u32; RetentionRule::ALL.len()])> {
        let problems = self.problems.len();
        let (mut keep, mut lines) = (RetentionRuleSet::default(), [0; RetentionRule::ALL.len()]);
        for (rule, number, line) in self.rules(node)? {
            keep = keep.with(rule, number);
            lines[rule as usize] = line;
        }
        if !keep.has_time_based_rule() && self.problems.len() == problems {
            let what = match keep.get(RetentionRule::Last) {
                0 => "keep has no rule that keeps a backup; add one, such as daily: 14",
                _ => {
                    "`last` cannot be the only rule, because a compromised agent could displace \
                     every backup with new ones; add a time-based rule, such as daily: 14"
                }
            };
            return self.refuse(node.line, what);
        }
        Some((keep, lines))
    }

    fn name(&mut self, node: &YamlNode) -> Option<String> {
        let name = self.text(node, "a name")?;
        check_cluster_name(name).ok().map(|()| name.to_owned()).or_else(|| {
            let what = "is not a valid name; use 1 to 63 lowercase letters, digits and hyphens";
            self.refuse(node.line, format!("{} {what}", quoted(name)))
        })
    }

    /// Parses the rules, each with its value and line.
    fn rules(&mut self, node: &YamlNode) -> Option<Vec<(RetentionRule, u64, u32)>> {
        let fields = self.fields(node, "keep", &RetentionRule::ALL.map(RetentionRule::as_str))?;
        let read = |rule: RetentionRule| {
            let (line, node) = fields.values.get(rule.as_str())?;
            let number = match rule {
                RetentionRule::Within => self.seconds(node),
                _ => self.number(node, rule.as_str(), rule.max_value()),
            };
            Some((rule, number?, *line))
        };
        Some(RetentionRule::ALL.into_iter().filter_map(read).collect())
    }

    fn seconds(&mut self, node: &YamlNode) -> Option<u64> {
        let text = self.text(node, "within")?;
        // Other tools read `6m` as six months, and reading it as minutes would prune almost
        // everything. After hours or before seconds, as in Go's `720h0m0s`, `m` is unambiguous.
        let units = text.split(|c: char| !c.is_alphabetic()).filter(|unit| !unit.is_empty());
        let units: Vec<&str> = units.collect();
        let is_minutes = units.windows(2).any(|pair| matches!(pair, ["h", "m"] | ["m", "s"]));
        let is_unclear = !is_minutes && units.iter().any(|unit| unit.eq_ignore_ascii_case("m"));
        if is_unclear {
            let what = "is not a valid duration for within: `m` could mean minutes or months; write minutes \
                as `min`, such as 90min, and months as days, such as 180d";
            return self.refuse(node.line, format!("{} {what}", quoted(text)));
        }
        duration_seconds(text).or_else(|| {
            let what = "is not a valid duration for within; use a value such as 30min, 36h, 7d or 2w, up to \
                36500d (write months and years as days)";
            self.refuse(node.line, format!("{} {what}", quoted(text)))
        })
    }

    fn selector(&mut self, node: &YamlNode) -> Option<PolicySelector> {
        let YamlValue::Map(map) = &node.value else {
            let what =
                "clusters must be a map of labels, such as {env: prod}; {} matches all clusters";
            return self.refuse(node.line, what);
        };
        let mut terms = BTreeMap::new();
        for (key, value) in map {
            let label = self.text(key, "a label's key")?;
            if matches!(value.value, YamlValue::Nothing) {
                let what =
                    "has no value; write a label as `env: prod`, with a space after the colon";
                return self.refuse(key.line, format!("{} {what}", quoted(label)));
            }
            let term = self.term(value)?;
            if label.is_empty() || terms.insert(label.to_owned(), term).is_some() {
                return self.refuse(key.line, "a label key is empty or duplicated");
            }
        }
        Some(PolicySelector(terms))
    }

    fn term(&mut self, node: &YamlNode) -> Option<PolicySelectorTerm> {
        let (node, is_negated) = match node.value {
            YamlValue::Map(_) => {
                let fields = self.fields(node, "a label", &["not"])?;
                (self.required(&fields, "not", "[dev, test]")?, true)
            }
            _ => (node, false),
        };
        let values = match &node.value {
            YamlValue::List(list) if !list.is_empty() => list,
            YamlValue::Text(text) if text.contains(',') => {
                let what = "is a single value that contains a comma; for several values, write a list such \
                    as [dev, test]";
                return self.refuse(node.line, format!("{} {what}", quoted(text)));
            }
            _ => std::slice::from_ref(node),
        };
        let values = values.iter().map(|one| self.text(one, "a label's value").map(str::to_owned));
        Some(PolicySelectorTerm { values: values.collect::<Option<BTreeSet<_>>>()?, is_negated })
    }

    fn test(&mut self, node: &YamlNode) -> Option<PolicyExpectation> {
        let fields = self.fields(node, "a test", &["cluster", "clusters", "expect", "at_least"])?;
        let keep = match fields.get("expect") {
            Some(expect) => {
                let fields = self.fields(expect, "expect", &["keep"])?;
                let keep = self.required(&fields, "keep", "{daily: 14}")?;
                self.rules(keep)?.into_iter().map(|(rule, number, _)| (rule, number)).collect()
            }
            None => Vec::new(),
        };
        let at_least = match fields.get("at_least") {
            Some(number) => Some(self.number(number, "at_least", 1_000_000)?),
            None => None,
        };
        let of = match (fields.get("cluster"), fields.get("clusters"), at_least) {
            (Some(name), None, None) if !keep.is_empty() => {
                ExpectationTarget::Cluster(self.name(name)?)
            }
            (None, Some(selector), _) if !keep.is_empty() || at_least.is_some() => {
                ExpectationTarget::Clusters(self.selector(selector)?, at_least.unwrap_or(1))
            }
            _ => {
                let what = "a test needs `cluster` with `expect`, or `clusters` with `expect`, `at_least` or \
                    both; `expect` needs a rule under `keep`";
                return self.refuse(node.line, what);
            }
        };
        Some(PolicyExpectation { line: node.line, of, keep })
    }
}
