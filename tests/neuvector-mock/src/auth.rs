//! Logins, sessions, API keys and role permissions of the fake NeuVector controller.

use jiff::Timestamp;
use serde_json::{Value, json};

use crate::crypto::{hash, matches, random};
use crate::kv::{Kv, fill, items, now, text};
use crate::store::ControllerState;
use crate::wire::{HandlerResult, Reply, Request, error, ok, refuse, reply, require};

/// The authenticated sender of a request.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) name: String,
    pub(crate) role: String,
    /// Whether the caller used an import's temporary token, which only allows polling.
    pub(crate) temporary: bool,
}

impl Caller {
    pub(crate) fn new(name: &str, role: &str) -> Self {
        Self { name: name.to_owned(), role: role.to_owned(), temporary: false }
    }

    pub(crate) fn can_write(&self) -> bool {
        !self.temporary && ["admin", "fedAdmin"].contains(&self.role.as_str())
    }

    pub(crate) fn can_read(&self, kv: &Kv, id: &str) -> bool {
        let granted = |permission: &Value| permission["id"] == id && permission["read"] == true;
        !self.temporary && items(&permissions(kv, &self.role)).iter().any(granted)
    }
}

/// Returns the permissions of a built-in or custom role.
pub(crate) fn permissions(kv: &Kv, role: &str) -> Value {
    let one = |id: &str, read: bool, write: bool| json!({"id": id, "read": read, "write": write});
    let admin = match role {
        "admin" | "fedAdmin" => true,
        "reader" | "fedReader" => false,
        "ciops" => return json!([one("ci_scan", false, true)]),
        _ => return items(&kv.get(&format!("user_role/{role}"))["permissions"]).into(),
    };
    let areas = "admctrl authentication authorization compliance config nv_resource reg_scan \
        rt_policy rt_scan vulnerability";
    let logs = ["audit_events", "events", "security_events"].map(|id| one(id, true, false));
    let areas = areas.split(' ').map(|id| one(id, true, admin));
    areas.chain(logs).chain(admin.then(|| one("ci_scan", false, true))).collect()
}

/// Returns a random token with the three-part shape of a JWT.
pub(crate) fn token() -> String {
    [(); 3].map(|()| hex::encode(random::<16>())).join(".")
}

pub(crate) fn open_session(store: &mut ControllerState, token: &str, caller: Caller) {
    store.event("User.Login", &caller);
    store.sessions.insert(token.to_owned(), caller);
}

pub(crate) fn end_session(store: &mut ControllerState, token: &str) {
    if let Some(caller) = store.sessions.remove(token) {
        store.event("User.Logout", &caller);
    }
}

/// Authenticates a request by its token or API key.
pub(crate) fn identify(store: &mut ControllerState, request: &Request) -> Result<Caller, Reply> {
    let token = request.header("x-auth-token");
    if let Some(caller) = store.unused_tokens.remove(token) {
        open_session(store, token, caller);
    }
    let caller = match request.header("x-auth-apikey").split(':').collect::<Vec<_>>()[..] {
        [name, secret] if token.is_empty() => {
            let key = store.kv.get(&format!("apikey/{name}"));
            let valid = key["expiration_timestamp"].as_i64() > Some(Timestamp::now().as_second())
                && matches(secret, text(&key["secret_key_hash"]));
            valid.then(|| Caller::new(name, text(&key["role"])))
        }
        _ => store.sessions.get(token).cloned(),
    };
    caller.ok_or_else(|| refuse(401, 3, ""))
}

/// Handles `POST /v1/auth`.
pub(crate) fn login(store: &mut ControllerState, given: &Value) -> HandlerResult {
    let (name, password) = (text(&given["username"]), text(&given["password"]));
    let key = format!("user/{name}");
    let user = store.kv.get(&key);
    let full = store.sessions.values().filter(|caller| caller.name == name).count() >= 32;
    if full || !matches(password, text(&user["password_hash"])) {
        return Err(refuse(401, 3, ""));
    }
    if user["reset_password_in_next_login"] == true {
        let Some(new) = given["new_password"].as_str() else {
            return ok(json!({"token": null, "need_to_reset_password": true,
                "password_days_until_expire": 0, "password_hours_until_expire": 0}));
        };
        check_strength(&store.kv, new)?;
        let reset = json!({"password_hash": hash(new), "pwd_reset_time": now(),
            "reset_password_in_next_login": false, "use_bootstrap_password": false});
        store.kv.amend(&key, &reset);
    }
    let (count, time) = (user["login_count"].as_u64().unwrap_or(0) + 1, Timestamp::now());
    store.kv.amend(&key, &json!({"login_count": count, "last_login_at": time.to_string()}));
    let (token, role) = (token(), text(&user["role"]));
    open_session(store, &token, Caller::new(name, role));
    ok(json!({
        "need_to_reset_password": false,
        "password_days_until_expire": -1, "password_hours_until_expire": 0,
        "token": {
            "token": token, "username": name, "fullname": user["fullname"], "password": "",
            "email": user["email"], "server": user["server"], "locale": user["locale"],
            "timeout": user["timeout"], "role": role, "role_domains": user["role_domains"],
            "global_permissions": permissions(&store.kv, role), "domain_permissions": {},
            "login_count": count, "last_login_at": format!("{time:.0}"),
            "last_login_timestamp": time.as_second(), "default_password": false,
            "modify_password": false, "password_resettable": false,
            "blocked_for_failed_login": false, "blocked_for_password_expired": false,
        },
    }))
}

fn check_strength(kv: &Kv, password: &str) -> Result<(), Reply> {
    let count = |class: fn(&char) -> bool| password.chars().filter(class).count();
    let has = json!({
        "min_len": password.len(), "min_digit_count": count(char::is_ascii_digit),
        "min_uppercase_count": count(char::is_ascii_uppercase),
        "min_lowercase_count": count(char::is_ascii_lowercase),
        "min_special_count": count(char::is_ascii_punctuation),
    });
    let needs = fill(has.clone(), &kv.get("pwd_profile/default"), &[]);
    if has.as_object().into_iter().flatten().all(|(name, n)| n.as_u64() >= needs[name].as_u64()) {
        return Ok(());
    }
    let mut body = error(14, "Weak password");
    body["password_profile_basic"] = needs;
    Err(reply(400, &body))
}

/// Stores a new API key and returns its secret.
pub(crate) fn create_key(kv: &mut Kv, given: &Value, creator: &str) -> Result<String, Reply> {
    let (name, now) = (text(&given["apikey_name"]), Timestamp::now().as_second());
    let hours = match text(&given["expiration_type"]) {
        "onehour" => 1,
        "oneday" => 24,
        "onemonth" => 24 * 30,
        "oneyear" => 24 * 365,
        "never" => 24 * 365 * 1000,
        _ => given["expiration_hours"].as_i64().unwrap_or(0),
    };
    require(!name.is_empty() && hours > 0, "an API key needs a name and a lifetime")?;
    let secret = hex::encode(random::<32>());
    let key = json!({"name": name, "secret_key_hash": hash(&secret), "description": "",
        "expiration_type": "", "expiration_hours": 0, "expiration_timestamp": now + hours * 3600,
        "role": "", "role_domains": {}, "locale": "en", "created_timestamp": now,
        "created_by_entity": creator});
    kv.set(&format!("apikey/{name}"), &fill(key, given, &[]));
    Ok(secret)
}
