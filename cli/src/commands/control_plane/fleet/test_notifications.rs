//! `strongroom fleet test-notifications`: sends a test message, and prints each receiver's result.

use client::{Error, Result};
use proto_types::{Code, count};

use crate::context::Context;

pub(crate) async fn run(context: &Context) -> Result<()> {
    let view = context.connect()?.test_notifications().await?;
    context.screen.show(&view, |view| {
        let mut text = format!("Sent from {}:\n", view.coordinator);
        for receiver in &view.receivers {
            text.push_str(&match &receiver.error {
                None => format!("  {}: accepted\n", receiver.name),
                Some(error) => format!("  {}: failed: {error}\n", receiver.name),
            });
        }
        text
    })?;
    let failed = view.receivers.iter().filter(|receiver| receiver.error.is_some()).count();
    if failed == 0 {
        return Ok(());
    }
    let message = format!("the test message did not reach {}", count(failed as u64, "receiver"));
    Err(Error::new(Code::Unavailable, message)
        .with_remedy("check the receiver, its URL and the coordinator's network access"))
}
