//! Reads and writes the objects through which coordinator pods find and check each other.

use std::collections::BTreeMap;

use ::kube::api::{GetParams, ObjectMeta, PostParams, Request};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use serde::de::DeserializeOwned;

use super::{ApiFailure, KubeApi, RequestDescription};

/// A client for the objects in one namespace.
#[derive(Clone)]
pub struct NamespaceObjects {
    api: KubeApi,
    namespace: String,
}

impl NamespaceObjects {
    /// Uses an existing client.
    pub const fn new(api: KubeApi, namespace: String) -> Self {
        Self { api, namespace }
    }

    fn collection(&self, resource: &str) -> Request {
        let group = if resource == "statefulsets" { "apis/apps" } else { "api" };
        Request::new(format!("/{group}/v1/namespaces/{}/{resource}", self.namespace))
    }

    async fn get<T: DeserializeOwned>(
        &self,
        resource: &str,
        name: &str,
    ) -> Result<Option<T>, ApiFailure> {
        let description = RequestDescription { verb: "get", resource: resource.to_owned() };
        let get = || self.collection(resource).get(name, &GetParams::default());
        match self.api.request(&description, get).await {
            Ok(object) => super::typed(object),
            Err(ApiFailure::NotFound) => Ok(None),
            Err(failure) => Err(failure),
        }
    }

    async fn service(&self, name: &str) -> Result<Service, ApiFailure> {
        let missing = || ApiFailure::Invalid(format!("Service {name} does not exist"));
        self.get("services", name).await?.ok_or_else(missing)
    }

    /// Returns a ConfigMap's data, or `None` if it does not exist.
    #[proto::boxed]
    pub async fn config_map(
        &self,
        name: &str,
    ) -> Result<Option<BTreeMap<String, String>>, ApiFailure> {
        let found: Option<ConfigMap> = self.get("configmaps", name).await?;
        Ok(found.map(|map| map.data.unwrap_or_default()))
    }

    /// Sets one key of a ConfigMap. If necessary, creates the ConfigMap as a dependent of the Service
    /// `owner`, so that it is deleted with that Service. Fails on a concurrent write.
    #[proto::boxed]
    pub async fn set_config_map_key(
        &self,
        name: &str,
        owner: &str,
        key: &str,
        value: &str,
    ) -> Result<(), ApiFailure> {
        let found: Option<ConfigMap> = self.get("configmaps", name).await?;
        let is_new = found.is_none();
        let mut map = match found {
            Some(map) => map,
            None => {
                let owner = OwnerReference {
                    api_version: "v1".to_owned(),
                    kind: "Service".to_owned(),
                    name: owner.to_owned(),
                    uid: self.service(owner).await?.metadata.uid.unwrap_or_default(),
                    ..OwnerReference::default()
                };
                let metadata = ObjectMeta {
                    name: Some(name.to_owned()),
                    owner_references: Some(vec![owner]),
                    ..ObjectMeta::default()
                };
                ConfigMap { metadata, ..ConfigMap::default() }
            }
        };
        map.data.get_or_insert_default().insert(key.to_owned(), value.to_owned());
        let body =
            serde_json::to_vec(&map).map_err(|error| ApiFailure::Invalid(error.to_string()))?;
        let verb = if is_new { "create" } else { "update" };
        let description = RequestDescription { verb, resource: "configmaps".to_owned() };
        let write = || match is_new {
            true => self.collection("configmaps").create(&PostParams::default(), body.clone()),
            false => {
                self.collection("configmaps").replace(name, &PostParams::default(), body.clone())
            }
        };
        self.api.request(&description, write).await.map(drop)
    }

    /// Returns the number of pods that a StatefulSet should have, or `None` if it does not exist.
    #[proto::boxed]
    pub async fn stateful_set_replicas(&self, name: &str) -> Result<Option<usize>, ApiFailure> {
        let found: Option<StatefulSet> = self.get("statefulsets", name).await?;
        Ok(found.and_then(|set| usize::try_from(set.spec?.replicas?).ok()))
    }

    /// Returns whether a pod exists, is ready, and is not being deleted.
    #[proto::boxed]
    pub async fn is_pod_ready(&self, name: &str) -> Result<bool, ApiFailure> {
        let found: Option<Pod> = self.get("pods", name).await?;
        let running = found.filter(|pod| pod.metadata.deletion_timestamp.is_none());
        let conditions = running.and_then(|pod| pod.status?.conditions).unwrap_or_default();
        Ok(conditions.iter().any(|it| it.type_ == "Ready" && it.status == "True"))
    }

    /// Returns the `host:port` of a Service's load balancer, or `None` until it has one.
    #[proto::boxed]
    pub async fn load_balancer_address(&self, name: &str) -> Result<Option<String>, ApiFailure> {
        Ok(load_balancer_address(self.service(name).await?))
    }
}

fn load_balancer_address(service: Service) -> Option<String> {
    let port = service.spec?.ports?.first()?.port;
    let ingress = service.status?.load_balancer?.ingress?.into_iter().next()?;
    let host = ingress.hostname.filter(|name| !name.is_empty()).or(ingress.ip)?;
    Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn load_balancer_address_uses_the_host_name_or_ip() {
        for (ingress, expected) in [
            (json!([]), None),
            (json!([{"ip": "192.0.2.1"}]), Some("192.0.2.1:443")),
            (json!([{"ip": "2001:db8::1"}]), Some("[2001:db8::1]:443")),
            (json!([{"ip": "192.0.2.1", "hostname": "lb.example"}]), Some("lb.example:443")),
        ] {
            let service = json!({
                "spec": {"ports": [{"port": 443}]},
                "status": {"loadBalancer": {"ingress": ingress}},
            });
            let address = load_balancer_address(serde_json::from_value(service).unwrap());
            assert_eq!(address.as_deref(), expected);
        }
    }
}
