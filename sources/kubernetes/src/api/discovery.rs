//! Kubernetes API discovery. Uses aggregated discovery (two requests), or one request per group
//! version on servers older than 1.26.
//!
//! kube's `Discovery` discards the freshness of a group version, so the kinds of an unavailable
//! aggregated API would look deleted.

use std::collections::HashSet;

use ::kube::core::discovery::v2::{
    ACCEPT_AGGREGATED_DISCOVERY_V2, APIGroupDiscovery, APIGroupDiscoveryList, APIResourceDiscovery,
    APISubresourceDiscovery, APIVersionDiscovery, GroupVersionKind,
};
use proto_types::Code;
use serde_json::Value;

use super::{ApiFailure, KubeApi, RequestDescription};

/// The freshness value of a group version whose aggregated API server is unavailable.
pub(crate) const STALE: &str = "Stale";

/// Returns all API groups that the server serves.
pub(crate) async fn groups(api: &KubeApi) -> Result<Vec<APIGroupDiscovery>, ApiFailure> {
    let mut groups = Vec::new();
    for root in ["/api", "/apis"] {
        let found = get_discovery(api, root).await?;
        if found["kind"] == "APIGroupDiscoveryList" {
            let list: APIGroupDiscoveryList = serde_json::from_value(found).map_err(|_| {
                ApiFailure::Answer(format!("cannot parse the discovery document at {root}"))
            })?;
            groups.extend(list.items);
        } else {
            groups.extend(legacy_discovery(api, root, &found).await?);
        }
    }
    Ok(groups)
}

/// Returns the server's version. No backup depends on it, so only rejected credentials are an error.
pub(crate) async fn server_version(api: &KubeApi) -> Result<Option<String>, ApiFailure> {
    let operation = RequestDescription { verb: "get", resource: "the path /version".to_owned() };
    let get = || {
        let request = http::Request::get("/version");
        request.body(Vec::new()).map_err(::kube::core::request::Error::BuildRequest)
    };
    match api.request(&operation, get).await {
        Ok(version) => Ok(version["gitVersion"].as_str().map(str::to_owned)),
        Err(failure) if failure.code() == Code::Unauthenticated => Err(failure),
        Err(_) => Ok(None),
    }
}

async fn get_discovery(api: &KubeApi, path: &str) -> Result<Value, ApiFailure> {
    let operation = RequestDescription { verb: "get", resource: format!("the path {path}") };
    let get = || {
        let request = http::Request::get(path);
        let request = request.header(http::header::ACCEPT, ACCEPT_AGGREGATED_DISCOVERY_V2);
        request.body(Vec::new()).map_err(::kube::core::request::Error::BuildRequest)
    };
    api.request(&operation, get).await
}

/// Performs legacy discovery, which requests each group version separately.
async fn legacy_discovery(
    api: &KubeApi,
    root: &str,
    list: &Value,
) -> Result<Vec<APIGroupDiscovery>, ApiFailure> {
    let mut groups = Vec::new();
    for (name, numbers) in group_versions(list) {
        let mut versions = Vec::new();
        for number in numbers {
            let path = match name.as_str() {
                "" => format!("{root}/{number}"),
                name => format!("{root}/{name}/{number}"),
            };
            let (resources, freshness) = match get_discovery(api, &path).await {
                Ok(found) => (resources(&found), None),
                // The aggregated API server for this version is unavailable.
                Err(ApiFailure::Failed(_) | ApiFailure::NotFound) => {
                    (Vec::new(), Some(STALE.to_owned()))
                }
                Err(failure) => return Err(failure),
            };
            versions.push(APIVersionDiscovery { version: Some(number), resources, freshness });
        }
        let mut group = APIGroupDiscovery { versions, ..APIGroupDiscovery::default() };
        group.metadata.get_or_insert_default().name = Some(name);
        groups.push(group);
    }
    Ok(groups)
}

/// Returns the groups with their versions, preferred version first.
fn group_versions(list: &Value) -> Vec<(String, Vec<String>)> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let all = |value: &Value| value.as_array().cloned().unwrap_or_default();
    if list["versions"].is_array() {
        return vec![(String::new(), all(&list["versions"]).iter().map(text).collect())];
    }
    let group = |group: &Value| {
        let preferred = text(&group["preferredVersion"]["version"]);
        let numbers = all(&group["versions"]).iter().map(|v| text(&v["version"])).collect();
        let (mut first, others): (Vec<String>, Vec<String>) =
            Vec::into_iter(numbers).partition(|number| *number == preferred);
        first.extend(others);
        (text(&group["name"]), first)
    };
    all(&list["groups"]).iter().map(group).collect()
}

fn resources(list: &Value) -> Vec<APIResourceDiscovery> {
    let names = list["resources"].as_array().into_iter().flatten();
    let names: HashSet<&str> = names.filter_map(|found| found["name"].as_str()).collect();
    let resource = |found: &Value| {
        let text = |field: &str| found[field].as_str().map(str::to_owned);
        let texts = |field: &str| serde_json::from_value(found[field].clone()).unwrap_or_default();
        // Names with a slash are subresources.
        let name = text("name").filter(|name| !name.contains('/'))?;
        let has_status = names.contains(format!("{name}/status").as_str());
        let status = APISubresourceDiscovery {
            subresource: Some("status".to_owned()),
            ..Default::default()
        };
        let scope = if found["namespaced"] == true { "Namespaced" } else { "Cluster" };
        Some(APIResourceDiscovery {
            resource: Some(name),
            response_kind: Some(GroupVersionKind { kind: text("kind"), ..Default::default() }),
            scope: Some(scope.to_owned()),
            subresources: has_status.then_some(status).into_iter().collect(),
            verbs: texts("verbs"),
            singular_resource: text("singularName"),
            short_names: texts("shortNames"),
            categories: texts("categories"),
        })
    };
    list["resources"].as_array().into_iter().flatten().filter_map(resource).collect()
}
