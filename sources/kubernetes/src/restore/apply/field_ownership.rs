//! Returns field ownership to the original field managers after a restore, so that later applies
//! behave as before.

use std::time::Duration;

use http::header::ACCEPT;
use serde_json::{Value, json};

use super::writer::{CONFLICTS_MAX, KubeObjectWriter, METADATA_ONLY, merge_patch_request};
use crate::api::ApiFailure;
use crate::api::kinds::ServedKind;
use crate::objects::managed_fields;
use crate::objects::name::ObjectName;

const RETRY_DELAY: Duration = Duration::from_millis(20);

impl KubeObjectWriter<'_> {
    /// Sets an object's field managers to `wanted`. `live` is the latest server response for the
    /// object or its metadata. If it is `None`, the object is fetched first.
    pub(crate) async fn return_ownership(
        &self,
        name: &ObjectName,
        kind: &ServedKind,
        mut live: Option<Value>,
        wanted: Option<&Value>,
    ) -> Result<(), ApiFailure> {
        let operation = kind.describe_request("patch", name.namespace.as_deref());
        let mut tries = 0;
        loop {
            let now = match live.take() {
                Some(live) => live,
                None => kind.read(self.api, name).await?,
            };
            let Some(managers) = managed_fields::restored_managers(&now, wanted) else {
                return Ok(());
            };
            let version = &now["metadata"]["resourceVersion"];
            let patch =
                json!({"metadata": {"resourceVersion": version, "managedFields": managers}});
            let request = || {
                let mut request = merge_patch_request(kind, name, &patch)?;
                request.headers_mut().insert(ACCEPT, METADATA_ONLY);
                Ok(request)
            };
            tries += 1;
            match self.api.write(name, &operation, request).await {
                // The object's controller updated it in the meantime.
                Err(ApiFailure::Conflict(_)) if tries <= CONFLICTS_MAX => {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                Ok(patched) if wanted.is_some() && managed_fields::has_no_managers(&patched) => {
                    let cause = "the API server discarded them, as it does while a conversion webhook is down";
                    return Err(ApiFailure::Invalid(cause.to_owned()));
                }
                given => return given.map(drop),
            }
        }
    }
}
