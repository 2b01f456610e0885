//! The etcd baseline: durable puts over gRPC. Each client has its own connection, configured like
//! ours.

use anyhow::{Context, Result};
use bytes::Bytes;
use proto::env::Env;
use proto::fleet_client::channel::{ChannelTimeouts, lazy_channel};
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic_prost::ProstCodec;

use super::rates::DurableWriter;
use crate::etcd::EtcdCluster;

/// The fields of `etcdserverpb.PutRequest` that the benchmark uses.
#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "bytes", tag = "1")]
    key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    value: Bytes,
}

/// `etcdserverpb.PutResponse`. Its fields are ignored.
#[derive(Clone, PartialEq, prost::Message)]
struct PutResponse {}

/// A client that puts values sequentially, each under a new key.
pub(super) struct EtcdPutWriter {
    client: Grpc<Channel>,
    prefix: String,
    next: u64,
    bytes: usize,
}

impl EtcdPutWriter {
    /// Creates a client for the node at a zero-based index.
    pub(super) fn start(
        cluster: &EtcdCluster,
        node: usize,
        prefix: String,
        bytes: usize,
    ) -> Result<Self> {
        let address = cluster.addresses().swap_remove(node);
        let tls = cluster.tls().load()?.client();
        let channel = lazy_channel(Env::system().net, &address, tls, ChannelTimeouts::default());
        Ok(Self { client: Grpc::new(channel), prefix, next: 0, bytes })
    }
}

impl DurableWriter for EtcdPutWriter {
    async fn write(&mut self) -> Result<()> {
        let mut value = vec![0; self.bytes];
        fastrand::fill(&mut value);
        let key = format!("{}-{:012}", self.prefix, self.next);
        self.next += 1;
        let request = PutRequest { key: key.into(), value: value.into() };
        self.client.ready().await.context("etcd is not ready")?;
        let path = PathAndQuery::from_static("/etcdserverpb.KV/Put");
        let codec: ProstCodec<PutRequest, PutResponse> = ProstCodec::default();
        self.client.unary(tonic::Request::new(request), path, codec).await?;
        Ok(())
    }
}
