//! Creates, copies and compares the files that the demo backs up.

pub(crate) mod compare;
pub(crate) mod copy;
pub(crate) mod examples;
