//! The commands that `--help` lists under "Users and audit".

pub mod access;
pub mod audit;
pub mod login;
pub mod operator;
mod sign_in;
