//! Returns field ownership to the original field managers after a restore, so that later applies
//! behave as before.

use std::time::Duration;

use ::kube::api::{Patch, PatchParams, Request};
use http::header::ACCEPT;
use serde_json::{Value, json};

use super::send::{CONFLICTS_MAX, METADATA_ONLY, Sender};
use crate::kubernetes::api::ApiFailure;
use crate::kubernetes::kinds::Kind;
use crate::kubernetes::managers::{self, RESTORER};
use crate::kubernetes::name::ObjectName;

const PAUSE: Duration = Duration::from_millis(20);

impl Sender<'_> {
    /// Sets an object's field managers to `wanted`. `there` is the latest server response for the
    /// object or its metadata. If it is `None`, the object is fetched first.
    pub(super) async fn give_back(
        &self,
        name: &ObjectName,
        kind: &Kind,
        mut there: Option<Value>,
        wanted: Option<&Value>,
    ) -> Result<(), ApiFailure> {
        let namespace = name.namespace.as_deref();
        let (url, asked) = (kind.url(namespace), kind.asked("patch", namespace));
        let parameters =
            PatchParams { field_manager: Some(RESTORER.to_owned()), ..PatchParams::default() };
        let mut tries = 0;
        loop {
            let now = match there.take() {
                Some(there) => there,
                None => kind.read(self.api, name).await?,
            };
            let Some(managers) = managers::given_back(&now, wanted) else { return Ok(()) };
            let version = &now["metadata"]["resourceVersion"];
            let patch =
                json!({"metadata": {"resourceVersion": version, "managedFields": managers}});
            let request = || {
                let patch = Patch::Merge(&patch);
                let mut request =
                    Request::new(url.clone()).patch(&name.in_url(), &parameters, &patch)?;
                request.headers_mut().insert(ACCEPT, METADATA_ONLY);
                Ok(request)
            };
            tries += 1;
            match self.api.ask::<Value>(&asked, request).await {
                // The object's controller updated it in the meantime.
                Err(ApiFailure::Conflict(_)) if tries <= CONFLICTS_MAX => {
                    tokio::time::sleep(PAUSE).await;
                }
                given => return given.map(drop),
            }
        }
    }
}
