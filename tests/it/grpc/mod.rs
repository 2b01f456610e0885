//! Tests of the public gRPC API and its example clients.

mod clients;
mod controller;
mod distance;
mod frozen;
mod lists;
mod random_requests;
mod sdk_examples;
mod watch;
