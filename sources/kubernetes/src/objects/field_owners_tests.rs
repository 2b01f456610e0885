//! Tests that recorded field owners attribute each change to the manager that made it.

use backup::diff::field_managers::ChangeAttribution;
use fastrand::Rng;
use serde_json::{Map, Value, json};

use crate::objects::field_owners::ObjectContent;

const MANAGERS: [&str; 3] = ["helm", "kubectl edit", "flüx"];

/// An object and its record. Each manager has a name, the second of its write and a field set.
fn version(object: Value, managers: &[(&str, Option<u8>, Value)]) -> (Value, Vec<u8>) {
    let entries = managers.iter().map(|(manager, second, fields)| {
        let time = second.map(|second| format!("2026-01-01T00:00:{second:02}Z"));
        json!({"manager": manager, "time": time, "fieldsV1": fields})
    });
    let entries = Value::from_iter(entries);
    let unparsed = ObjectContent::new(object.clone(), entries.to_string().into());
    let record = ObjectContent::new(object.clone(), entries).field_managers();
    assert_eq!(record, unparsed.field_managers());
    (object, record)
}

fn attribute(old: &(Value, Vec<u8>), new: &(Value, Vec<u8>)) -> String {
    ChangeAttribution::of_changed([&old.1, &new.1], [&old.0, &new.0]).to_string()
}

fn owns(keys: &[&str]) -> Value {
    let fields: Map<_, _> = keys.iter().map(|key| (format!("f:{key}"), json!({}))).collect();
    json!({"f:data": fields})
}

#[test]
fn kubernetes_changes_are_attributed_only_to_certain_writers() {
    let (a, b, both) = (owns(&["a"]), owns(&["b"]), owns(&["a", "b"]));
    let old = version(json!({"data": {"a": 1, "b": 1}}), &[("helm", Some(1), both.clone())]);
    assert_eq!(old.1, b"A\n1767225601 helm");
    let changed = json!({"a": 2, "b": 1});
    let helm = ("helm", Some(1), b.clone());
    let with = |name, second| vec![helm.clone(), (name, second, a.clone())];
    let status = ("operator", Some(9), json!({"f:status": {"f:ready": {}}}));
    for (case, data, managers, expected) in [
        ("edited", &changed, with("edit", Some(2)), "edit"),
        ("edited in the same second", &changed, with("edit", Some(1)), "edit"),
        ("later status", &changed, [with("edit", Some(2)), vec![status]].concat(), "edit"),
        ("handed back by a restore", &changed, with("flux", None), ""),
        ("invented by the server", &changed, with("before-first-apply", Some(2)), ""),
        ("changed by a webhook", &changed, vec![("helm", Some(1), both.clone())], ""),
        (
            "shared",
            &changed,
            vec![("helm", Some(2), both.clone()), ("flux", Some(3), a.clone())],
            "",
        ),
        (
            "two writers",
            &json!({"a": 2, "b": 2}),
            vec![("helm", Some(2), b.clone()), ("edit", Some(3), a.clone())],
            "edit, helm",
        ),
        ("removed", &json!({"b": 1}), vec![("helm", Some(2), b.clone())], ""),
        ("emptied", &json!({}), vec![("helm", Some(2), owns(&[]))], ""),
        (
            "changed and removed",
            &json!({"b": 2}),
            vec![("helm", Some(2), b.clone())],
            "helm, <unknown>",
        ),
    ] {
        let new = version(json!({ "data": data }), &managers);
        assert_eq!(attribute(&old, &new), expected, "{case}");
    }
}

#[test]
fn kubernetes_list_changes_are_attributed_by_element() {
    let pod = |image: &str, args: &[&str]| {
        json!({"containers": [{"name": "log", "image": "l"},
            {"name": "web", "image": image, "args": args}]})
    };
    let (log, web) = (r#"k:{"name":"log"}"#, r#"k:{"name":"web"}"#);
    let all = json!({".": {}, "f:name": {}, "f:image": {}});
    let helm = ("helm", Some(5), json!({"f:containers": {log: all, web: {"f:name": {}}}}));
    let of = |name, second, field: &str| {
        (name, Some(second), json!({"f:containers": {web: {field: {}}}}))
    };
    let managers =
        |second| [helm.clone(), of("set", second, "f:image"), of("edit", second, "f:args")];
    let old = version(pod("1", &["a", "b"]), &managers(1));
    let (image, args) = (pod("2", &["a", "b"]), pod("1", &["a"]));
    let (image, args) = (version(image, &managers(2)), version(args, &managers(2)));
    assert_eq!(attribute(&old, &image), "set");
    assert_eq!(attribute(&old, &args), "edit");
    assert_eq!(ChangeAttribution::of_added(&old.1).to_string(), "edit, helm, set");
    // Backups of older agents have no record.
    let unrecorded = (old.0.clone(), Vec::new());
    assert_eq!(attribute(&unrecorded, &image), "set");
    assert_eq!(attribute(&unrecorded, &args), "");
    assert_eq!(attribute(&image, &unrecorded), "");
    for invalid in ["..", "AA\n1 helm", "Z\n1 helm", "A\nhelm"] {
        assert_eq!(attribute(&old, &(image.0.clone(), invalid.into())), "", "{invalid}");
    }
}

/// Generates two versions of an object, and the attribution that their difference must get.
struct RandomChange {
    random: Rng,
    /// Whether each manager wrote to the object between the versions.
    has_written: [bool; 3],
    field_sets: [Value; 3],
    expected: ChangeAttribution,
}

impl RandomChange {
    fn generate(seed: u64) -> ([(Value, Vec<u8>); 2], Self) {
        let mut random = Rng::with_seed(seed);
        let has_written = [(); 3].map(|()| random.u8(..4) > 0);
        let field_sets = [(); 3].map(|()| json!({}));
        let mut this =
            Self { random, has_written, field_sets, expected: ChangeAttribution::default() };
        let [old, new] = this.map(&[]);
        this.expected.partly_attributed &= !this.expected.is_empty();
        let versions = [(old, false), (new, true)].map(|(object, is_new)| {
            let managers = [0, 1, 2].map(|at| {
                let second = 1 + u8::from(is_new && has_written[at]);
                (MANAGERS[at], Some(second), this.field_sets[at].clone())
            });
            version(object, &managers)
        });
        (versions, this)
    }

    fn map(&mut self, path: &[String]) -> [Value; 2] {
        let [mut old, mut new] = [json!({}), json!({})];
        for name in &["z", "a.b/c", "B", "é"][..self.random.usize(1..=4)] {
            let path = [path, &[format!("f:{name}")]].concat();
            [old[name], new[name]] = match self.random.u8(..4) {
                0 if path.len() < 5 => self.map(&path),
                1 if path.len() < 5 => self.keyed_list(&path),
                _ => self.leaf(&path),
            };
        }
        [old, new]
    }

    fn keyed_list(&mut self, path: &[String]) -> [Value; 2] {
        let mut lists = [Vec::new(), Vec::new()];
        for number in 0..self.random.u8(1..4) {
            let name = number.to_string();
            let path = [path, &[format!("k:{}", json!({"name": name}))]].concat();
            for (list, mut element) in lists.iter_mut().zip(self.map(&path)) {
                element["name"] = name.as_str().into();
                list.push(element);
            }
        }
        lists.map(Value::from)
    }

    /// Returns a scalar or an atomic value, which may have any number of owners.
    fn leaf(&mut self, path: &[String]) -> [Value; 2] {
        let owners: Vec<usize> = (0..3).filter(|_| self.random.u8(..3) == 0).collect();
        for owner in &owners {
            *path.iter().fold(&mut self.field_sets[*owner], |set, key| &mut set[key]) = json!({});
        }
        let [old, new] = match self.random.u8(..3) {
            0 => [json!(1), json!("2")],
            1 => [json!([1, 2]), json!([1])],
            _ => [json!({"x": 1}), json!({"y": 1})],
        };
        if self.random.u8(..4) > 0 {
            return [old.clone(), old];
        }
        match owners[..] {
            [owner] if self.has_written[owner] => {
                self.expected.field_managers.insert(MANAGERS[owner].to_owned());
            }
            _ => self.expected.partly_attributed = true,
        }
        [old, new]
    }
}

#[test]
fn kubernetes_random_changes_are_attributed_to_their_writers() {
    let mut attributed = 0;
    for seed in 0..1000 {
        let ([old, new], change) = RandomChange::generate(seed);
        let found = ChangeAttribution::of_changed([&old.1, &new.1], [&old.0, &new.0]);
        assert_eq!(found, change.expected, "seed {seed}");
        attributed += usize::from(!found.is_empty());
    }
    assert!(attributed > 200, "only {attributed} changes have a manager");
}

fn damage(bytes: &[u8], random: &mut Rng) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    let symbol = *random.choice(b".-AZaz0 \n\xff{}[]:\"kv").unwrap();
    let at = random.usize(..bytes.len());
    match random.u8(..4) {
        0 => bytes[at] = symbol,
        1 => bytes.insert(at, symbol),
        2 => _ = bytes.remove(at),
        _ => bytes.truncate(at),
    }
    bytes
}

#[test]
fn kubernetes_invalid_field_managers_never_cause_a_panic() {
    for seed in 0..1000 {
        let ([old, new], RandomChange { mut random, field_sets, .. }) =
            RandomChange::generate(seed);
        let ([_, other], _) = RandomChange::generate(seed + 1);
        let entries =
            json!([{"manager": "helm", "time": "2026-01-01T00:00:00Z", "fieldsV1": field_sets[0]}]);
        let entries = damage(entries.to_string().as_bytes(), &mut random);
        let managed_fields = String::from_utf8_lossy(&entries).into_owned();
        let content = ObjectContent::new(other.0.clone(), managed_fields.into());
        for record in [damage(&new.1, &mut random), other.1, content.field_managers()] {
            for found in [
                ChangeAttribution::of_added(&record),
                ChangeAttribution::of_changed(
                    [&damage(&old.1, &mut random), &record],
                    [&old.0, &new.0],
                ),
                ChangeAttribution::of_changed([&old.1, &record], [&old.0, &other.0]),
            ] {
                let text = String::from_utf8_lossy(&record);
                assert!(found.field_managers.iter().all(|name| text.contains(name)), "seed {seed}");
            }
        }
    }
}
