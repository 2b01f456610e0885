//! Decides whether a custom resource is ready, from the conventions for conditions and replica
//! counts. Performs no I/O.

use serde_json::Value;

use crate::objects::json_fields::{elements, text};
use crate::restore::wait::readiness::{Readiness, wait_unless, with_cause};

/// Conditions that are true on a working object.
const POSITIVE: [&str; 9] = [
    "Ready",
    "Available",
    "Accepted",
    "Programmed",
    "ResolvedRefs",
    "Reconciled",
    "Synced",
    "Healthy",
    "Established",
];
/// Conditions that are not true on a working object.
const NEGATIVE: [&str; 4] = ["Stalled", "Reconciling", "ReplicaFailure", "Degraded"];
/// The Gateway API's lists of statuses, each with the pointer to an entry's name.
const NESTED: [(&str, &str); 3] =
    [("parents", "/parentRef/name"), ("ancestors", "/ancestorRef/name"), ("listeners", "/name")];

/// Returns the reason as an error unless the object is ready. `required` lists the conditions that
/// an operator rule asks for.
pub(crate) fn check(object: &Value, required: &[String]) -> Result<(), Readiness> {
    let (spec, status) = (&object["spec"], &object["status"]);
    let generation = object["metadata"]["generation"].as_i64();
    if spec["suspend"] == true || spec["paused"] == true {
        return Err(Readiness::Unknown("it is paused".to_owned()));
    }
    wait_unless(is_current(status, generation), "its controller has not processed it yet")?;
    let mut has_condition = check_conditions(status, generation, required, "")?;
    let parents = || elements(&spec["parentRefs"]).iter().map(|parent| &parent["name"]);
    for (list, pointer) in NESTED {
        for entry in elements(&status[list]) {
            let name = entry.pointer(pointer).unwrap_or(&Value::Null);
            // A controller that is gone cannot remove the status for a former parent.
            if list == "parents" && parents().len() > 0 && !parents().any(|it| it == name) {
                continue;
            }
            let place = format!("{} {}: ", list.trim_end_matches('s'), text(name));
            has_condition |= check_conditions(entry, generation, &[], &place)?;
        }
    }
    let reported = elements(&status["parents"]);
    for name in parents().filter(|_| !reported.is_empty()) {
        let has_status = reported.iter().any(|entry| entry["parentRef"]["name"] == *name);
        wait_unless(has_status, format!("parent {} has not accepted it yet", text(name)))?;
    }
    let has_ready_count = check_replicas(spec, status)?;
    // Most controllers omit a count of zero, so `replicas` alone does not show that any is ready.
    let is_scaled = status["replicas"].as_i64().is_some_and(|replicas| replicas > 0);
    if has_condition || has_ready_count || observed_generation(status).is_some() && !is_scaled {
        return Ok(());
    }
    Err(Readiness::Unknown("no controller reports its readiness".to_owned()))
}

/// Returns whether two statuses are equal in the fields that show readiness.
pub(crate) fn has_same_evidence(one: &Value, other: &Value) -> bool {
    let nested = NESTED.into_iter().map(|(list, _)| list);
    let mut fields = ["conditions", "observedGeneration"].into_iter().chain(nested);
    fields.all(|field| one[field] == other[field])
}

/// Some controllers, such as Argo Rollouts, write the number as a string.
fn observed_generation(holder: &Value) -> Option<i64> {
    let observed = &holder["observedGeneration"];
    observed.as_i64().or_else(|| observed.as_str()?.parse().ok())
}

/// Returns whether a status or a condition describes this generation, or names none. Unlike for
/// `kubectl wait`, a higher generation is outdated too: it comes from the status in a backup.
fn is_current(holder: &Value, generation: Option<i64>) -> bool {
    observed_generation(holder).is_none_or(|observed| Some(observed) == generation)
}

/// Checks the conditions of a status, and returns whether any of them shows readiness.
fn check_conditions(
    status: &Value,
    generation: Option<i64>,
    required: &[String],
    place: &str,
) -> Result<bool, Readiness> {
    let find = |name: &str| elements(&status["conditions"]).iter().find(|it| it["type"] == name);
    let describe = |it: &Value| {
        with_cause(&format!("{place}{} is {}", text(&it["type"]), text(&it["status"])), it)
    };
    for found in NEGATIVE.into_iter().filter_map(find) {
        wait_unless(found["status"] != "True", describe(found))?;
    }
    let mut deciding = Vec::from_iter(find("Ready"));
    for name in required {
        let missing = || Readiness::InProgress(format!("it has no {name} condition"));
        deciding.push(find(name).ok_or_else(missing)?);
    }
    let positive = POSITIVE.into_iter().filter_map(find);
    if deciding.is_empty() {
        deciding.extend(positive);
    } else if required.is_empty() {
        // Beside `Ready`, a controller may leave other conditions behind.
        deciding
            .extend(positive.filter(|it| it["status"] == "False" && is_current(it, generation)));
    }
    for found in &deciding {
        let outdated = format!(
            "{place}its {} condition describes generation {}, not {}",
            text(&found["type"]),
            observed_generation(found).unwrap_or_default(),
            generation.unwrap_or_default()
        );
        wait_unless(is_current(found, generation), outdated)?;
        wait_unless(found["status"] == "True", describe(found))?;
    }
    Ok(!deciding.is_empty())
}

/// Compares the replica counts with `spec.replicas`, and returns whether one shows readiness.
fn check_replicas(spec: &Value, status: &Value) -> Result<bool, Readiness> {
    let Some(wanted) = spec["replicas"].as_i64() else { return Ok(false) };
    let mut has_ready_count = false;
    for (field, state) in [
        ("readyReplicas", "are ready"),
        ("availableReplicas", "are available"),
        ("replicas", "exist"),
    ] {
        let Some(count) = status[field].as_i64() else { continue };
        wait_unless(count >= wanted, format!("{count} of {wanted} replicas {state}"))?;
        has_ready_count |= field != "replicas";
    }
    let unavailable = status["unavailableReplicas"].as_i64().unwrap_or(0);
    wait_unless(unavailable == 0, format!("{unavailable} of its replicas are unavailable"))?;
    Ok(has_ready_count)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outdated_and_negative_statuses_are_not_ready() {
        // `Ready+2` is a true condition for generation 2, and `Ready-` a false one for no generation.
        let cases = "
            Ready status: {conditions: [Ready+2]}
            Ready status: {conditions: [Ready+]}
            InProgress status: {conditions: [Ready+1]}
            InProgress status: {conditions: [Ready+5]}
            InProgress status: {observedGeneration: 2, conditions: [Ready+1]}
            InProgress status: {observedGeneration: '1', conditions: [Ready+]}
            InProgress status: {observedGeneration: 2, conditions: [Available-]}
            InProgress status: {conditions: [Accepted+2, Programmed-2]}
            InProgress status: {conditions: [Accepted+2, Programmed+1]}
            Ready status: {conditions: [Accepted+2, Programmed+2, Stalled-2, Issuing-1]}
            InProgress status: {conditions: [Ready+2, Reconciling+2]}
            InProgress status: {conditions: [Ready+2, Stalled+]}
            InProgress status: {conditions: [Ready+2, Synced-2]}
            Ready status: {conditions: [Ready+2, Healthy-1]}
            InProgress status: {conditions: [Programmed+2], listeners: [{name: a, conditions: [ResolvedRefs-2]}]}
            InProgress status: {ancestors: [{conditions: [Accepted-2]}]}
            Unknown spec: {parentRefs: [{name: a}]}
            Ready spec: {parentRefs: [{name: a}]}, status: {parents: [{parentRef: {name: a}, conditions: [Accepted+2]}, {parentRef: {name: z}, conditions: [Accepted-1]}]}
            InProgress spec: {parentRefs: [{name: a}]}, status: {parents: [{parentRef: {name: a}, conditions: [Accepted+1]}]}
            InProgress spec: {parentRefs: [{name: a}, {name: b}]}, status: {parents: [{parentRef: {name: a}, conditions: [Accepted+2]}]}
            InProgress spec: {replicas: 3}, status: {observedGeneration: 2, readyReplicas: 0}
            InProgress spec: {replicas: 3}, status: {availableReplicas: 2, conditions: [Available+2]}
            InProgress spec: {replicas: 3}, status: {observedGeneration: 2, unavailableReplicas: 3}
            Unknown spec: {replicas: 3}, status: {observedGeneration: 2, replicas: 3}
            Ready spec: {replicas: 3}, status: {replicas: 3, readyReplicas: 3}
            Unknown spec: {suspend: true}, status: {conditions: [Ready-2]}";
        let expand = |word: &str| {
            let Some(at) = word.find(['+', '-']) else { return word.to_owned() };
            let status = if word[at..].starts_with('+') { "True" } else { "False" };
            let observed = Some(&word[at + 1..]).filter(|it| !it.is_empty()).unwrap_or("null");
            format!("{{type: {}, status: '{status}', observedGeneration: {observed}}}", &word[..at])
        };
        for case in cases.trim().lines() {
            let (expected, fields) = case.trim().split_once(' ').unwrap();
            let fields = fields.replace('[', "[ ").replace(']', " ]").replace(',', " ,");
            let fields = fields.split(' ').map(expand).collect::<Vec<_>>().join(" ");
            let object = crate::objects::yaml_file::parse(&format!(
                "{{metadata: {{generation: 2}}, {fields}}}"
            ));
            let found = check(&object.unwrap(), &[]).err().unwrap_or(Readiness::Ready);
            assert!(format!("{found:?}").starts_with(expected), "{case}: {found:?}");
        }
    }
}
