//! Tests of key handling: validation, rotation, erasure and personal keys.

mod access_review;
mod age_files;
mod erasure;
mod hostile;
pub(crate) mod personal;
mod personal_hostile;
mod quick_start;
mod rotation;
mod secrecy;
pub(crate) mod validation;
