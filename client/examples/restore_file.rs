// Restores one file from a cluster's newest backup to a directory.

use client::backup::{BackupKey, BackupLocation};
use client::restore::RestoreRequest;
use client::{Client, Result};

#[tokio::main]
async fn main() -> Result<()> {
    // The directory with operator.toml, as written by `strongroom user enroll`.
    let client = Client::connect("operator")?;

    // Backups are decrypted here. The coordinators never see the key.
    let key = BackupKey::from_cluster_key_file("harbour.key")?;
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
