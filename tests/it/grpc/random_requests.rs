//! Sends randomly generated requests to the gRPC methods: well-typed fields with wrong lengths,
//! extreme numbers and missing fields. Each request must succeed or fail with an error code, and no
//! coordinator may crash.

use std::collections::BTreeMap;
use std::time::Duration;

use fastrand::Rng;
use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};
use proto::identity::{Principal as Who, Role};
use proto::{ApiError, v1};
use proto_types::{ClusterId, Code};
use tests::raw_codec::RawBytesCodec;
use tests::{Fleet, RawCluster, TestPrincipal};

/// Number of requests per method and caller.
const REQUESTS_PER_METHOD: usize = 12;
/// Methods that are skipped because a request that happens to be valid would disrupt the fleet.
const SKIPPED_METHODS: [&str; 9] = [
    "AddNode",
    "PromoteNode",
    "RemoveNode",
    "AbandonChange",
    "MoveNode",
    "TransferLeader",
    "SetBundleHome",
    "ConfirmTime",
    "ScrubNode",
];

/// Returns all message types of the schema by fully qualified name.
fn messages(schema: &FileDescriptorSet) -> BTreeMap<String, DescriptorProto> {
    let mut found = BTreeMap::new();
    for file in &schema.file {
        for message in &file.message_type {
            let name = format!(".{}.{}", file.package(), message.name());
            for entry in &message.nested_type {
                found.insert(format!("{name}.{}", entry.name()), entry.clone());
            }
            found.insert(name, message.clone());
        }
    }
    found
}

fn varint(mut number: u64, into: &mut Vec<u8>) {
    while number > 0x7f {
        into.push((number as u8 & 0x7f) | 0x80);
        number >>= 7;
    }
    into.push(number as u8);
}

struct RandomMessageGenerator<'a> {
    all: &'a BTreeMap<String, DescriptorProto>,
    rng: Rng,
}

impl RandomMessageGenerator<'_> {
    fn bytes(&mut self) -> Vec<u8> {
        let lengths = [0, 1, 5, 16, 16, 32, 32, 33, 64, 300];
        let length = lengths[self.rng.usize(..lengths.len())];
        (0..length).map(|_| self.rng.u8(..)).collect()
    }

    fn number(&mut self) -> u64 {
        [0, 1, 2, 7, u64::from(u32::MAX), u64::MAX, 1 << 41, self.rng.u64(..)][self.rng.usize(..8)]
    }

    fn message(&mut self, name: &str, depth: usize) -> Vec<u8> {
        let mut made = Vec::new();
        let all = self.all;
        for field in &all[name].field {
            let times = match field.label() {
                _ if self.rng.usize(..10) < 3 => 0,
                Label::Repeated => self.rng.usize(..4),
                Label::Optional | Label::Required => 1,
            };
            for _ in 0..times {
                let tag = u64::try_from(field.number()).expect("a tag") << 3;
                let long = match field.r#type() {
                    Type::Message if depth > 3 => continue,
                    Type::Message => self.message(field.type_name(), depth + 1),
                    Type::Bytes => self.bytes(),
                    Type::String => {
                        let words = ["", "a", "harbour", "Ü/..\u{0}", "*", "admin", "../../etc"];
                        words[self.rng.usize(..words.len())].as_bytes().to_vec()
                    }
                    _ => {
                        varint(tag, &mut made);
                        varint(self.number(), &mut made);
                        continue;
                    }
                };
                varint(tag | 2, &mut made);
                varint(long.len() as u64, &mut made);
                made.extend(long);
            }
        }
        made
    }
}

#[tests::simulated(second_tier)]
async fn bad_input_random_requests_cause_no_internal_errors() {
    let fleet = Fleet::start_single().await;
    let mut cluster = RawCluster::register(&fleet, "harbour").await;
    let schema = FileDescriptorSet::decode(v1::DESCRIPTOR_SET).expect("the schema");
    let all = messages(&schema);
    let seed = 20_261_217;
    let mut made = RandomMessageGenerator { all: &all, rng: Rng::with_seed(seed) };
    let (admin, viewer) = (fleet.user(Role::Admin), fleet.user(Role::Viewer));
    let gone = Who::Agent(ClusterId::from_bytes([7; 16]));
    let gone = TestPrincipal::from_files(&fleet.pki.issue("gone", gone));
    let callers: [(&str, &TestPrincipal); 4] = [
        ("an admin", &admin),
        ("a viewer", &viewer),
        ("an agent", &cluster.party),
        ("the agent of a cluster that is not there", &gone),
    ];
    let mut codes: BTreeMap<Code, usize> = BTreeMap::new();
    for (file, service) in schema.file.iter().flat_map(|f| f.service.iter().map(move |s| (f, s))) {
        if service.name() == "LocalAgent" {
            continue;
        }
        for method in service.method.iter().filter(|m| !SKIPPED_METHODS.contains(&m.name())) {
            let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
            for (who, caller) in callers {
                let mut client = tonic::client::Grpc::new(caller.channel(&fleet.address(1)));
                for number in 0..REQUESTS_PER_METHOD {
                    let message = made.message(method.input_type(), 0);
                    client.ready().await.expect("it connects");
                    let at: http::uri::PathAndQuery = path.parse().expect("a path");
                    let call =
                        client.server_streaming(tonic::Request::new(message), at, RawBytesCodec);
                    let answer = tokio::time::timeout(Duration::from_secs(20), async {
                        call.await?.into_inner().message().await
                    });
                    let what = || format!("{path} by {who}, message {number} of seed {seed}");
                    let answer = answer.await.unwrap_or_else(|_| panic!("{}: no answer", what()));
                    if let Err(status) = answer {
                        let error = ApiError::from(status);
                        assert_ne!(error.code(), Code::Internal, "{}: {error}", what());
                        *codes.entry(error.code()).or_default() += 1;
                    }
                }
            }
        }
    }
    assert!(codes[&Code::InvalidArgument] > 100 && codes.len() > 5, "{codes:?}");
    // A panic would have failed the simulation. The coordinator still works afterward.
    cluster.new_instance();
    cluster.open_session(&fleet.address(1)).await.expect("a session");
    cluster
        .backup(
            &fleet.address(1),
            &[tests::protocol::test_bundles::TestFileContent::file("a", b"kept")],
        )
        .await;
}
