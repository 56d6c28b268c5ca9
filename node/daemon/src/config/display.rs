//! Prints the effective configuration as a file. It contains the names of secret files, never their contents.

use super::{
    DaemonConfig, HsmSection, LimitsSection, LogFormat, LogSection, NodeSection, Protocols, RaftSection, TlsFiles,
    TokenPorts, UnsealSection,
};
use std::fmt;

impl fmt::Display for DaemonConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_node_section(f, &self.node)?;
        write_listen_section(f, self)?;
        write_protocol_sections(f, &self.protocols)?;
        write_tls_sections(f, self)?;
        write_member_sections(f, self)?;
        write_unseal_section(f, self)?;
        if let Some(hsm) = &self.hsm {
            write_hsm_section(f, hsm)?;
        }
        write_raft_section(f, &self.raft)?;
        write_audit_section(f, self)?;
        write_limits_section(f, &self.limits)?;
        write_log_section(f, &self.log)
    }
}

fn write_node_section(f: &mut fmt::Formatter<'_>, node: &NodeSection) -> fmt::Result {
    writeln!(f, "[node]")?;
    writeln!(f, "id = {}", node.id)?;
    writeln!(f, "data_dir = {:?}", node.data_dir)?;
    writeln!(f, "cluster = \"{}\"", node.cluster)?;
    writeln!(f, "region = \"{}\"", node.region)?;

    if let Some(location) = &node.location {
        writeln!(f, "location = \"{location}\"")?;
    }
    if node.is_witness {
        writeln!(f, "witness = true")?;
    }
    if let Some(level) = node.feature_level_max {
        writeln!(f, "feature_level_max = {level}")?;
    }
    writeln!(f)
}

fn write_listen_section(f: &mut fmt::Formatter<'_>, config: &DaemonConfig) -> fmt::Result {
    let listen = &config.listen;

    writeln!(f, "[listen]")?;
    writeln!(f, "clients = \"{}\"", listen.clients)?;
    writeln!(f, "peers = \"{}\"", listen.peers)?;
    writeln!(f, "metrics = \"{}\"", listen.metrics)?;
    writeln!(f, "reflection = {}", listen.reflection)?;
    writeln!(f, "metrics_on_network = {}", !listen.metrics.ip().is_loopback())?;
    writeln!(f, "drain_ms = {}", listen.drain_ms)?;
    writeln!(f, "google = {}\n", config.protocols.google)
}

fn write_protocol_sections(f: &mut fmt::Formatter<'_>, protocols: &Protocols) -> fmt::Result {
    writeln!(f, "[protocols]\nallow_stale_ms = {}\n", protocols.allow_stale_ms)?;

    if let Some(address) = protocols.kmip {
        writeln!(f, "[kmip]\nlisten = \"{address}\"\ntls12 = {}\n", protocols.kmip_tls12)?;
    }

    let tokens = protocols.tokens;
    if protocols.transit.or(tokens.transit).is_some() || protocols.transit_tls12 {
        writeln!(f, "[transit]")?;
        if let Some(address) = protocols.transit {
            writeln!(f, "listen = \"{address}\"")?;
        }
        writeln!(f, "tls12 = {}\n", protocols.transit_tls12)?;
    }

    if tokens != TokenPorts::default() {
        writeln!(f, "[tokens]")?;
        for (key, address) in [("transit", tokens.transit), ("grpc", tokens.grpc), ("aws", tokens.aws)] {
            if let Some(address) = address {
                writeln!(f, "{key} = \"{address}\"")?;
            }
        }
        writeln!(f)?;
    }
    Ok(())
}

fn write_tls_sections(f: &mut fmt::Formatter<'_>, config: &DaemonConfig) -> fmt::Result {
    for (section, files) in [("tls.tokens", &config.tls_tokens), ("tls.kmip", &config.tls_kmip)] {
        if let Some(files) = files {
            writeln!(f, "[{section}]\ncert = {:?}\nkey = {:?}\n", files.cert, files.key)?;
        }
    }

    write_tls_section(f, "tls.clients", &config.tls_clients)?;
    write_tls_section(f, "tls.peers", &config.tls_peers)?;

    if !config.tls_workloads.is_empty() {
        writeln!(f, "[tls.workloads]")?;
        for (domain, file) in &config.tls_workloads {
            writeln!(f, "{domain:?} = {file:?}")?;
        }
        writeln!(f)?;
    }
    Ok(())
}

fn write_tls_section(f: &mut fmt::Formatter<'_>, section: &str, files: &TlsFiles) -> fmt::Result {
    writeln!(f, "[{section}]\nca = {:?}\ncert = {:?}\nkey = {:?}\n", files.ca, files.cert, files.key)
}

fn write_member_sections(f: &mut fmt::Formatter<'_>, config: &DaemonConfig) -> fmt::Result {
    writeln!(f, "[peers]")?;
    for (id, address) in &config.peers {
        writeln!(f, "{id} = {address:?}")?;
    }

    let uris: Vec<String> = config.administrators.iter().map(ToString::to_string).collect();
    writeln!(f, "\n[founders]\nadministrators = {uris:?}\n")
}

fn write_unseal_section(f: &mut fmt::Formatter<'_>, config: &DaemonConfig) -> fmt::Result {
    writeln!(f, "[unseal]")?;
    match &config.unseal {
        UnsealSection::Custodians => writeln!(f, "kind = \"custodians\"")?,
        UnsealSection::Static(file) => writeln!(f, "kind = \"static\"\nfile = {file:?}")?,
    }

    let by_peers = if config.by_peers { "clone-risk" } else { "never" };
    writeln!(f, "by_peers = \"{by_peers}\"\n")
}

fn write_hsm_section(f: &mut fmt::Formatter<'_>, hsm: &HsmSection) -> fmt::Result {
    writeln!(f, "[hsm]")?;

    match hsm {
        HsmSection::Pkcs11(hsm) => {
            writeln!(f, "module = {:?}", hsm.module)?;
            writeln!(f, "token = {:?}", hsm.token)?;
            if let Some(key) = &hsm.key {
                writeln!(f, "key = {key:?}")?;
            }
            writeln!(f, "pin_file = {:?}", hsm.pin_file)?;
            writeln!(f, "needed = {}\n", hsm.needed)
        }
        HsmSection::Program(run) => {
            let command: Vec<&String> = std::iter::once(&run.program).chain(&run.arguments).collect();
            writeln!(f, "program = {command:?}\n")
        }
    }
}

fn write_raft_section(f: &mut fmt::Formatter<'_>, raft: &RaftSection) -> fmt::Result {
    writeln!(f, "[raft]")?;
    writeln!(f, "heartbeat_ms = {}", raft.heartbeat_ms)?;
    writeln!(f, "election_min_ms = {}", raft.election_min_ms)?;
    writeln!(f, "election_max_ms = {}", raft.election_max_ms)?;
    writeln!(f, "snapshot_entries = {}", raft.snapshot_entries)?;
    writeln!(f, "snapshot_chunk_bytes = {}", raft.snapshot_chunk_bytes)?;
    writeln!(f, "keep_entries = {}", raft.keep_entries)?;
    writeln!(f, "keep_bytes = {}", raft.keep_bytes)?;
    writeln!(f, "keep_entries_max = {}", raft.keep_entries_max)?;
    writeln!(f, "keep_bytes_max = {}\n", raft.keep_bytes_max)
}

fn write_audit_section(f: &mut fmt::Formatter<'_>, config: &DaemonConfig) -> fmt::Result {
    let retention = config.audit_retention;

    writeln!(f, "[audit]")?;
    writeln!(f, "strict = {}", config.strict_audit)?;
    writeln!(f, "keep_days = {}", retention.keep_days.unwrap_or(0))?;
    writeln!(f, "keep_bytes = {}", retention.keep_bytes.unwrap_or(0))?;
    writeln!(f, "keep_days_min = {}", retention.keep_days_min)?;
    writeln!(f, "context = {:?}\n", config.audit_context)
}

fn write_limits_section(f: &mut fmt::Formatter<'_>, limits: &LimitsSection) -> fmt::Result {
    writeln!(f, "[limits]")?;
    writeln!(f, "handshakes = {}", limits.handshakes)?;
    writeln!(f, "connections = {}", limits.connections)?;
    writeln!(f, "streams_per_connection = {}", limits.streams_per_connection)?;
    writeln!(f, "connection_age_seconds = {}", limits.connection_age_seconds)?;
    writeln!(f, "requests_in_flight = {}", limits.requests_in_flight)?;
    writeln!(f, "threads = {}\n", limits.threads)
}

fn write_log_section(f: &mut fmt::Formatter<'_>, log: &LogSection) -> fmt::Result {
    let format = match log.format {
        LogFormat::Text => "text",
        LogFormat::Json => "json",
    };
    writeln!(f, "[log]\nformat = \"{format}\"\nlevel = \"{}\"", log.level)
}
