//! Builds the tables that kubectl and k9s display. Custom resources have the printer columns of
//! their CRD. Built-in kinds have columns that need no `status`.

use jsonpath_rust::parser::model::JpQuery;
use jsonpath_rust::parser::parse_json_path;
use jsonpath_rust::query::js_path_process;
use serde_json::{Value, json};

use crate::KindName;

/// The column types that only built-in kinds use: the number of values, and all values.
const COUNT: &str = "count";
const LIST: &str = "list";
const IMAGES: &str = ".spec.template.spec.containers[*].image";

/// The kinds, name, type and path of each built-in column.
const BUILT_IN_COLUMNS: [(&[&str], &str, &str, &str); 18] = [
    (&["Deployment", "StatefulSet", "ReplicaSet"], "Desired", "integer", ".spec.replicas"),
    (&["Deployment", "StatefulSet", "ReplicaSet", "DaemonSet", "Job"], "Images", LIST, IMAGES),
    (&["Pod"], "Images", LIST, ".spec.containers[*].image"),
    (&["CronJob"], "Schedule", "string", ".spec.schedule"),
    (&["CronJob"], "Suspend", "boolean", ".spec.suspend"),
    (&["Service"], "Type", "string", ".spec.type"),
    (&["Service"], "Cluster-IP", "string", ".spec.clusterIP"),
    (&["Service"], "Ports", LIST, ".spec.ports[*].port"),
    (&["Ingress"], "Class", "string", ".spec.ingressClassName"),
    (&["Ingress"], "Hosts", LIST, ".spec.rules[*].host"),
    (&["Secret"], "Type", "string", ".type"),
    (&["Secret", "ConfigMap"], "Data", COUNT, "['data','binaryData'].*"),
    (&["PersistentVolumeClaim"], "Volume", "string", ".spec.volumeName"),
    (&["PersistentVolumeClaim"], "Request", "string", ".spec.resources.requests.storage"),
    (&["PersistentVolume"], "Capacity", "string", ".spec.capacity.storage"),
    (
        &["PersistentVolume", "PersistentVolumeClaim"],
        "StorageClass",
        "string",
        ".spec.storageClassName",
    ),
    (&["RoleBinding", "ClusterRoleBinding"], "Role", "string", ".roleRef.name"),
    (&["StorageClass"], "Provisioner", "string", ".provisioner"),
];

struct Column {
    name: String,
    kind: String,
    priority: i64,
    /// `None` if the path is invalid. The cells are then empty.
    path: Option<JpQuery>,
}

impl Column {
    fn new(name: &str, kind: &str, path: &str) -> Self {
        let path = parse_json_path(&standard_path(path)).ok();
        Self { name: name.to_owned(), kind: kind.to_owned(), priority: 0, path }
    }

    fn definition(&self) -> Value {
        let kind = match self.kind.as_str() {
            COUNT => "integer",
            LIST => "string",
            kind => kind,
        };
        let format = if self.name == "Name" { "name" } else { "" };
        json!({"name": self.name, "type": kind, "format": format, "description": "",
            "priority": self.priority})
    }

    /// Times are shown as ages at `now`.
    fn cell(&self, object: &Value, now: i64) -> Value {
        let found = self.path.as_ref().and_then(|path| js_path_process(path, object).ok());
        let values: Vec<&Value> = found.into_iter().flatten().map(|it| it.val).collect();
        let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        match (self.kind.as_str(), values.first().copied()) {
            (COUNT, _) => values.len().into(),
            (_, None | Some(Value::Null)) => Value::Null,
            (LIST, _) => values.iter().map(|it| text(it)).collect::<Vec<_>>().join(",").into(),
            ("string", Some(value)) => text(value).into(),
            ("date", Some(value)) => {
                let time = text(value).parse::<jiff::Timestamp>();
                time.map_or("<invalid>".into(), |time| age(now - time.as_second()).into())
            }
            ("integer" | "number", Some(value @ Value::Number(_)))
            | ("boolean", Some(value @ Value::Bool(_))) => value.clone(),
            _ => Value::Null,
        }
    }
}

/// Formats an age in its largest unit of which it has at least two.
fn age(seconds: i64) -> String {
    let units = [(86_400, 'd'), (3600, 'h'), (60, 'm')];
    let (size, unit) = units.into_iter().find(|(size, _)| seconds >= 2 * size).unwrap_or((1, 's'));
    format!("{}{unit}", seconds.max(0) / size)
}

/// The columns of one kind, and the backup's time in Unix seconds.
pub(super) struct TableLayout(Vec<Column>, i64);

impl TableLayout {
    /// `crd` is null if the backup has none for the kind.
    pub(super) fn new(kind: &KindName, version: &str, crd: &Value, time: i64) -> Self {
        let mut columns = vec![Column::new("Name", "string", ".metadata.name")];
        let mut versions = crd["spec"]["versions"].as_array().into_iter().flatten();
        let defined = versions.find(|it| it["name"] == version);
        let defined = defined.and_then(|it| it["additionalPrinterColumns"].as_array());
        for column in defined.into_iter().flatten() {
            let text = |field: &str| column[field].as_str().unwrap_or_default();
            let priority = column["priority"].as_i64().unwrap_or(0);
            let column = Column::new(text("name"), text("type"), text("jsonPath"));
            columns.push(Column { priority, ..column });
        }
        if columns.len() == 1 {
            for (kinds, name, of_type, path) in BUILT_IN_COLUMNS {
                if !kind.is_extension() && kinds.contains(&kind.kind.as_str()) {
                    columns.push(Column::new(name, of_type, path));
                }
            }
            columns.push(Column::new("Age", "date", ".metadata.creationTimestamp"));
        }
        Self(columns, time)
    }

    /// Returns a table without rows.
    pub(super) fn head(&self) -> Value {
        let columns: Vec<Value> = self.0.iter().map(Column::definition).collect();
        json!({"apiVersion": "meta.k8s.io/v1", "kind": "Table", "columnDefinitions": columns})
    }

    /// Returns an object's row. `include` is the request's `includeObject` parameter, and
    /// `may_be_older` marks its age as a lower bound.
    pub(super) fn row(&self, mut object: Value, include: &str, may_be_older: bool) -> Value {
        let cells = self.0.iter().map(|column| match column.cell(&object, self.1) {
            Value::String(age) if may_be_older && column.name == "Age" => format!(">{age}").into(),
            cell => cell,
        });
        let cells: Vec<Value> = cells.collect();
        let mut row = json!({"cells": cells});
        row["object"] = match include {
            "None" => Value::Null,
            "Object" => object,
            _ => {
                let mut partial =
                    json!({"apiVersion": "meta.k8s.io/v1", "kind": "PartialObjectMetadata"});
                partial["metadata"] = object["metadata"].take();
                partial
            }
        };
        row
    }
}

/// Converts a Kubernetes JSONPath to RFC 9535. In Kubernetes, a name after a dot may contain
/// hyphens, slashes and escaped dots.
pub(super) fn standard_path(path: &str) -> String {
    let (mut standard, mut depth) = (String::from("$"), 0_usize);
    let mut characters = path.chars().peekable();
    while let Some(character) = characters.next() {
        match character {
            '.' if depth == 0 && !matches!(characters.peek(), Some('*')) => {
                let mut name = String::new();
                while let Some(next) = characters.next_if(|it| !matches!(it, '.' | '[')) {
                    name.extend(if next == '\\' { characters.next() } else { Some(next) });
                }
                match (name.is_empty(), characters.peek()) {
                    (false, _) => standard.push_str(&format!("['{name}']")),
                    (true, Some('.')) => standard.push_str(".."),
                    (true, _) => {}
                }
            }
            '\\' if characters.peek() == Some(&'.') => {}
            _ => {
                depth += usize::from(character == '[');
                depth = depth.saturating_sub(usize::from(character == ']'));
                standard.push(character);
            }
        }
    }
    standard
}
