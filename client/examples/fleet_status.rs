// Prints every cluster, with the reasons why it is not protected, if any.

use client::{Client, Result, Selector};

#[tokio::main]
async fn main() -> Result<()> {
    // The directory with operator.toml, as written by `strongroom user enroll`.
    let client = Client::connect("operator")?;

    for cluster in client.list_clusters(&Selector::default(), false).await? {
        println!("{}: {}", cluster.name, cluster.state());
        for reason in cluster.verdict.into_iter().flat_map(|verdict| verdict.reasons) {
            println!("  {} ({})", reason.message, reason.help);
        }
    }
    Ok(())
}
