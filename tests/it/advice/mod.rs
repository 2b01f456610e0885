//! Tests that following the product's advice ends in success, or in a statement of the loss.

mod checklist;
mod coverage;
pub(crate) mod driver;
pub(crate) mod findings;
pub(crate) mod kubernetes;
mod kubernetes_cases;
