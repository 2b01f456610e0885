//! Field-level diff of two JSON values, as lines that each name the field's path. Performs no I/O.

use std::collections::BTreeSet;

use serde_json::{Map, Value};
use similar::{Algorithm, DiffTag, capture_diff_slices};

use super::line_diff;

/// Maximum list length for aligning elements. Longer lists are compared by index.
const ALIGNED_MAX: usize = 1000;

/// The old and the new value, each `None` if absent.
pub type JsonValuePair<'v> = [Option<&'v Value>; 2];

/// Returns the path of the field `name` under `path`.
pub fn child_path(path: &str, name: &str) -> String {
    let is_word = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
    match path {
        _ if name.is_empty() || !name.chars().all(is_word) => {
            format!("{path}[{}]", Value::from(name))
        }
        "" => name.to_owned(),
        _ => format!("{path}.{name}"),
    }
}

/// Pairs up the fields of two objects, one of which may be absent. Returns `None` if either is not
/// an object, or both are empty.
pub fn fields_of(values: JsonValuePair<'_>) -> Option<Vec<(&str, JsonValuePair<'_>)>> {
    let maps: Vec<&Map<String, Value>> =
        values.iter().flatten().map(|value| value.as_object()).collect::<Option<_>>()?;
    let names: BTreeSet<&str> =
        maps.iter().flat_map(|map| map.keys()).map(String::as_str).collect();
    let both = |name| (name, values.map(|value| value?.get(name)));
    (!names.is_empty()).then(|| names.into_iter().map(both).collect())
}

/// Appends diff lines that include the values.
pub fn diff_values(path: &str, values: JsonValuePair<'_>, lines: &mut Vec<String>) {
    let [old, new] = values;
    if old == new {
        return;
    }
    if let Some(fields) = fields_of(values) {
        return fields
            .into_iter()
            .for_each(|(name, both)| diff_values(&child_path(path, name), both, lines));
    }
    let lists =
        values.map(|value| value.map_or(Some(&[][..]), |of| of.as_array().map(Vec::as_slice)));
    let texts = values.map(|value| value.map_or(Some(""), Value::as_str));
    match (lists, texts) {
        ([Some(old), Some(new)], _) if old != new => of_lists(path, [old, new], lines),
        // Multi-line text, such as a file in a ConfigMap.
        (_, [Some(old), Some(new)]) if [old, new].iter().any(|of| of.trim_end().contains('\n')) => {
            lines.push(format!("@ {path}"));
            lines.extend(line_diff(old, new));
        }
        _ => {
            lines.extend(old.map(|value| format!("- {path}: {value}")));
            lines.extend(new.map(|value| format!("+ {path}: {value}")));
        }
    }
}

/// Appends a line that reports a difference without revealing the values.
pub fn diff_redacted(path: &str, [old, new]: JsonValuePair<'_>, lines: &mut Vec<String>) {
    match (old, new) {
        _ if old == new => {}
        (None, _) => lines.push(format!("+ {path}: (hidden)")),
        (_, None) => lines.push(format!("- {path}: (hidden)")),
        _ => lines.push(format!("~ {path}: differs (hidden)")),
    }
}

/// Returns the names of a list's elements if each has a unique one, as containers, ports and
/// variables do.
fn names_of(list: &[Value]) -> Option<Vec<&str>> {
    let names: Vec<&str> =
        list.iter().map(|one| one.get("name")?.as_str()).collect::<Option<_>>()?;
    (names.iter().collect::<BTreeSet<_>>().len() == names.len()).then_some(names)
}

fn of_lists(path: &str, [old, new]: [&[Value]; 2], lines: &mut Vec<String>) {
    let is_short = old.len().max(new.len()) <= ALIGNED_MAX;
    if let (true, Some(were), Some(are)) = (is_short, names_of(old), names_of(new)) {
        for name in were.iter().chain(are.iter().filter(|name| !were.contains(name))) {
            let both = [old, new].map(|list| list.iter().find(|one| one["name"] == *name));
            diff_values(&format!("{path}[{name}]"), both, lines);
        }
        let [before, after] = [(&were, &are), (&are, &were)].map(|(one, other)| {
            let staying = one.iter().copied().filter(|name| other.contains(name));
            staying.collect::<Vec<_>>().join(", ")
        });
        lines.extend((before != after).then(|| format!("~ {path}: order {before} -> {after}")));
        return;
    }
    let runs = match is_short {
        true => {
            let [were, are] =
                [old, new].map(|list| list.iter().map(Value::to_string).collect::<Vec<_>>());
            let ops = capture_diff_slices(Algorithm::Myers, &were, &are).into_iter();
            let ops = ops.filter(|op| op.tag() != DiffTag::Equal);
            ops.map(|op| (op.old_range(), op.new_range())).collect()
        }
        false => vec![(0..old.len(), 0..new.len())],
    };
    for (mut were, mut are) in runs {
        loop {
            let (was, is) = (were.next(), are.next());
            let Some(place) = is.or(was) else { break };
            diff_values(
                &format!("{path}[{place}]"),
                [was.map(|at| &old[at]), is.map(|at| &new[at])],
                lines,
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn fields_that_differ_are_listed_with_paths() {
        let named =
            |names: &[&str]| names.iter().map(|name| json!({"name": name})).collect::<Value>();
        for (old, new, expected) in [
            (json!({"a": 1, "b": 1}), json!({"a": 2, "b": 1}), &["- v.a: 1", "+ v.a: 2"][..]),
            (json!({}), json!({"a.b": {"c": "1"}}), &[r#"+ v["a.b"].c: "1""#]),
            (json!({"a": {}, "b": []}), json!({}), &["- v.a: {}", "- v.b: []"]),
            (json!({"a": null}), json!({"a": {"b": 1}}), &["- v.a: null", r#"+ v.a: {"b":1}"#]),
            (json!(["a", "c"]), json!(["a", "b", "c"]), &[r#"+ v[1]: "b""#]),
            (json!([{"port": 1}]), json!([{"port": 2}]), &["- v[0].port: 1", "+ v[0].port: 2"]),
            (named(&["a", "c"]), named(&["b", "a", "c"]), &[r#"+ v[b].name: "b""#]),
            (named(&["a", "b"]), named(&["b", "a"]), &["~ v: order a, b -> b, a"]),
            (named(&["a", "a"]), named(&["a"]), &[r#"- v[1].name: "a""#]),
            (json!("a\nb\n"), json!("a\nc\n"), &["@ v", "@@ line 1", "  a", "- b", "+ c"]),
        ] {
            let mut lines = Vec::new();
            diff_values("v", [Some(&old), Some(&new)], &mut lines);
            assert_eq!(lines, expected, "{old} {new}");
        }
    }
}
