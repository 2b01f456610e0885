//! Type aliases for gRPC response streams and for streams of bundle or Raft snapshot chunks.

use std::pin::Pin;

use bytes::Bytes;
use futures::Stream;
use proto::ApiError;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// The stream type of all server-streaming methods.
pub(crate) type ReceiverStreamOf<M> = ReceiverStream<Result<M, Status>>;

/// A stream of bundle or Raft snapshot chunks of at most 1 MiB each.
pub(crate) type ChunkStream = Pin<Box<dyn Stream<Item = Result<Bytes, ApiError>> + Send>>;
