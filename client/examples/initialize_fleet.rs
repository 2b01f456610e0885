// Writes the files of a new fleet's first coordinator and admin.

use std::sync::Arc;

use client::server::init::{InitOptions, initialize_fleet};
use client::{Error, Result, Session};
use proto::env::Env;

#[tokio::main]
async fn main() -> Result<()> {
    proto::tls::install_crypto_provider();
    let session = Session::new(None, Env::system(), Arc::new(()));
    let options = InitOptions {
        name: Some("production".into()),
        recovery_key: Some("recovery.pub".into()),
        dir: "coordinator".into(),
        listen: "127.0.0.1:7401".into(),
        ..Default::default()
    };
    // The private recovery key is needed only to replace a lost fleet from a snapshot.
    let private_key = || Err(Error::usage("no private recovery key"));
    let fleet = initialize_fleet(options, private_key, &session).await?;
    println!("strongroom coordinator run --config {}", fleet.config.display());
    Ok(())
}
