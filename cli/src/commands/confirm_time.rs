//! `strongroom fleet confirm-time`: lets an admin confirm that the coordinators' clocks are
//! correct. This resumes log time, the shared clock for expiry and retention, after a clock jump
//! froze it.

use client::{Result, datetime};
use proto_types::LogTime;

use crate::context::Context;

pub(super) async fn run(context: &Context) -> Result<()> {
    let client = context.connect()?;
    let view = client.confirm_time().await?;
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
