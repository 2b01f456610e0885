//! Encodes requests as Raft log entries. The command table assigns each command's tag and wire
//! type.

use super::audit::WireSender;
use super::{
    access, audit, bucket, commands, commit, enrollment, keys, notifications, retention, sso, tasks,
};
use crate::command::{Command, Request, with_wire_commands};

/// Generates the request message, its `oneof` of commands, and the conversions of [`Command`].
macro_rules! wire_request {
    ($($variant:ident: $kind:ident $wire:ty = $tag:tt,)*) => {
        wire_oneof! {
            message WireRequest {
                // Empty for the coordinators' own commands.
                bytes session = 1;
                uint64 number = 2;
                uint64 time = 3;
                // Absent below feature level 2.
                message<WireSender> sender = 4;
                // Absent below feature level 11.
                uint64 digest = 5;
            }
            oneof command: WireCommand { $($variant: $kind $wire = $tag,)* }
        }

        // Unknown tags have already been rejected, so `None` means that the entry has no command.
        wire_value!(
            message Command as WireCommand,
            |command| match command {
                $(Self::$variant(payload) => WireCommand::$variant(payload.to_wire()),)*
            },
            |at, wire| match wire {
                $(WireCommand::$variant(payload) => at.decode(payload).map(Self::$variant),)*
            }
        );
    };
}

with_wire_commands!(wire_request);

wire_value!(
    Request as WireRequest,
    |request| WireRequest {
        session: request.session.map(|(session, _)| session).to_wire(),
        number: request.session.map_or(0, |(_, number)| number),
        digest: request.digest,
        time: request.time.to_wire(),
        sender: request.sender.to_wire(),
        command: request.command.to_wire(),
    },
    |at, wire| {
        let session: Option<_> = at.field("session").decode(wire.session)?;
        at.field("number").require(session.is_some() || wire.number == 0)?;
        Ok(Request {
            session: session.map(|session| (session, wire.number)),
            digest: wire.digest,
            time: at.decode(wire.time)?,
            sender: at.decode(wire.sender)?,
            command: at.field("command").decode(wire.command)?,
        })
    }
);
