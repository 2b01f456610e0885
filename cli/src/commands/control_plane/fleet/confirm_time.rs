//! `strongroom fleet confirm-time`: lets an admin confirm that the coordinators' clocks are
//! correct. This sets log time, the shared clock for expiry and retention, to their time.

use client::fleet::TimePreview;
use client::{Result, datetime};
use jiff::tz::TimeZone;
use proto_types::{LogTime, count};

use crate::context::Context;
use crate::terminal::prompt;

/// Differences between clocks up to this size are not worth a warning.
const TOLERANCE_MS: u64 = 5 * 60 * 1000;

pub(crate) async fn run(yes: bool, context: &Context) -> Result<()> {
    let client = context.connect()?;
    let zone = context.now.time_zone();
    let preview = client.preview_time().await?;
    if let Some(warning) = warning(&preview, context.log_now(), zone) {
        context.screen.warn(&warning);
        // JSON output comes only at the end, so the question includes the warning.
        let effect = if context.screen.is_json() { format!("{warning}.\n") } else { String::new() };
        let question = format!("{effect}Is this time correct?");
        prompt::require_consent(&context.screen, yes, "moving log time", &question)?;
    }
    let view = client.confirm_time().await?;
    let now = LogTime::from_millis(view.log_time_ms);
    context.screen.show(&view, |view| {
        let time = datetime::local(now, zone);
        if preview.log_time.millis_since(now) > TOLERANCE_MS {
            format!("Log time was set back to {time}, and the times of backups were corrected.\n")
        } else if view.was_frozen {
            format!("Log time resumed at {time}. Lease timeouts restart from then.\n")
        } else {
            format!("Log time is not frozen. It is now {time}.\n")
        }
    })
}

/// Describes the effects of the confirmation, unless it leaves log time about where it is.
fn warning(preview: &TimePreview, local: LogTime, zone: &TimeZone) -> Option<String> {
    let (from, to) = (preview.log_time, preview.confirmed_time);
    let distance = |a: LogTime, b: LogTime| {
        (a.max(b).millis_since(a.min(b)) > TOLERANCE_MS).then(|| datetime::age(a.min(b), a.max(b)))
    };
    let mut text = format!(
        "this moves log time {} {}, to {}. {} will expire, and {} will be pruned, which cannot be \
         undone",
        distance(from, to)?,
        if to > from { "forward" } else { "back" },
        datetime::local(to, zone),
        count(preview.expiring_holds, "hold"),
        count(preview.pruned_backups, "backup"),
    );
    if let Some(skew) = distance(local, to) {
        text.push_str(&format!(". This machine's clock differs from that time by {skew}"));
    }
    Some(text)
}
