// Lists a cluster's backups, then restores one file from the newest backup to a directory.

use client::backup::{BackupLocation, ListOptions, PointKey};
use client::restore::RestoreRequest;
use client::{Client, Result};

#[tokio::main]
async fn main() -> Result<()> {
    // The directory with operator.toml, as written by `strongroom operator enroll`.
    let client = Client::connect("operator")?;

    let options = ListOptions { cluster: Some("harbour".into()), ..Default::default() };
    for backup in client.list_backups(&options).await?.backups {
        println!("{}  {}  {}", backup.point, backup.committed, backup.status());
    }

    // Backups are decrypted here. The coordinators never see the key.
    let key = PointKey::from_cluster_key_file("harbour.key")?;
    let request = RestoreRequest {
        include: vec!["policies/admin.hcl".into()],
        ..RestoreRequest::to_directory("restored")
    };
    let report = client.restore(&BackupLocation::newest("harbour"), &key, request).await?;
    println!("restored from {}", report.point);

    // Read leases are released in the background, so wait for that before exiting.
    client.session().read_leases().release_all().await;
    Ok(())
}
