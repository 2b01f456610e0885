//! Tests of a running agent: its configuration, its connections and its local API.

mod config;
mod coordinators;
mod crashes;
mod duplicate;
mod local_api;
mod reload;
mod sandbox;
