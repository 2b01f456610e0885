//! Macros for gRPC calls that retry and fail over between coordinators.

/// Makes a unary call: `rpc!(client, "listing holds", ActsClient::list_holds, request).await?`.
/// The text describes the operation in error messages.
macro_rules! rpc {
    ($client:expr, $what:expr, $service:ident::$method:ident, $request:expr $(,)?) => {
        async {
            let request = $request;
            let call = |channel| {
                let request = Clone::clone(&request);
                async move { $service::new(channel).$method(request).await }
            };
            $client.call($what, call).await.map_err($crate::Error::from)
        }
    };
}

/// Like `rpc!`, but fetches all pages of a list and merges them into one response.
macro_rules! rpc_pages {
    ($client:expr, $what:expr, $service:ident::$method:ident, $request:expr $(,)?) => {
        async {
            let call =
                |channel, request| async move { $service::new(channel).$method(request).await };
            $client.all_pages($what, $request, call).await.map_err($crate::Error::from)
        }
    };
}
