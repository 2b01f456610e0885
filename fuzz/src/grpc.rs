//! Fuzzes the gRPC API of an in-process, single-node coordinator.
//!
//! Each input is one method call. It uses mTLS over loopback like a real client, so that the
//! validation behind authentication is exercised.

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bundle::RecoverySecret;
use coordinator::config::Config;
use prost::Message;
use proto::env::{Env, TcpNet};
use proto::fleet_client::channel::{ChannelTimeouts, lazy_channel};
use proto::identity::{Principal, Role};
use proto::tls::{TlsFiles, install_crypto_provider};
use proto::v1;
use proto_types::env::SystemRandom;
use proto_types::{ClusterId, FleetId, NodeId};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;
use tonic::client::Grpc;
use tonic::transport::Channel;

use crate::pki::Pki;
use crate::raw_codec::RawBytesCodec;

/// Time to wait for the first response before abandoning a call.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(50);
/// Admin methods that are not fuzzed, because they can stop the fleet or make it wait for a node
/// that never joins.
const EXCLUDED_METHODS: [&str; 8] = [
    "AddNode",
    "PromoteNode",
    "RemoveNode",
    "AbandonChange",
    "MoveNode",
    "TransferLeader",
    "SetBundleHome",
    "ScrubNode",
];

struct FuzzFleet {
    runtime: Runtime,
    callers: [Channel; 2],
    paths: Vec<http::uri::PathAndQuery>,
}

static FLEET: LazyLock<FuzzFleet> = LazyLock::new(FuzzFleet::start);

/// Makes one call. The first byte selects the caller, the second selects the method, and the rest
/// is the message.
pub(crate) fn call(bytes: &[u8]) {
    let [who, what, message @ ..] = bytes else { return };
    let fleet = &*FLEET;
    let caller = fleet.callers[usize::from(*who) % fleet.callers.len()].clone();
    let path = fleet.paths[usize::from(*what) % fleet.paths.len()].clone();
    let message = message.to_vec();
    fleet.runtime.block_on(async {
        let mut client = Grpc::new(caller);
        client.ready().await.expect("the coordinator is there");
        let answer = tokio::time::timeout(RESPONSE_TIMEOUT, async {
            let request = tonic::Request::new(message);
            client
                .server_streaming(request, path, RawBytesCodec)
                .await?
                .into_inner()
                .message()
                .await
        });
        if let Ok(Err(status)) = answer.await {
            // tonic returns this error for an undecodable message, before it reaches the
            // coordinator's code.
            let is_no_message = status.message().starts_with("failed to decode Protobuf message");
            let error = proto::ApiError::from(status);
            assert!(is_no_message || error.code() != proto_types::Code::Internal, "{error}");
        }
    });
}

impl FuzzFleet {
    fn start() -> Self {
        install_crypto_provider();
        let directory = tempfile::tempdir_in(scratch_dir()).expect("a directory").keep();
        let id = FleetId::random(&SystemRandom);
        let pki = Pki::create(&directory.join("pki"), id);
        let port = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        let address = port.local_addr().expect("an address").to_string();
        drop(port);
        let own = pki.issue("node", Principal::Coordinator(NodeId::new(1)));
        let config = config(&directory, id, &address, &own);
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .expect("a runtime");
        let run = coordinator::run(config, Env::system(), CancellationToken::new());
        runtime.spawn(async {
            // Shutdown is never requested, so any exit is a failure.
            panic!("the coordinator ended: {:?}", run.await);
        });
        let admin = Principal::User { name: "admin".to_owned(), role: Role::Admin };
        let agent = Principal::Agent(ClusterId::from_bytes([7; 16]));
        let _entered = runtime.enter();
        let callers = [("admin", admin), ("agent", agent)].map(|(name, party)| {
            let tls = pki.issue(name, party).load().expect("a certificate").client();
            lazy_channel(Arc::new(TcpNet), &address, tls, ChannelTimeouts::default())
        });
        runtime.block_on(async {
            let mut client = v1::fleet_client::FleetClient::new(callers[0].clone());
            for _ in 0..600 {
                let asked =
                    client.get_status(v1::GetStatusRequest { stale: false, brief: false }).await;
                if asked.is_ok_and(|status| !status.get_ref().fleet_name.is_empty()) {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            panic!("the coordinator does not serve");
        });
        Self { runtime, callers, paths: paths() }
    }
}

/// Returns the directory for temporary files. It is in memory if possible, because fsync is not
/// under test.
pub(crate) fn scratch_dir() -> PathBuf {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() }
}

fn config(directory: &Path, id: FleetId, address: &str, tls: &TlsFiles) -> Config {
    let recovery = RecoverySecret::generate(&SystemRandom).public();
    let text = format!(
        "node_id = 1\nname = \"one\"\ndata_dir = \"data\"\nlisten = \"{address}\"\n\
         [tls]\nca = \"{}\"\ncertificate = \"{}\"\nkey = \"{}\"\n\
         [fleet]\nid = \"{id}\"\nname = \"fuzzed\"\nrecovery_hpke = \"{}\"\n\
         recovery_signing = \"{}\"\n\
         [raft]\nheartbeat_ms = 100\nelection_timeout_min_ms = 300\nelection_timeout_max_ms = 600\n\
         [limits]\ndisk_reserve_bytes = 0\n\
         [[members]]\nid = 1\nname = \"one\"\naddress = \"{address}\"\n",
        tls.ca.display(),
        tls.certificate.display(),
        tls.key.display(),
        hex::encode(recovery.hpke),
        hex::encode(recovery.signing),
    );
    let path = directory.join("coordinator.toml");
    std::fs::write(&path, text).expect("a file");
    Config::load(&path).expect("a valid config")
}

fn paths() -> Vec<http::uri::PathAndQuery> {
    let schema = prost_types::FileDescriptorSet::decode(v1::DESCRIPTOR_SET).expect("the schema");
    let mut paths = Vec::new();
    for file in &schema.file {
        for service in file.service.iter().filter(|service| service.name() != "LocalAgent") {
            let methods = service.method.iter().map(|method| method.name());
            paths.extend(methods.filter(|name| !EXCLUDED_METHODS.contains(name)).map(|name| {
                let path = format!("/{}.{}/{name}", file.package(), service.name());
                path.parse::<http::uri::PathAndQuery>().expect("a path")
            }));
        }
    }
    paths
}
