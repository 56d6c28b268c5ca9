//! Reads a node's Prometheus metrics.

use crate::cluster::ProcessCluster;
use crate::error::{ErrorContext, Result};
use std::io::{Read, Write};
use std::net::TcpStream;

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
