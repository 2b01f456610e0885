//! The `grpc_service!` macro, which implements a tonic service trait by calling the service's
//! inherent methods and records each call's metrics and rejections.

/// Implements a generated service trait by calling the service's inherent methods of the same names.
///
/// A method that is listed with `as "Name"` returns `Result<T, ApiError>`, and runs inside
/// `ServiceContext::handle_rpc`, which records its metrics and rejections under that name. Any other
/// method returns tonic's own result type, and must not serve users.
///
/// A named method refuses users who have a cluster limit, unless `, Filtered` follows its name. See
/// `cluster_limit::LimitedUsers`.
///
/// Do not use `#[tonic::async_trait]` instead. It adds lifetime bounds to each method, which makes
/// the compiler prove again for each one that all of the coordinator's components are `Send` and
/// `Sync`. Here, those proofs happen in functions without bounds, where they are cached.
macro_rules! grpc_service {
    ($api:ident for $service:ident {
        $(type $stream:ident = $stream_type:ty;)*
        $(fn $method:ident($request:ty) -> $response:ty $(as $name:literal $(, $limited:ident)?)?;)*
    }) => {
        impl $api for $service {
            $(type $stream = $stream_type;)*

            $(fn $method<'service, 'call>(
                &'service self,
                request: tonic::Request<$request>,
            ) -> $crate::service::request::adapter::Reply<'call, $response>
            where
                'service: 'call,
            {
                fn call(
                    service: &$service,
                    request: tonic::Request<$request>,
                ) -> $crate::service::request::adapter::Reply<'_, $response> {
                    grpc_service!(@run service, $method, request $(, $name $(, $limited)?)?)
                }
                call(self, request)
            })*
        }
    };
    (@run $service:ident, $method:ident, $request:ident, $name:literal, $limited:ident) => {
        $service.0.handle_limited_rpc(
            ($name, $crate::service::request::cluster_limit::LimitedUsers::$limited),
            $service.0.user_of(&$request),
            Box::pin($service.$method($request)),
        )
    };
    (@run $service:ident, $method:ident, $request:ident, $name:literal) => {
        grpc_service!(@run $service, $method, $request, $name, Refused)
    };
    (@run $service:ident, $method:ident, $request:ident) => {
        Box::pin($service.$method($request))
    };
}

pub(crate) use grpc_service;

/// The future that a method of a generated service trait returns.
pub(crate) type Reply<'a, T> =
    futures::future::BoxFuture<'a, Result<tonic::Response<T>, tonic::Status>>;
