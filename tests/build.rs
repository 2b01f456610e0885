//! Declares the `tokio_unstable` cfg flag, which the simulation uses.

fn main() {
    println!("cargo::rustc-check-cfg=cfg(tokio_unstable)");
    println!("cargo::rerun-if-changed=build.rs");
}
