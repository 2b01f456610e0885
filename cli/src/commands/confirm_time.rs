//! `strongroom fleet confirm-time`: lets an admin confirm that the coordinators' clocks are
//! correct, which resumes log time after a clock jump froze it.

use client::{Result, datetime};
use proto::v1;
use proto::v1::fleet_client::FleetClient;
use proto_types::LogTime;
use serde::Serialize;

use crate::context::Context;

#[derive(Debug, Serialize)]
struct ConfirmedView {
    /// Whether log time was frozen.
    was_frozen: bool,
    /// The log time after the confirmation, in RFC 3339 format.
    log_time: String,
    /// The same time in Unix milliseconds.
    log_time_ms: u64,
}

pub(super) async fn run(context: &Context) -> Result<()> {
    let client = context.connect()?;
    let request = v1::ConfirmTimeRequest { write_id: Some(client.next_write_id()) };
    let answer = client
        .call("confirming the time", |channel| {
            let request = request.clone();
            async move { FleetClient::new(channel).confirm_time(request).await }
        })
        .await?;
    let view = ConfirmedView {
        was_frozen: answer.was_frozen,
        log_time: crate::views::time(answer.log_time_ms),
        log_time_ms: answer.log_time_ms,
    };
    let zone = context.now.time_zone();
    context.screen.show(&view, |view| {
        let time = datetime::local(LogTime::from_millis(view.log_time_ms), zone);
        if view.was_frozen {
            format!("Log time resumed at {time}. Lease timeouts restart from then.\n")
        } else {
            format!("Log time is not frozen. It is now {time}.\n")
        }
    })
}
