//! The in-memory state of a fake NeuVector controller.

use std::collections::BTreeMap;
use std::iter::RepeatN;
use std::net::IpAddr;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::auth::Caller;
use crate::crypto::{FieldCipher, random, usable};
use crate::import::{ImportFaults, ImportTask};
use crate::kv::{Kv, NEVER, ROOT, now};
use crate::options::{ControllerOptions, InitialState, Keys};
use crate::replicas::ReplicaSet;
use crate::{example, export_format};

/// The state shared by all listeners.
pub(crate) struct ControllerState {
    /// The address of the replica that is handling the current request.
    pub(crate) ip: IpAddr,
    pub(crate) replicas: ReplicaSet,
    pub(crate) id: String,
    pub(crate) version: String,
    pub(crate) started: Timestamp,
    pub(crate) kv: Kv,
    pub(crate) cipher: FieldCipher,
    /// The current Secret, even if it is unusable for encryption.
    pub(crate) secret: Keys,
    /// The key that encrypted the webhook certificates at the first start.
    certificate_key: Option<(u32, Vec<u8>)>,
    pub(crate) sessions: BTreeMap<String, Caller>,
    /// Temporary tokens of imports. Each becomes a session when it is first used.
    pub(crate) unused_tokens: BTreeMap<String, Caller>,
    /// The running import, or the last one.
    pub(crate) task: Option<ImportTask>,
    pub(crate) events: Vec<Value>,
    pub(crate) requests: Vec<String>,
    pub(crate) imports: Vec<Vec<String>>,
    /// The omitted endpoints and the delay for each upcoming export.
    pub(crate) missed_locks: RepeatN<(Vec<String>, Duration)>,
    pub(crate) next_import: ImportFaults,
    pub(crate) eula_broken: bool,
    pub(crate) loses_next_delete: bool,
    /// The mode that a custom resource sets, by group.
    pub(crate) resource_modes: BTreeMap<String, String>,
}

impl ControllerState {
    pub(crate) fn new(start: ControllerOptions) -> Self {
        let numbers =
            start.version.split(['v', '.', '-']).filter_map(|part| part.parse::<u32>().ok());
        let legacy = start.version.starts_with('v') && numbers.lt([5, 4, 7]);
        assert!(legacy || usable(&start.keys), "a controller needs a current key of 32 bytes");
        let mut store = Self {
            ip: start.ip,
            replicas: ReplicaSet::default(),
            id: hex::encode(random::<32>()),
            version: start.version,
            started: Timestamp::now(),
            kv: Kv::default(),
            cipher: FieldCipher { keys: start.keys.clone(), legacy },
            certificate_key: start.keys.clone().pop_last().filter(|_| !legacy),
            secret: start.keys,
            sessions: BTreeMap::new(),
            unused_tokens: BTreeMap::new(),
            task: None,
            events: Vec::new(),
            requests: Vec::new(),
            imports: Vec::new(),
            missed_locks: std::iter::repeat_n(Default::default(), 0),
            next_import: ImportFaults::default(),
            eula_broken: false,
            loses_next_delete: false,
            resource_modes: BTreeMap::new(),
        };
        match start.state {
            InitialState::Empty => example::install(&mut store, &start.bootstrap_password),
            InitialState::Example => example::populate(&mut store),
            InitialState::Volume(dir) => {
                export_format::read_volume(&mut store, &dir);
                example::install(&mut store, &start.bootstrap_password);
            }
            InitialState::Export(bytes) => {
                let text = export_format::gunzip(&bytes).expect("an export is gzip");
                let pairs = export_format::pairs(text.split_once('\n').expect("it has a header").1);
                store.kv.0.extend(pairs.into_iter().filter(|(_, line)| !line.is_empty()));
            }
        }
        store
    }

    pub(crate) fn can_decrypt_certificates(&self) -> bool {
        self.certificate_key.as_ref().is_none_or(|(n, key)| self.secret.get(n) == Some(key))
    }

    /// Stores one pair from a backup, and returns the names of the fields that cannot be decrypted.
    pub(crate) fn restore(&mut self, key: &str, line: &str, reencrypt: bool) -> Vec<String> {
        if line.is_empty() {
            return Vec::new();
        }
        let endpoint = export_format::endpoint(key);
        let (line, failed) = match endpoint {
            "federation" | "server" | "system" | "registry" => {
                self.cipher.reencrypt(line, reencrypt)
            }
            _ => (line.to_owned(), Vec::new()),
        };
        self.kv.0.insert(key.to_owned(), line);
        if endpoint == "user" {
            let reset = json!({"pwd_reset_time": now(), "failed_login_count": 0,
                "block_login_since": NEVER});
            self.kv.amend(key.trim_start_matches(ROOT), &reset);
        }
        failed
    }

    /// Adds an entry to the event log.
    pub(crate) fn event(&mut self, name: &str, caller: &Caller) {
        let (category, level) = match name {
            "Configuration.Import.Failed" => ("CONFIGURATION", "Error"),
            "Configuration.Import" | "Configuration.Export" => ("CONFIGURATION", "Notice"),
            "User.Resource.Access.Denied" => ("AUTH", "Warning"),
            "RESTful.Write" => ("RESTFUL", "Info"),
            _ => ("AUTH", "Info"),
        };
        let roles = if caller.temporary { json!({}) } else { json!({"": caller.role}) };
        let now = Timestamp::now();
        self.events.push(json!({
            "name": name, "category": category, "level": level,
            "message": format!("{name} by {}", caller.name),
            "user": caller.name, "user_roles": roles, "user_addr": "", "user_session": "",
            "reported_at": format!("{now:.0}"), "reported_timestamp": now.as_second(),
            "cluster_name": self.kv.get("system")["cluster_name"], "controller_id": self.id,
            "controller_name": crate::status::POD, "host_id": "node-1:", "host_name": "node-1",
            "enforcer_id": "", "enforcer_name": "", "workload_domain": "", "workload_id": "",
            "workload_image": "", "workload_name": "", "workload_service": "",
        }));
    }
}
