//! Tests of the fake NeuVector controller.

mod client;
mod data;
mod faults;
mod objects;
mod transcript;
