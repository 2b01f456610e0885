// Invites a read-only user, and prints the token for `strongroom user enroll`.

use client::access::tokens::issuer::{EnrollTokenIssuer, EnrollTokenSpec};
use client::{Client, Result};

#[tokio::main]
async fn main() -> Result<()> {
    // The directory with operator.toml, as written by `strongroom user enroll`.
    let client = Client::connect("operator")?;

    let issuer = EnrollTokenIssuer::connect(client.session(), None).await?;
    let invitation = EnrollTokenSpec {
        operator: "dashboard".into(),
        role: "viewer".into(),
        count: 1,
        ttl_ms: 60 * 60 * 1000,
        ..Default::default()
    };
    println!("{}", issuer.issue(&invitation).await?.token);
    Ok(())
}
