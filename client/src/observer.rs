//! Callbacks for messages that a workflow produces while it runs.

/// Receives warnings and notes at the time they occur. Every method does nothing by default, and
/// `()` ignores all messages.
pub trait Observer: Send + Sync {
    /// Reports a problem that does not stop the workflow.
    fn warn(&self, _message: &str) {}

    /// Reports a hint or a progress message.
    fn note(&self, _message: &str) {}
}

impl Observer for () {}
