//! Checks that the gRPC schema stays backward compatible, because coordinators, agents and CLIs are
//! never upgraded at the same time. Existing lines in `proto/strongroom/v1/frozen.txt` never
//! change; new fields add lines.

use std::collections::BTreeSet;

use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorSet};
use tests::host::binary::workspace;

/// Returns a field's protobuf type and label, using the full name for messages and enums.
fn type_of(field: &FieldDescriptorProto) -> String {
    let name = field.type_name().trim_start_matches('.');
    let kind = match field.r#type() {
        Type::Message | Type::Enum => name.to_owned(),
        scalar => scalar.as_str_name().trim_start_matches("TYPE_").to_lowercase(),
    };
    match field.label() {
        Label::Repeated => format!("repeated {kind}"),
        Label::Optional | Label::Required if field.proto3_optional() => format!("optional {kind}"),
        Label::Optional | Label::Required => kind,
    }
}

fn add_message(scope: &str, message: &DescriptorProto, lines: &mut BTreeSet<String>) {
    let name = format!("{scope}.{}", message.name());
    lines.insert(format!("message {name}"));
    for field in &message.field {
        let kind = type_of(field);
        let mut line = format!("message {name} {:>3} {} {kind}", field.number(), field.name());
        if field.oneof_index.is_some() && !field.proto3_optional() {
            line.push_str(" in a oneof");
        }
        lines.insert(line);
    }
    message.nested_type.iter().for_each(|nested| add_message(&name, nested, lines));
}

/// Returns one line for each message, field, enum value and RPC that a peer relies on.
fn lines(schema: &FileDescriptorSet) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for file in schema.file.iter().filter(|file| file.package() == "strongroom.v1") {
        for message in &file.message_type {
            add_message(file.package(), message, &mut lines);
        }
        for found in &file.enum_type {
            for value in &found.value {
                let (name, number) = (value.name(), value.number());
                lines.insert(format!(
                    "enum {}.{} {number:>3} {name}",
                    file.package(),
                    found.name()
                ));
            }
        }
        for service in &file.service {
            for method in &service.method {
                let stream = |is_stream| if is_stream { "stream " } else { "" };
                lines.insert(format!(
                    "rpc {}.{}/{} {}{} -> {}{}",
                    file.package(),
                    service.name(),
                    method.name(),
                    stream(method.client_streaming()),
                    method.input_type().trim_start_matches('.'),
                    stream(method.server_streaming()),
                    method.output_type().trim_start_matches('.'),
                ));
            }
        }
    }
    lines
}

#[test]
fn schema_is_frozen_and_only_added_to() {
    let schema = FileDescriptorSet::decode(proto::v1::DESCRIPTOR_SET).expect("the schema");
    let now = lines(&schema);
    let place = "proto/strongroom/v1/frozen.txt";
    let text = std::fs::read_to_string(workspace().join(place)).unwrap_or_default();
    let frozen: BTreeSet<String> = text.lines().map(str::to_owned).collect();
    let gone: Vec<&String> = frozen.difference(&now).collect();
    assert!(
        gone.is_empty(),
        "renumbered, retyped, renamed or gone, which breaks old peers: {gone:#?}"
    );
    let new: Vec<&str> = now.difference(&frozen).map(String::as_str).collect();
    assert!(new.is_empty(), "add to {place}:\n{}", new.join("\n"));
}
