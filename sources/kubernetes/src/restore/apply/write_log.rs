//! Records each request that changes an object, so that an interrupted restore can report it.

use std::cell::Cell;

use backup::restore::WriteResult;
use http::Method;
use serde_json::Value;

use crate::api::{ApiFailure, KubeApi, RequestDescription};
use crate::objects::name::ObjectName;

impl KubeApi {
    /// Sends a request that changes an object, and records it in the client's write log.
    pub(crate) async fn write(
        &self,
        name: &ObjectName,
        operation: &RequestDescription,
        request: impl Fn() -> Result<http::Request<Vec<u8>>, ::kube::core::request::Error>,
    ) -> Result<Value, ApiFailure> {
        let Some(log) = &self.write_log else { return self.request(operation, request).await };
        let (path, attempts, is_deletion) = (name.path(), Cell::new(0), Cell::new(false));
        let logged = || {
            request().inspect(|request| {
                is_deletion.set(request.method() == Method::DELETE);
                // A deletion has its options in the body.
                let options = match is_deletion.get() {
                    true => str::from_utf8(request.body()).ok(),
                    false => request.uri().query(),
                };
                if !options.is_some_and(|it| it.contains("dryRun")) {
                    attempts.set(attempts.get() + 1);
                    log.begin(&path);
                }
            })
        };
        let response: Result<Value, ApiFailure> = self.request(operation, logged).await;
        match (&response, attempts.get()) {
            (_, 0) => {}
            (Ok(_), _) if is_deletion.get() => log.finish(&path, WriteResult::Deleted),
            (Ok(_), _) => log.finish(&path, WriteResult::Written),
            (Err(failure), 1) if !is_result_unknown(failure) => {
                log.finish(&path, WriteResult::Unchanged);
            }
            // The server may have processed an attempt whose response was lost.
            (Err(_), _) => {}
        }
        response
    }

    /// Records the UID of an object that the restore created, so that an undo deletes no other.
    pub(crate) fn log_created(&self, object: &Value) {
        if let Some((log, uid)) = self.write_log.as_ref().zip(object["metadata"]["uid"].as_str()) {
            log.add_created(uid);
        }
    }
}

/// Returns whether a write may have taken effect despite this failure.
pub(crate) fn is_result_unknown(failure: &ApiFailure) -> bool {
    matches!(failure, ApiFailure::OutOfReach(_) | ApiFailure::Failed(_) | ApiFailure::Answer(_))
        && !failure.is_throttled()
}
