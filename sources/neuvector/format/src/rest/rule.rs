//! REST calls that restore network, admission and response rules.

use serde_json::{Value, json};

use super::{
    Refusal, RestCallPlan, RestObject, USER_CREATED, USER_MADE, flag, list, number, origin, text,
    with_texts,
};

/// Maps an application number in an export to its API name.
fn application(number: &Value) -> Option<&'static str> {
    Some(match number.as_u64()? {
        1001 => "HTTP",
        1002 => "SSL",
        1003 => "SSH",
        1004 => "DNS",
        1005 => "DHCP",
        1006 => "NTP",
        1007 => "TFTP",
        1008 => "Echo",
        1009 => "RTSP",
        1010 => "SIP",
        2001 => "MySQL",
        2002 => "Redis",
        2003 => "ZooKeeper",
        2004 => "Cassandra",
        2005 => "MongoDB",
        2006 => "PostgreSQL",
        2007 => "Kafka",
        2008 => "Couchbase",
        2009 => "Wordpress",
        2010 => "ActiveMQ",
        2011 => "CouchDB",
        2012 => "ElasticSearch",
        2013 => "Memcached",
        2014 => "RabbitMQ",
        2015 => "Radius",
        2016 => "VoltDB",
        2017 => "Consul",
        2018 => "Syslog",
        2019 => "etcd",
        2020 => "Spark",
        2021 => "Apache",
        2022 => "nginx",
        2023 => "Jetty",
        2026 => "Oracle",
        2027 => "MSSQL",
        2028 => "GRPC",
        _ => return None,
    })
}

/// Returns the ID of the preceding rule. The API treats 0 as the first position.
fn predecessor_id(object: &RestObject<'_>) -> u64 {
    object.after.unwrap_or(0)
}

pub(super) fn network(object: &RestObject<'_>, id: u32) -> Result<RestCallPlan, Refusal> {
    let wanted = object.wanted;
    if origin(wanted) != USER_MADE || object.live.is_some_and(|live| origin(live) != USER_MADE) {
        return Err("the REST API cannot write learned rules");
    }
    // Dropping an unknown application could leave none, and a rule without applications matches all
    // of them.
    let names: Option<Vec<_>> = list(wanted, "applications").iter().map(application).collect();
    let rule = json!({
        "id": id,
        "cfg_type": USER_CREATED,
        "applications": names.ok_or("the rule refers to an application that strongroom does not recognize")?,
        "disable": flag(wanted, "Disable"),
    });
    let rule = with_texts(rule, wanted, &["comment", "from", "to", "ports", "action"]);
    let (path, after) = ("/v1/policy/rule", predecessor_id(object));
    let mut way = RestCallPlan::default();
    if object.live.is_some() {
        way.send("PATCH", format!("{path}/{id}"), json!({"config": rule}));
        way.send("PATCH", path, json!({"move": {"id": id, "after": after}}));
    } else {
        way.send("PATCH", path, json!({"insert": {"after": after, "rules": [rule]}}));
    }
    Ok(way)
}

/// Returns the container types that an admission rule checks. An empty bitmask means regular
/// containers.
pub(super) fn containers(rule: &Value) -> Vec<&'static str> {
    let bits = number(rule, "containers").max(1);
    let kinds = [(1, "containers"), (2, "init_containers"), (4, "ephemeral_containers")];
    kinds.into_iter().filter(|(bit, _)| bits & bit != 0).map(|(_, name)| name).collect()
}

pub(super) fn admission(
    object: &RestObject<'_>,
    list_name: &str,
    id: u32,
) -> Result<RestCallPlan, Refusal> {
    let wanted = object.wanted;
    let mut config = json!({
        "id": id,
        "cfg_type": USER_CREATED,
        "rule_type": list_name,
        "disable": flag(wanted, "disable"),
    });
    if flag(wanted, "critical") {
        let is_same = |live: &Value| {
            text(live, "comment") == text(wanted, "comment")
                && list(live, "criteria") == list(wanted, "criteria")
        };
        if !object.live.is_some_and(is_same) {
            return Err("the rule is built in, and the REST API can only enable or disable it");
        }
    } else {
        config = with_texts(config, wanted, &["category", "comment"]);
        config["criteria"] = list(wanted, "criteria").into();
        config["containers"] = containers(wanted).into();
        // The API rejects an exception rule that has this field at all.
        if list_name == "deny" {
            config["rule_mode"] = text(wanted, "rule_mode").into();
        }
    }
    let mut way = RestCallPlan { has_new_id: object.live.is_none(), ..RestCallPlan::default() };
    if way.has_new_id {
        config["id"] = 0.into();
        way.differs.push("the rule is restored with a new ID at the end of the list");
    }
    let method = if way.has_new_id { "POST" } else { "PATCH" };
    way.send(method, "/v1/admission/rule", json!({"config": config}));
    Ok(way)
}

pub(super) fn response(object: &RestObject<'_>, id: u32) -> Result<RestCallPlan, Refusal> {
    let wanted = object.wanted;
    let rule = json!({
        "id": id,
        "cfg_type": USER_CREATED,
        "actions": list(wanted, "actions"),
        "webhooks": list(wanted, "webhooks"),
        "disable": flag(wanted, "disable"),
    });
    let mut rule = with_texts(rule, wanted, &["event", "comment", "group"]);
    let conditions = list(wanted, "conditions");
    if !conditions.is_empty() {
        rule["conditions"] = conditions.into();
    } else if !object.live.is_some_and(|live| list(live, "conditions").is_empty()) {
        return Err("the REST API rejects response rules without conditions");
    }
    let path = "/v1/response/rule";
    let mut way = RestCallPlan::default();
    if object.live.is_some() {
        // The API cannot move a response rule, and might reject the rule if it were deleted and
        // reinserted.
        way.differs.push("the rule keeps its current position");
        way.send("PATCH", format!("{path}/{id}"), json!({"config": rule}));
    } else {
        way.send(
            "PATCH",
            path,
            json!({"insert": {"after": predecessor_id(object), "rules": [rule]}}),
        );
    }
    Ok(way)
}
