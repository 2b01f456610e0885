//! Scrapes a coordinator's `/metrics` endpoint, as Prometheus does.

use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// Returns the body of `/metrics`. Panics if the request fails or the status is not 200.
pub async fn scrape(address: &str) -> String {
    get(address, "/metrics").await.expect("the metrics address answers")
}

/// Returns the response body for a path on a metrics address. Panics if the status is not 200.
pub async fn get(address: &str, path: &str) -> std::io::Result<String> {
    let answer = raw_response(address, path).await?;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    Ok(answer.split_once("\r\n\r\n").map_or("", |(_, body)| body).to_owned())
}

/// Returns the raw HTTP response, whatever its status.
pub async fn raw_response(address: &str, path: &str) -> std::io::Result<String> {
    let mut stream = crate::env().net.connect(address).await?;
    let request = format!("GET {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await?;
    Ok(answer)
}

/// Returns the value of the series with exactly this name and labels, or `None` if it is absent.
/// Panics like [`scrape`].
pub async fn value(address: &str, name: &str) -> Option<f64> {
    let page = scrape(address).await;
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.map(|value| value.parse().expect("a number"))
}
