//! The first tier of the end-to-end tests: those of `main.rs` that are not marked `second_tier`.

// The fixtures of the omitted tests are unused here. The target `it` reports real dead code.
#![allow(dead_code, unused_imports)]

mod access;
mod advice;
mod agent;
mod bucket;
mod cli;
mod compatibility;
mod consul;
mod deploy;
mod grpc;
mod history;
mod incidents;
mod keys;
mod kubernetes;
mod management;
mod monitoring;
mod neuvector;
mod raft;
mod recovery;
mod restore;
mod retention;
mod storage;
mod tidy;
mod ui;
mod vault;
