// Lists a cluster's backups, then decrypts and verifies the newest.

use client::backup::{BackupKey, BackupLocation, ListOptions, verify};
use client::{Client, Result};

#[tokio::main]
async fn main() -> Result<()> {
    // The directory with operator.toml, as written by `strongroom user enroll`.
    let client = Client::connect("operator")?;

    let options = ListOptions { cluster: Some("harbour".into()), ..Default::default() };
    for backup in client.list_backups(&options).await?.backups {
        println!("{}  {}  {}", backup.point, backup.committed, backup.status());
    }

    let keys = [BackupKey::from_cluster_key_file("harbour.key")?];
    let verified = verify(client.session(), &BackupLocation::newest("harbour"), &keys).await?;
    println!("{} is intact", verified.point);

    // Read leases are released in the background, so wait for that before exiting.
    client.session().read_leases().release_all().await;
    Ok(())
}
