//! Backs up a Kubernetes cluster: lists its objects, and watches them for changes.

pub(crate) mod change_watcher;
mod collect;
mod debounce;
pub(crate) mod inventory;
pub(crate) mod issues;
pub(crate) mod mirror;
pub(crate) mod source;
pub(crate) mod validation;
mod watch;
