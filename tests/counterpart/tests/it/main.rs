//! Tests of the counterpart itself.

mod client;
mod data;
mod faults;
mod objects;
mod transcript;
