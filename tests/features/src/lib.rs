//! Lets `cargo run` and `cargo test --workspace` share one build.
//!
//! Cargo recompiles a library, and everything that depends on it, when its features change. This
//! empty package is a default member of the workspace, and its manifest enables the features that
//! only tests need. `cargo install` and `cargo build -p strongroom` do not select it, so installed
//! and packaged binaries are built without these features.
