//! The `grpc_service!` macro, which implements a tonic service trait by calling the service's
//! inherent methods and records each call's metrics and rejections.

/// Implements a generated service trait by calling the service's inherent methods of the same names.
///
/// A method that is listed with `as "Name"` returns `Result<T, ApiError>`, and runs inside
/// `ServiceContext::handle_rpc`, which records its metrics and rejections under that name. Any other
/// method returns tonic's own result type.
///
/// Do not use `#[tonic::async_trait]` instead. It adds lifetime bounds to each method, which makes
/// the compiler prove again for each one that all of the coordinator's components are `Send` and
/// `Sync`. Here, those proofs happen in functions without bounds, where they are cached.
macro_rules! grpc_service {
    ($api:ident for $service:ident {
        $(type $stream:ident = $stream_type:ty;)*
        $(fn $method:ident($request:ty) -> $response:ty $(as $name:literal)?;)*
    }) => {
        impl $api for $service {
            $(type $stream = $stream_type;)*

            $(fn $method<'service, 'call>(
                &'service self,
                request: tonic::Request<$request>,
            ) -> $crate::service::adapter::Reply<'call, $response>
            where
                'service: 'call,
            {
                fn call(
                    service: &$service,
                    request: tonic::Request<$request>,
                ) -> $crate::service::adapter::Reply<'_, $response> {
                    grpc_service!(@run service, service.$method(request) $(, $name)?)
                }
                call(self, request)
            })*
        }
    };
    (@run $service:ident, $work:expr, $name:literal) => {
        $service.0.handle_rpc($name, $work)
    };
    (@run $service:ident, $work:expr) => {
        Box::pin($work)
    };
}

pub(super) use grpc_service;

/// The future that a method of a generated service trait returns.
pub(super) type Reply<'a, T> =
    futures::future::BoxFuture<'a, Result<tonic::Response<T>, tonic::Status>>;
