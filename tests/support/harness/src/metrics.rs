//! Reads a node's Prometheus metrics.

use crate::cluster::{ProcessCluster, SETTLED_WITHIN};
use crate::error::{ErrorContext, HarnessError, Result};
use crate::process::LOOK_EVERY;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Instant;

/// The value of a gauge or counter, if the node exports it. `name` includes the labels.
pub fn read_metric(cluster: &ProcessCluster, node: u64, name: &str) -> Result<Option<f64>> {
    let address = cluster.node(node)?.settings.listen.metrics;
    let mut stream = TcpStream::connect(address).context(address)?;
    write!(stream, "GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").context(address)?;
    let mut text = String::new();
    stream.read_to_string(&mut text).context(address)?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.map(|value| value.trim().parse().context(name)).transpose()
}

/// Waits until the metric has this value.
pub async fn wait_for_metric(cluster: &ProcessCluster, node: u64, name: &str, wanted: f64) -> Result<()> {
    let started = Instant::now();
    loop {
        let value = read_metric(cluster, node, name)?;
        if value == Some(wanted) {
            return Ok(());
        }
        if started.elapsed() > SETTLED_WITHIN {
            return Err(HarnessError::new(format!("{name} of node {node} stays {value:?}, and not {wanted}")));
        }
        // A page of metrics costs the node more than a status does.
        tokio::time::sleep(5 * LOOK_EVERY).await;
    }
}
