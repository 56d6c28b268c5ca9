//! Reads a node's Prometheus metrics.

use crate::cluster::Cluster;
use crate::error::{About, Result};
use std::io::{Read, Write};
use std::net::TcpStream;

/// The value of a gauge or counter, if the node exports it. `name` includes the labels.
pub fn metric(cluster: &Cluster, node: u64, name: &str) -> Result<Option<f64>> {
    let address = cluster.node(node)?.settings.listen.metrics;
    let mut stream = TcpStream::connect(address).about(address)?;
    write!(stream, "GET /metrics HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n").about(address)?;
    let mut text = String::new();
    stream.read_to_string(&mut text).about(address)?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value.map(|value| value.trim().parse().about(name)).transpose()
}
