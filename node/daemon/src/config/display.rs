//! Prints the effective configuration as a file. It contains the names of secret files, never their contents.

use super::{DaemonConfig, HsmSection, LogFormat, TlsFiles, TokenPorts, UnsealSection};
use std::fmt;

impl fmt::Display for DaemonConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let DaemonConfig { node, listen, raft, limits, log, .. } = self;
        writeln!(f, "[node]\nid = {}\ndata_dir = {:?}", node.id, node.data_dir)?;
        writeln!(f, "cluster = \"{}\"\nregion = \"{}\"", node.cluster, node.region)?;
        node.location.iter().try_for_each(|location| writeln!(f, "location = \"{location}\""))?;
        if node.is_witness {
            writeln!(f, "witness = true")?;
        }
        if let Some(level) = node.feature_level_max {
            writeln!(f, "feature_level_max = {level}")?;
        }
        writeln!(f)?;
        writeln!(f, "[listen]\nclients = \"{}\"\npeers = \"{}\"", listen.clients, listen.peers)?;
        writeln!(f, "metrics = \"{}\"\nreflection = {}", listen.metrics, listen.reflection)?;
        writeln!(f, "metrics_on_network = {}", !listen.metrics.ip().is_loopback())?;
        writeln!(f, "drain_ms = {}", listen.drain_ms)?;
        writeln!(f, "google = {}\n", self.protocols.google)?;
        writeln!(f, "[protocols]\nallow_stale_ms = {}\n", self.protocols.allow_stale_ms)?;
        if let Some(address) = self.protocols.kmip {
            writeln!(f, "[kmip]\nlisten = \"{address}\"\ntls12 = {}\n", self.protocols.kmip_tls12)?;
        }
        let tokens = self.protocols.tokens;
        if self.protocols.transit.or(tokens.transit).is_some() || self.protocols.transit_tls12 {
            writeln!(f, "[transit]")?;
            self.protocols.transit.iter().try_for_each(|address| writeln!(f, "listen = \"{address}\""))?;
            writeln!(f, "tls12 = {}\n", self.protocols.transit_tls12)?;
        }
        if tokens != TokenPorts::default() {
            writeln!(f, "[tokens]")?;
            for (key, address) in [("transit", tokens.transit), ("grpc", tokens.grpc), ("aws", tokens.aws)] {
                address.iter().try_for_each(|address| writeln!(f, "{key} = \"{address}\""))?;
            }
            writeln!(f)?;
        }
        for (section, files) in [("tls.tokens", &self.tls_tokens), ("tls.kmip", &self.tls_kmip)] {
            if let Some(files) = files {
                writeln!(f, "[{section}]\ncert = {:?}\nkey = {:?}\n", files.cert, files.key)?;
            }
        }
        write_tls_section(f, "tls.clients", &self.tls_clients)?;
        write_tls_section(f, "tls.peers", &self.tls_peers)?;
        if !self.tls_workloads.is_empty() {
            writeln!(f, "[tls.workloads]")?;
            self.tls_workloads.iter().try_for_each(|(domain, file)| writeln!(f, "{domain:?} = {file:?}"))?;
            writeln!(f)?;
        }
        writeln!(f, "[peers]")?;
        self.peers.iter().try_for_each(|(id, address)| writeln!(f, "{id} = {address:?}"))?;
        let uris: Vec<String> = self.administrators.iter().map(ToString::to_string).collect();
        writeln!(f, "\n[founders]\nadministrators = {uris:?}\n")?;
        match &self.unseal {
            UnsealSection::Custodians => writeln!(f, "[unseal]\nkind = \"custodians\"")?,
            UnsealSection::Static(file) => writeln!(f, "[unseal]\nkind = \"static\"\nfile = {file:?}")?,
        }
        writeln!(f, "by_peers = \"{}\"\n", if self.by_peers { "clone-risk" } else { "never" })?;
        match &self.hsm {
            Some(HsmSection::Pkcs11(hsm)) => {
                writeln!(f, "[hsm]\nmodule = {:?}\ntoken = {:?}", hsm.module, hsm.token)?;
                hsm.key.iter().try_for_each(|key| writeln!(f, "key = {key:?}"))?;
                writeln!(f, "pin_file = {:?}\nneeded = {}\n", hsm.pin_file, hsm.needed)?;
            }
            Some(HsmSection::Program(run)) => {
                writeln!(
                    f,
                    "[hsm]\nprogram = {:?}\n",
                    Vec::from_iter([&run.program].into_iter().chain(&run.arguments))
                )?;
            }
            None => {}
        }
        writeln!(f, "[raft]\nheartbeat_ms = {}\nelection_min_ms = {}", raft.heartbeat_ms, raft.election_min_ms)?;
        writeln!(f, "election_max_ms = {}\nsnapshot_entries = {}", raft.election_max_ms, raft.snapshot_entries)?;
        writeln!(f, "snapshot_chunk_bytes = {}", raft.snapshot_chunk_bytes)?;
        writeln!(f, "keep_entries = {}\nkeep_bytes = {}", raft.keep_entries, raft.keep_bytes)?;
        writeln!(f, "keep_entries_max = {}\nkeep_bytes_max = {}\n", raft.keep_entries_max, raft.keep_bytes_max)?;
        let retention = self.audit_retention;
        writeln!(f, "[audit]\nstrict = {}\nkeep_days = {}", self.strict_audit, retention.keep_days.unwrap_or(0))?;
        writeln!(f, "keep_bytes = {}\nkeep_days_min = {}", retention.keep_bytes.unwrap_or(0), retention.keep_days_min)?;
        writeln!(f, "context = {:?}\n", self.audit_context)?;
        writeln!(f, "[limits]\nhandshakes = {}\nconnections = {}", limits.handshakes, limits.connections)?;
        writeln!(f, "streams_per_connection = {}", limits.streams_per_connection)?;
        writeln!(f, "connection_age_seconds = {}", limits.connection_age_seconds)?;
        writeln!(f, "requests_in_flight = {}\nthreads = {}\n", limits.requests_in_flight, limits.threads)?;
        let format = match log.format {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        };
        writeln!(f, "[log]\nformat = \"{format}\"\nlevel = \"{}\"", log.level)
    }
}

fn write_tls_section(f: &mut fmt::Formatter<'_>, section: &str, files: &TlsFiles) -> fmt::Result {
    writeln!(f, "[{section}]\nca = {:?}\ncert = {:?}\nkey = {:?}\n", files.ca, files.cert, files.key)
}
