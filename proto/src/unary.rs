//! Erases the message types of unary gRPC methods, so that tonic's request handling is compiled
//! once instead of for each method. `build.rs` makes the generated code use this module.

use bytes::{Buf, Bytes};
use prost::encoding::{DecodeContext, decode_key, skip_field};
use prost::{DecodeError, EncodeError, Message};
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

use crate::env::BoxFuture;

trait Encodable: Send + Sync {
    fn write(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), EncodeError>;
}

impl<M: Message> Encodable for M {
    fn write(&self, buffer: &mut EncodeBuf<'_>) -> Result<(), EncodeError> {
        self.encode(buffer)
    }
}

/// A message of any type that is about to be sent.
pub(crate) struct OutgoingMessage(Box<dyn Encodable>);

impl OutgoingMessage {
    pub(crate) fn new(message: impl Message + 'static) -> Self {
        Self(Box::new(message))
    }
}

/// Encodes any message, and passes received ones on as bytes, without a copy.
pub(crate) struct UntypedCodec;

impl Codec for UntypedCodec {
    type Encode = OutgoingMessage;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }
    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for UntypedCodec {
    type Item = OutgoingMessage;
    type Error = Status;

    fn encode(&mut self, item: OutgoingMessage, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        item.0.write(buffer).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for UntypedCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}

/// The gRPC specification assigns `INTERNAL` to a message that cannot be parsed.
fn malformed(error: &DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// Decodes the response that a client has received.
pub(crate) fn decode_response<M: Message + Default>(
    response: Result<Response<Bytes>, Status>,
) -> Result<Response<M>, Status> {
    let (metadata, bytes, extensions) = response?.into_parts();
    match M::decode(bytes) {
        Ok(message) => Ok(Response::from_parts(metadata, message, extensions)),
        Err(error) => {
            let mut status = malformed(&error);
            *status.metadata_mut() = metadata;
            Err(status)
        }
    }
}

/// The message of a unary request as it was received. It is in the request's extensions.
#[derive(Debug, Clone, Default)]
pub struct EncodedRequest(Bytes);

impl EncodedRequest {
    /// Returns the encoded fields, sorted, because clients encode the entries of a map in any order.
    pub fn sorted_fields(&self) -> Vec<&[u8]> {
        let (mut fields, mut rest) = (Vec::new(), &self.0[..]);
        loop {
            let start = rest;
            let skipped = decode_key(&mut rest)
                .and_then(|(tag, kind)| skip_field(kind, tag, &mut rest, DecodeContext::default()));
            if skipped.is_err() {
                fields.sort_unstable();
                return fields;
            }
            fields.push(&start[..start.len() - rest.len()]);
        }
    }
}

type Reply<M> = BoxFuture<'static, Result<Response<M>, Status>>;

/// A server's handler of any unary method.
pub(crate) struct UntypedMethod(Box<dyn FnMut(Request<Bytes>) -> Reply<OutgoingMessage> + Send>);

impl UntypedMethod {
    pub(crate) fn new<Q: Message + Default, A: Message + 'static>(
        mut method: impl UnaryService<Q, Response = A, Future = Reply<A>> + Send + 'static,
    ) -> Self {
        Self(Box::new(move |request| {
            let (metadata, mut extensions, bytes) = request.into_parts();
            extensions.insert(EncodedRequest(bytes.clone()));
            match Q::decode(bytes) {
                Ok(message) => {
                    erase_reply(method.call(Request::from_parts(metadata, extensions, message)))
                }
                Err(error) => Box::pin(std::future::ready(Err(malformed(&error)))),
            }
        }))
    }
}

fn erase_reply<A: Message + 'static>(reply: Reply<A>) -> Reply<OutgoingMessage> {
    Box::pin(async { Ok(reply.await?.map(OutgoingMessage::new)) })
}

impl UnaryService<Bytes> for UntypedMethod {
    type Response = OutgoingMessage;
    type Future = Reply<OutgoingMessage>;

    fn call(&mut self, request: Request<Bytes>) -> Self::Future {
        (self.0)(request)
    }
}
