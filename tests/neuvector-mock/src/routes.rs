//! Routes and authorizes REST requests to the fake NeuVector controller.

use serde_json::{Value, json};

use crate::auth::{self, Caller};
use crate::kv::{DENY, EXCEPTION, NETWORK, RESPONSE, text};
use crate::store::ControllerState;
use crate::wire::{HandlerResult, Reply, Request, ok, refuse, require_object};
use crate::{deletes, export_format, import, rules, status, views, writes, yaml};

/// Handles a request to the REST port.
pub(crate) fn handle_request(store: &mut ControllerState, request: &Request) -> Reply {
    let (method, uri) = (request.head.method.as_str(), &request.head.uri);
    let target = uri.path_and_query().map_or("", |target| target.as_str());
    store.requests.push(format!("{method} {target}"));
    let path: Vec<_> = uri.path().split('/').skip(1).collect();
    route(store, request, method, &path).unwrap_or_else(|refusal| refusal)
}

fn route(
    store: &mut ControllerState,
    request: &Request,
    method: &str,
    path: &[&str],
) -> HandlerResult {
    match (method, path) {
        ("GET", ["v1", "eula"]) => return status::eula(store),
        _ if store.replicas.rejects_logins() => return Err(refuse(401, 3, "")),
        ("POST", ["v1", "auth"]) => return auth::login(store, &request.json()["password"]),
        _ => {}
    }
    let caller = auth::identify(store, request)?;
    let polls = !request.header("x-transaction-id").is_empty();
    let allowed = match (method, path) {
        (_, ["v1", "auth" | "selfapikey"]) => true,
        ("POST", ["v1", "file", .., "config"]) if polls => {
            caller.temporary || caller.can_read(&store.kv, "config")
        }
        ("POST", ["v1", "file", "config"]) if store.kv.fed_role() == "master" => {
            caller.can_write() && caller.role == "fedAdmin"
        }
        ("GET", ["v1", "file", "config"]) => caller.can_read(&store.kv, "config"),
        ("GET", _) | ("POST", ["v1", "file", "group" | "admission"]) => {
            caller.can_read(&store.kv, "nv_resource")
        }
        _ => caller.can_write(),
    };
    if !allowed {
        store.event("User.Resource.Access.Denied", &caller);
        return Err(refuse(403, 25, ""));
    }
    match (method, path) {
        ("PATCH", ["v1", "auth"]) => ok(Value::Null),
        ("DELETE", ["v1", "auth"]) => {
            auth::end_session(store, request.header("x-auth-token"));
            ok(Value::Null)
        }
        ("GET", ["v1", "file", "config"]) => export_format::export(store, request)
            .inspect(|_| store.event("Configuration.Export", &caller)),
        ("POST", ["v1", "file", .., "config"]) if polls => import::poll(store, request, &caller),
        ("POST", ["v1", "file", "config"]) => import::start(store, request, &caller, import::read),
        ("POST", ["v1", "file", "group"]) => yaml::export_groups(&store.kv, &request.json()),
        ("POST", ["v1", "file", "admission"]) => yaml::export_admission(&store.kv, &request.json()),
        ("POST", ["v1", "file", kind @ ("group" | "admission"), "config"]) => {
            import::start(store, request, &caller, |_, request| yaml::read(kind, request))
        }
        ("DELETE", _) if std::mem::take(&mut store.loses_next_delete) => ok(Value::Null),
        ("GET", _) => ok(read(store, request, &caller, path)?),
        _ => {
            let body = write(store, &request.json(), &caller, method, path)?;
            store.event("RESTful.Write", &caller);
            ok(body)
        }
    }
}

fn read(
    store: &ControllerState,
    request: &Request,
    caller: &Caller,
    path: &[&str],
) -> Result<Value, Reply> {
    let kv = &store.kv;
    let one = |endpoint: &str, name: &str| require_object(kv.get(&format!("{endpoint}/{name}")));
    let all = |prefix, view: fn(&Value) -> Value| -> Vec<Value> {
        kv.below(prefix).map(|(_, stored)| view(&stored)).collect()
    };
    let ordered = |rules, view: fn(&Value) -> Value| kv.rules(rules).iter().map(view).collect();
    let page = |list: Vec<Value>| -> Value {
        let limit = request.query("limit").parse().ok().filter(|limit| *limit > 0);
        let scope = request.query("scope");
        let in_scope = |item: &Value| match scope {
            "local" | "fed" => (item["cfg_type"] == "federal") == (scope == "fed"),
            _ => true,
        };
        let list = list.into_iter().filter(in_scope);
        list.skip(request.query("start").parse().unwrap_or(0))
            .take(limit.unwrap_or(usize::MAX))
            .collect()
    };
    Ok(match path {
        ["v1", "file", "group", "config"] if store.replicas.has_stalled_import => {
            json!({"data": {"status": "no_response"}})
        }
        ["v1", "controller"] => status::controllers(store),
        ["v1", "system", "summary"] => status::summary(store),
        ["v1", "system", "alerts"] => status::alerts(),
        ["v2", "system", "config"] => status::settings(kv),
        ["v1", "fed", "member"] => status::federation(kv),
        ["v1", "log", "event"] => {
            json!({"events": page(store.events.iter().rev().cloned().collect())})
        }
        ["v1", "selfapikey"] => json!({"apikey": views::api_key(&one("apikey", &caller.name)?),
            "global_permissions": auth::permissions(kv, &caller.role), "domain_permissions": {}}),
        ["v1", "api_key"] => json!({"apikeys": all("apikey/", views::api_key),
            "global_roles": views::role_names(kv, true),
            "domain_roles": views::role_names(kv, false)}),
        ["v1", "user_role"] => json!({"roles": views::roles(kv)}),
        ["v1", "server"] => json!({"servers": all("server/", views::server), "mappable_roles": {
            "default_roles": views::role_names(kv, true),
            "group_roles": views::role_names(kv, true),
            "group_domain_roles": views::role_names(kv, false)}}),
        ["v1", "server", name] => json!({"server": views::server(&one("server", name)?)}),
        ["v1", "scan", "registry"] => json!({"summarys": page(all("registry/", views::registry))}),
        ["v1", "scan", "registry", name] => {
            json!({"summary": views::registry(&one("registry", name)?)})
        }
        ["v1", "scan", "sigstore", "root_of_trust"] => {
            json!({"roots_of_trust": all("sigstore_roots_of_trust/", views::root_of_trust)})
        }
        ["v1", "custom_check"] => json!({"configs": views::custom_checks(kv)}),
        ["v1", "group"] => json!({"groups": page(views::groups(kv))}),
        ["v1", "group", name] => json!({"group": views::group_in_full(kv, &one("group", name)?)}),
        ["v1", "policy", "rule"] => json!({"rules": page(ordered(NETWORK, views::network_rule))}),
        ["v1", "response", "rule"] => {
            json!({"rules": page(ordered(RESPONSE, views::response_rule))})
        }
        ["v1", "admission", "rules"] => {
            let lists = [EXCEPTION, DENY].map(|list| ordered(list, views::admission_rule));
            json!({"rules": lists.concat()})
        }
        _ => return Err(refuse(404, 1, "")),
    })
}

fn write(
    store: &mut ControllerState,
    body: &Value,
    caller: &Caller,
    method: &str,
    path: &[&str],
) -> Result<Value, Reply> {
    let (kv, cipher, config) = (&mut store.kv, &store.cipher, &body["config"]);
    match (method, path) {
        ("POST", ["v1", "api_key"]) => {
            let name = text(&body["apikey"]["apikey_name"]);
            writes::target(kv, "apikey", &[], &json!({"name": name}))?;
            let secret = auth::create_key(kv, &body["apikey"], &caller.name)?;
            return Ok(json!({"apikey": {"apikey_name": name, "apikey_secret": secret}}));
        }
        ("PATCH", ["v1", "admission", "rule"]) => rules::admission(kv, false, config).map(drop),
        ("POST", ["v1", "admission", "rule"]) => {
            let rule = rules::admission(kv, true, config)?;
            return Ok(json!({"rule": views::admission_rule(&rule)}));
        }
        ("DELETE", ["v1", rest @ ..]) => deletes::delete(kv, rest),
        // The store Secret alert cannot be acknowledged, although the response is 200.
        ("POST", ["v1", "internal", "alert"]) => Ok(()),
        ("POST", ["v1", "group"]) | ("PATCH", ["v1", "group", _]) => {
            writes::group(kv, &path[2..], config)
        }
        ("POST", ["v1", "server"]) | ("PATCH", ["v1", "server", _]) => {
            writes::server(kv, cipher, &path[2..], config)
        }
        ("POST", ["v1" | "v2", "scan", "registry"])
        | ("PATCH", ["v1" | "v2", "scan", "registry", _]) => {
            writes::registry(kv, cipher, &path[3..], config)
        }
        ("PATCH", ["v1", "process_profile", name]) => {
            writes::processes(kv, name, &body["process_profile_config"])
        }
        ("PATCH", ["v1", "file_monitor", name]) => writes::files(kv, name, config),
        ("PATCH", ["v1", "policy", "rule"]) => rules::arrange(kv, NETWORK, rules::network, body),
        ("PATCH", ["v1", "response", "rule"]) => {
            rules::arrange(kv, RESPONSE, rules::response, body)
        }
        ("PATCH", ["v1", "policy", "rule", id]) => {
            rules::change(kv, &NETWORK.key(id), rules::network, config)
        }
        ("PATCH", ["v1", "response", "rule", id]) => {
            rules::change(kv, &RESPONSE.key(id), rules::response, config)
        }
        _ => Err(refuse(404, 1, "")),
    }
    .map(|()| Value::Null)
}
