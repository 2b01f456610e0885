//! A malicious or unreliable coordinator for tests. It presents a valid certificate and proxies
//! calls to an honest coordinator. A test can count the calls, inject faults, rewrite responses and
//! answer requests itself.
//!
//! Methods are identified by their bare name, such as `CommitPoint`.
//!
//! By default, the proxy sends no data ahead, so that a test can intercept every read as a call of
//! `ReadBundle`.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use http::uri::PathAndQuery;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use prost::Message;
use proto::env::incoming;
use proto::fleet_client::generation::Generation;
use proto::serving::accept_tls;
use proto::tls::TlsFiles;
use proto::{ApiError, v1};
use proto_types::Code;
use tokio::task::JoinSet;
use tonic::codegen::BoxFuture;
use tonic::server::StreamingService;
use tonic::transport::Channel;
use tonic::{Request, Response, Status, Streaming};

use crate::host::ports::Port;
use crate::protocol::client::TestPrincipal;
use crate::protocol::test_bundles::TestBundle;
use crate::raw_codec::RawBytesCodec;

/// Rewrites a response, given the method path (such as `/strongroom.v1.Catalog/GetPoint`) and the
/// encoded message.
type ResponseRewriter = Box<dyn Fn(&str, &[u8]) -> Option<Vec<u8>> + Send>;
/// Returns the result for an encoded request, or `None` to forward the request.
type Responder = Box<dyn FnMut(&[u8]) -> Option<Result<Vec<u8>, Status>> + Send>;
type MessageStream = BoxStream<'static, Result<Vec<u8>, Status>>;

/// A failure of one call.
#[derive(Debug, Clone, Copy)]
pub enum CallFault {
    /// Returns this error without forwarding the request.
    Refuse(Code),
    /// Forwards the request, and returns this error instead of the response.
    LoseResponse(Code),
    /// Breaks the request stream after this many bytes.
    BreakRequest(usize),
    /// Breaks the response stream after this many bytes.
    BreakResponse(usize),
}

/// Statistics of the calls to one method.
#[derive(Debug, Clone, Default)]
pub struct MethodTraffic {
    pub calls: usize,
    pub request_bytes: usize,
    pub response_bytes: usize,
    /// The first encoded message of the latest call.
    pub last_request: Vec<u8>,
}

#[derive(Default)]
struct ProxyState {
    traffic: BTreeMap<String, MethodTraffic>,
    /// Faults by method, with the number of calls that each still applies to.
    faults: Vec<(&'static str, CallFault, usize)>,
    responders: Vec<(&'static str, Responder)>,
    rewriters: Vec<ResponseRewriter>,
    generation: Option<Generation>,
    has_bulk_reads: bool,
}

#[derive(Clone, Default)]
struct SharedProxyState(Arc<Mutex<ProxyState>>);

impl SharedProxyState {
    fn lock(&self) -> MutexGuard<'_, ProxyState> {
        self.0.lock().expect("no callback panicked")
    }
}

/// An intercepting proxy that runs until it is dropped.
#[derive(Default)]
pub struct MaliciousCoordinator {
    ports: Vec<Port>,
    state: SharedProxyState,
    listeners: JoinSet<()>,
}

impl MaliciousCoordinator {
    /// Starts a proxy that presents `certificate` and forwards calls to the coordinator at `honest`
    /// as `caller`. Only that principal should connect to it.
    pub async fn start(certificate: &TlsFiles, honest: &str, caller: &TestPrincipal) -> Self {
        let mut proxy = Self::default();
        proxy.listen(certificate, honest, caller).await;
        proxy
    }

    /// Listens on an additional address for `caller`, and returns that address.
    pub async fn listen(
        &mut self,
        certificate: &TlsFiles,
        honest: &str,
        caller: &TestPrincipal,
    ) -> String {
        let port = Port::reserve();
        let address = port.address();
        self.ports.push(port);
        let tls = certificate.load().expect("a coordinator's certificate");
        let listener = crate::env().net.listen(&address).await.expect("a free port");
        let mut connections =
            Box::pin(accept_tls(incoming(listener), tls.server().expect("a server")));
        let (channel, state) = (caller.channel(honest), self.state.clone());
        let service = hyper::service::service_fn(move |request: http::Request<Incoming>| {
            let path = request.uri().path_and_query().expect("a gRPC path").clone();
            let call = ProxiedCall { channel: channel.clone(), state: state.clone(), path };
            let mut server =
                tonic::server::Grpc::new(RawBytesCodec).max_decoding_message_size(usize::MAX);
            async move { Ok::<_, Infallible>(server.streaming(call, request).await) }
        });
        self.listeners.spawn(async move {
            while let Some(Ok(connection)) = connections.next().await {
                let service = service.clone();
                tokio::spawn(async move {
                    let server = Builder::new(TokioExecutor::new()).http2_only();
                    // Ignore errors from clients that disconnect.
                    let _ = server.serve_connection(TokioIo::new(connection), service).await;
                });
            }
        });
        address
    }

    /// Returns the proxy's first `host:port`.
    pub fn address(&self) -> String {
        self.ports[0].address()
    }

    /// Returns the traffic of each method that was called since the last call of this function.
    pub fn take_traffic(&self) -> BTreeMap<String, MethodTraffic> {
        std::mem::take(&mut self.state.lock().traffic)
    }

    /// Applies `fault` to the next `calls` calls of `method` that have no earlier fault.
    pub fn inject(&self, method: &'static str, fault: CallFault, calls: usize) {
        self.state.lock().faults.push((method, fault, calls));
    }

    /// Returns whether an injected fault has yet to occur.
    pub fn has_pending_faults(&self) -> bool {
        self.state.lock().faults.iter().any(|(.., calls)| *calls > 0)
    }

    /// Replaces all response rewriters with `lie`.
    pub fn rewrite_responses(&self, lie: impl Fn(&str, &[u8]) -> Option<Vec<u8>> + Send + 'static) {
        self.state.lock().rewriters = vec![Box::new(lie)];
    }

    /// Applies `change` to all later responses of `method`, after the existing rewriters.
    pub fn rewrite<M: Message + Default>(
        &self,
        method: &'static str,
        change: impl Fn(&mut M) + Send + 'static,
    ) {
        self.state.lock().rewriters.push(Box::new(move |path, message| {
            (method_name(path) == method).then(|| {
                let mut message = M::decode(message).expect("the method's response type");
                change(&mut message);
                message.encode_to_vec()
            })
        }));
    }

    /// Answers later calls of `method` without forwarding them, unless `respond` returns `None`.
    pub fn respond<M: Message + Default, R: Message>(
        &self,
        method: &'static str,
        mut respond: impl FnMut(M) -> Option<Result<R, ApiError>> + Send + 'static,
    ) {
        let responder = move |request: &[u8]| {
            let result = respond(M::decode(request).expect("the method's request type"))?;
            Some(result.map(|response| response.encode_to_vec()).map_err(Status::from))
        };
        self.state.lock().responders.push((method, Box::new(responder)));
    }

    /// Reports this fleet generation instead of the real one.
    pub fn set_generation(&self, generation: Generation) {
        self.state.lock().generation = Some(generation);
    }

    /// Serves `ReadRanges` and the bundles of `OpenBackup` too, until [`Self::reset`].
    pub fn enable_bulk_reads(&self) {
        self.state.lock().has_bulk_reads = true;
    }

    /// Forwards all later calls unchanged.
    pub fn reset(&self) {
        let mut state = self.state.lock();
        *state = ProxyState { traffic: std::mem::take(&mut state.traffic), ..Default::default() };
    }

    /// Acknowledges all later commits without forwarding them.
    pub fn swallow_commits(&self) {
        self.respond(
            "CommitPoint",
            |v1::CommitPointRequest { sequence, proofs: source_statuses, .. }| {
                let backup = v1::Point { sequence, proofs: source_statuses, ..Default::default() };
                Some(Ok(v1::CommitPointResponse { point: Some(backup), ..Default::default() }))
            },
        );
    }

    /// Serves these forged bundles in addition to the real ones.
    pub fn forge(&self, bundles: &[&TestBundle]) {
        for bundle in bundles {
            self.serve_bundle(bundle.id_bytes(), bundle.file.clone());
        }
    }

    /// Serves `file` as the content of the bundle `id`.
    pub fn serve_bundle(&self, id: Bytes, file: Vec<u8>) {
        self.respond("ReadBundle", move |request: v1::ReadBundleRequest| {
            (request.bundle_id == id).then(|| Ok(bundle_range(&file, &request)))
        });
    }
}

/// Returns the part of a bundle file that `request` asks for.
pub fn bundle_range(file: &[u8], request: &v1::ReadBundleRequest) -> v1::ReadBundleResponse {
    let total_bytes = file.len() as u64;
    let at = |offset: u64| usize::try_from(offset.min(total_bytes)).expect("it is in memory");
    let end = if request.length == 0 { total_bytes } else { request.offset + request.length };
    let data = Bytes::copy_from_slice(&file[at(request.offset)..at(end)]);
    v1::ReadBundleResponse { data, total_bytes }
}

fn method_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

fn injected_error(code: Code) -> Status {
    ApiError::new(code, "injected by the test").into()
}

/// Ends a stream with an error if it continues after `bytes` bytes.
fn break_after(messages: MessageStream, bytes: usize) -> MessageStream {
    let mut passed = 0;
    let check = move |message: Result<Vec<u8>, Status>| {
        if passed >= bytes {
            return Err(injected_error(Code::Unavailable));
        }
        message.inspect(|message| passed += message.len())
    };
    messages.map(check).boxed()
}

/// One call through the proxy. On the wire, every gRPC call is a bidirectional stream.
#[derive(Clone)]
struct ProxiedCall {
    channel: Channel,
    state: SharedProxyState,
    path: PathAndQuery,
}

impl StreamingService<Vec<u8>> for ProxiedCall {
    type Response = Vec<u8>;
    type ResponseStream = MessageStream;
    type Future = BoxFuture<Response<MessageStream>, Status>;

    fn call(&mut self, request: Request<Streaming<Vec<u8>>>) -> Self::Future {
        let (call, generation) = (self.clone(), self.state.lock().generation);
        Box::pin(async move {
            let mut result = call.intercept(request).await;
            if let Some(generation) = generation {
                let metadata =
                    result.as_mut().map_or_else(Status::metadata_mut, Response::metadata_mut);
                generation.add_to_metadata(metadata);
            }
            result
        })
    }
}

impl ProxiedCall {
    fn record(&self, update: impl FnOnce(&mut MethodTraffic)) {
        let method = method_name(self.path.path()).to_owned();
        update(self.state.lock().traffic.entry(method).or_default());
    }

    fn next_fault(&self) -> Option<CallFault> {
        let (mut state, method) = (self.state.lock(), method_name(self.path.path()));
        let (_, fault, calls) =
            state.faults.iter_mut().find(|(name, _, calls)| *name == method && *calls > 0)?;
        *calls -= 1;
        Some(*fault)
    }

    fn own_response(&self, request: &[u8]) -> Option<Result<Vec<u8>, Status>> {
        let (mut state, method) = (self.state.lock(), method_name(self.path.path()));
        let responders = state.responders.iter_mut().filter(|(name, _)| *name == method);
        responders.rev().find_map(|(_, respond)| respond(request))
    }

    async fn intercept(
        self,
        request: Request<Streaming<Vec<u8>>>,
    ) -> Result<Response<MessageStream>, Status> {
        let (metadata, _, mut rest) = request.into_parts();
        let first = rest.message().await?;
        if method_name(self.path.path()) == "ReadRanges" && !self.state.lock().has_bulk_reads {
            return Err(Status::unimplemented(""));
        }
        self.record(|traffic| {
            traffic.calls += 1;
            traffic.last_request = first.clone().unwrap_or_default();
        });
        let fault = self.next_fault();
        if let (None, Some(first)) = (fault, &first)
            && let Some(result) = self.own_response(first)
        {
            return Ok(Response::new(stream::iter([Ok(result?)]).boxed()));
        }
        let messages = stream::iter(first.map(Ok)).chain(rest).boxed();
        let messages = match fault {
            Some(CallFault::Refuse(code)) => return Err(injected_error(code)),
            Some(CallFault::BreakRequest(bytes)) => break_after(messages, bytes),
            _ => messages,
        };
        let result = self.forward(Request::from_parts(metadata, Default::default(), messages));
        match (fault, result.await) {
            (Some(CallFault::LoseResponse(code)), _) => Err(injected_error(code)),
            (Some(CallFault::BreakRequest(_)), Err(_)) => Err(injected_error(Code::Unavailable)),
            (Some(CallFault::BreakResponse(bytes)), Ok(response)) => {
                Ok(response.map(|messages| break_after(messages, bytes)))
            }
            (_, result) => result,
        }
    }

    /// Counts the request's messages. A client's stream cannot fail, so an error becomes an
    /// undecodable message, which fails the stream at the server.
    fn upstream_messages(self, messages: MessageStream) -> impl Stream<Item = Vec<u8>> + Send {
        stream::unfold(Some((messages, self)), |state| async move {
            let (mut messages, call) = state?;
            let Ok(message) = messages.next().await? else { return Some((vec![0xff], None)) };
            call.record(|traffic| traffic.request_bytes += message.len());
            Some((message, Some((messages, call))))
        })
    }

    async fn forward(
        self,
        request: Request<MessageStream>,
    ) -> Result<Response<MessageStream>, Status> {
        let requests = request.map(|messages| self.clone().upstream_messages(messages));
        let mut client =
            tonic::client::Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let response = client.streaming(requests, self.path.clone(), RawBytesCodec).await;
        let response = response.map_err(|status| match std::error::Error::source(&status) {
            Some(transport_error) => Status::unavailable(transport_error.to_string()),
            None => status,
        })?;
        let rewrite = move |mut message: Vec<u8>| {
            if method_name(self.path.path()) == "OpenBackup" && !self.state.lock().has_bulk_reads {
                let mut opened = v1::OpenBackupResponse::decode(&message[..]).expect("a response");
                opened.bundles.clear();
                message = opened.encode_to_vec();
            }
            self.record(|traffic| traffic.response_bytes += message.len());
            self.state.lock().rewriters.iter().fold(message, |message, rewrite| {
                rewrite(self.path.path(), &message).unwrap_or(message)
            })
        };
        Ok(response.map(|messages| messages.map_ok(rewrite).boxed()))
    }
}
