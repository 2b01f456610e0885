//! End-to-end tests, with one directory per subject. The test harness is this package's library.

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
