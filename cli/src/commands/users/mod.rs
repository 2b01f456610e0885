//! The commands that `--help` lists under "Users and audit".

pub mod access;
pub mod audit;
pub mod login;
mod sign_in;
pub mod user;
