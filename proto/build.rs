//! Compiles the protobuf files with protox, so that no `protoc` binary is needed, and writes the
//! descriptor set for gRPC reflection.

use std::path::PathBuf;

use prost::Message;

const FILES: [&str; 16] = [
    "common",
    "fleet",
    "catalog",
    "backup",
    "peer",
    "local",
    "restore",
    "join",
    "audit",
    "enrolment",
    "keys",
    "acts",
    "policy",
    "updates",
    "tasks",
    "access",
];

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let files: Vec<String> = FILES.iter().map(|f| format!("strongroom/v1/{f}.proto")).collect();
    for file in &files {
        println!("cargo:rerun-if-changed={file}");
    }
    let descriptors = protox::compile(&files, ["."])?;
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("strongroom_descriptor.bin"), descriptors.encode_to_vec())?;
    // Use `Bytes` for buffers to avoid a copy between the socket and the disk.
    tonic_prost_build::configure().bytes(".").compile_fds(descriptors)?;
    let generated = out.join("strongroom.v1.rs");
    std::fs::write(&generated, erase_unary_types(&std::fs::read_to_string(&generated)?))?;
    Ok(())
}

/// Makes the generated unary methods use `src/unary.rs`. tonic's `codec_path` cannot do that,
/// because its codec must have the method's message types.
fn erase_unary_types(code: &str) -> String {
    const TYPED_CODEC: &str = "tonic_prost::ProstCodec::default()";
    const CALLS: [(&str, &str); 2] = [
        (
            "self.inner.unary(req, path, codec).await",
            "let req = req.map(crate::unary::OutgoingMessage::new); \
             crate::unary::decode_response(self.inner.unary(req, path, codec).await)",
        ),
        ("grpc.unary(method, req)", "grpc.unary(crate::unary::UntypedMethod::new(method), req)"),
    ];
    for (call, _) in CALLS {
        assert!(code.contains(call), "tonic no longer generates `{call}`: update this function");
    }
    // Each method creates its codec, and then makes one call.
    let mut methods = code.split(TYPED_CODEC);
    let mut erased = methods.next().unwrap_or_default().to_owned();
    for method in methods {
        match CALLS.iter().find(|(call, _)| method.contains(call)) {
            Some((call, untyped)) => {
                erased.extend(["crate::unary::UntypedCodec", &method.replace(call, untyped)]);
            }
            None => erased.extend([TYPED_CODEC, method]),
        }
    }
    erased
}
