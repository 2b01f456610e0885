//! Tests of the web UI.

mod browser;
mod security;
mod sources;
