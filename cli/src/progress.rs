//! Displays an agent's progress events as a terminal progress bar.

use std::sync::Arc;

use agent::progress::{Progress, ProgressEvent};
use indicatif::ProgressBar;

use crate::output::Screen;

/// Returns a progress bar and the listener that updates it.
pub fn bar_with_listener(screen: &Screen) -> (ProgressBar, Arc<dyn Progress>) {
    let bar = screen.byte_bar();
    let moved = bar.clone();
    let listener = move |event: ProgressEvent| {
        moved.set_message(event.phase.as_str());
        moved.set_length(event.bytes_total);
        moved.set_position(event.bytes_done);
    };
    (bar, Arc::new(listener))
}
