//! Pod and custom resource queries that other kinds of source use to inspect an application.

use std::collections::BTreeMap;

use ::kube::api::{DeleteParams, ListParams, Request};
use serde_json::Value;

use super::kinds::{ServedKinds, name_of};
use super::{ApiFailure, KubeApi, RequestDescription};
use crate::ObjectName;

impl KubeApi {
    /// Lists the Pods that match a label selector.
    #[proto::boxed]
    pub async fn pods(&self, namespace: &str, labels: &str) -> Result<Vec<Value>, ApiFailure> {
        let operation =
            RequestDescription { verb: "list", resource: format!("pods ({namespace})") };
        let list = || pods_in(namespace).list(&ListParams::default().labels(labels));
        let mut found: Value =
            self.with_short_timeout(async |api| api.request(&operation, list).await).await?;
        Ok(serde_json::from_value(found["items"].take()).unwrap_or_default())
    }

    /// Deletes the matching Pods in one request with no grace period, so that no replacement Pod
    /// can contact an old one.
    #[proto::boxed]
    pub async fn delete_pods(&self, namespace: &str, labels: &str) -> Result<(), ApiFailure> {
        let operation = RequestDescription {
            verb: "deletecollection",
            resource: format!("pods ({namespace})"),
        };
        let (how, which) =
            (DeleteParams::default().grace_period(0), ListParams::default().labels(labels));
        self.request(&operation, || pods_in(namespace).delete_collection(&how, &which))
            .await
            .map(drop)
    }

    /// Deletes one Pod with its usual grace period.
    #[proto::boxed]
    pub async fn delete_pod(&self, namespace: &str, name: &str) -> Result<(), ApiFailure> {
        let operation =
            RequestDescription { verb: "delete", resource: format!("pods ({namespace})") };
        let delete = || pods_in(namespace).delete(name, &DeleteParams::default());
        self.request(&operation, delete).await.map(drop)
    }

    /// Lists the objects of all kinds in the API group, whole or with only their metadata.
    #[proto::boxed]
    pub async fn objects_of(
        &self,
        group: &str,
        is_whole: bool,
    ) -> Result<BTreeMap<ObjectName, Value>, ApiFailure> {
        let (kinds, mut all) = (ServedKinds::discover(self).await?, BTreeMap::new());
        for kind in kinds.listable().filter(|kind| kind.name.group == group) {
            let operation =
                RequestDescription { verb: "list", resource: format!("{}.{group}", kind.plural) };
            let url = format!("/apis/{}/{}", kind.api_version(), kind.plural);
            let list = || match is_whole {
                true => Request::new(url.clone()).list(&ListParams::default()),
                false => Request::new(url.clone()).list_metadata(&ListParams::default()),
            };
            let found = self.request(&operation, list).await?;
            let objects = found["items"].as_array().into_iter().flatten();
            all.extend(objects.filter_map(|it| Some((name_of(kind, it)?, it.clone()))));
        }
        Ok(all)
    }
}

fn pods_in(namespace: &str) -> Request {
    Request::new(format!("/api/v1/namespaces/{namespace}/pods"))
}
