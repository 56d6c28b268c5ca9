//! Every refusal names its file, its line and its key.

use super::*;

const GOOD: &str = r#"[node]
id = 1
data_dir = "data"
cluster = "acme"
region = "north"
[tls.clients]
ca = "ca.pem"
cert = "/etc/claviger/server.pem"
key = "server.key"
[tls.peers]
ca = "peers.pem"
cert = "peer.pem"
key = "peer.key"
[peers]
1 = "10.0.0.1:7002"
2 = "node-2.example.org:7002"
3 = "[fd00::3]:7002"
[founders]
administrators = ["spiffe://acme.example/claviger/operator/root"]
"#;

fn parse_config(text: &str, variables: &[(&str, &str)]) -> Result<DaemonConfig, String> {
    let variables = variables.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect();
    DaemonConfig::parse(Path::new("/etc/d.toml"), text, variables).map_err(|m| m.to_string())
}

/// The errors that the good file has after this replacement.
fn errors_after_replacing(old: &str, new: &str) -> String {
    assert!(GOOD.contains(old), "{old}");
    parse_config(&GOOD.replace(old, new), &[]).expect_err(new)
}

#[test]
fn minimal_file_gets_defaults_and_paths_relative_to_its_folder() {
    let config = parse_config(GOOD, &[]).unwrap();
    assert_eq!(config.node.data_dir, Path::new("/etc/data"));
    assert_eq!(config.tls_clients.cert, Path::new("/etc/claviger/server.pem"));
    assert_eq!(config.peers[&NodeId(3)], "[fd00::3]:7002");
    assert_eq!((config.raft.heartbeat_ms, config.unseal.clone()), (100, UnsealSection::Custodians));
    assert!(config.listen.metrics.ip().is_loopback() && !config.listen.reflection);
}

#[test]
fn printed_config_parses_to_the_same_config() {
    let text = format!(
        "{GOOD}[unseal]\nkind = \"static\"\nfile = \"slot.key\"\n[log]\nformat = \"json\"\n\
         [hsm]\nmodule = \"/usr/lib/hsm.so\"\ntoken = \"A \\\"B\"\nkey = \"k\"\npin_file = \"pin\"\nneeded = true\n"
    );
    let config = parse_config(&text, &[]).unwrap();
    assert_eq!(parse_config(&config.to_string(), &[]).unwrap(), config);
}

#[test]
fn environment_variables_override_the_file() {
    let variables = [
        ("CLAVIGERD_NODE_ID", "2"),
        ("CLAVIGERD_TLS_CLIENTS_KEY", "/run/key"),
        ("CLAVIGERD_PEERS_2", "10.0.0.2:1"),
        ("CLAVIGERD_LISTEN_REFLECTION", "true"),
        ("CLAVIGERD_FOUNDERS_ADMINISTRATORS", "spiffe://a/claviger/operator/x, spiffe://a/claviger/operator/y"),
    ];
    let config = parse_config(GOOD, &variables).unwrap();
    assert_eq!((config.node.id, config.peers[&NodeId(2)].as_str()), (NodeId(2), "10.0.0.2:1"));
    assert_eq!(config.tls_clients.key, Path::new("/run/key"));
    assert_eq!((config.administrators.len(), config.listen.reflection), (2, true));
}

#[test]
fn variables_of_several_kubernetes_services_and_empty_ones_are_ignored() {
    let services = ["CLAVIGERD", "CLAVIGERD_PEERS", "CLAVIGERD_0"].map(|service| {
        [
            (format!("{service}_SERVICE_HOST"), "10.0.0.9"),
            (format!("{service}_SERVICE_PORT"), "7001"),
            (format!("{service}_SERVICE_PORT_CLIENTS"), "7001"),
            (format!("{service}_PORT"), "tcp://10.0.0.9:7001"),
            (format!("{service}_PORT_7001_TCP"), "tcp://10.0.0.9:7001"),
            (format!("{service}_PORT_7001_TCP_PROTO"), "tcp"),
            (format!("{service}_PORT_7001_TCP_PORT"), "7001"),
            (format!("{service}_PORT_7001_TCP_ADDR"), "10.0.0.9"),
        ]
    });
    let injected: Vec<(&str, &str)> = services.iter().flatten().map(|(name, value)| (name.as_str(), *value)).collect();
    assert_eq!(parse_config(GOOD, &injected), parse_config(GOOD, &[]));
    assert_eq!(parse_config(GOOD, &[("CLAVIGERD_NODE_ID", ""), ("CLAVIGERD_LOG_LEVEL", "")]), parse_config(GOOD, &[]));
}

#[test]
fn config_warns_if_advertised_and_listen_addresses_differ() {
    let warning_for = |listen: &str, own: &str| {
        let text = GOOD
            .replace("10.0.0.1:7002", own)
            .replace("[tls.clients]", &format!("[listen]\npeers = \"{listen}\"\n[tls.clients]"));
        parse_config(&text, &[]).unwrap().peer_address_mismatch_warning()
    };
    for (listen, own) in [
        ("10.0.0.1:7002", "10.0.0.1:7002"),
        ("0.0.0.0:7002", "10.0.0.1:7002"),
        ("10.0.0.1:7002", "node-1.example.org:7002"),
        ("[fd00::1]:7002", "[fd00::1]:7002"),
        ("127.0.0.1:0", "127.0.0.1:7002"),
    ] {
        assert_eq!(warning_for(listen, own), None);
    }
    for (listen, own) in [("0.0.0.0:7004", "10.0.0.1:7002"), ("10.0.0.5:7002", "10.0.0.1:7002")] {
        let warning = warning_for(listen, own).unwrap();
        assert!(warning.contains(listen) && warning.contains(own), "{warning}");
    }
}

#[test]
fn trust_domain_of_workloads_may_be_quoted_or_not() {
    let with =
        |lines: &str| parse_config(&format!("{GOOD}[tls.workloads]\n{lines}\n[audit]\ncontext = [\"row\"]\n"), &[]);
    let config = with("\"example.org\" = \"mesh.pem\"").unwrap();
    assert_eq!(config.tls_workloads["example.org"], Path::new("/etc/mesh.pem"));
    assert_eq!(with("example.org = \"mesh.pem\"").unwrap(), config);
    assert_eq!(parse_config(&config.to_string(), &[]).unwrap(), config);
    for (lines, wanted) in [
        ("\"spiffe://example.org\" = \"a\"", "must be a trust domain"),
        ("\"Example.org\" = \"a\"", "without capitals"),
        ("\"example.org\" = \"\"", "must be the path"),
        ("\"example.org\" = \"a\"\nexample.org = \"b\"", "is set twice"),
    ] {
        let message = with(lines).unwrap_err();
        assert!(message.starts_with("/etc/d.toml:2") && message.contains(wanted), "{message}");
    }
}

#[test]
fn ports_for_tokens_are_off_unless_set_and_may_have_their_own_certificate() {
    let with = |lines: &str| parse_config(&format!("{GOOD}{lines}"), &[]);
    assert_eq!(with("[tokens]\n[tls.tokens]\n").unwrap().protocols.addresses().count(), 0);
    let (port, files) = ("[tokens]\naws = \"0.0.0.0:8444\"\n", "[tls.tokens]\ncert = \"a.pem\"\nkey = \"a.key\"\n");
    let config = with(&format!("{port}grpc = \"[::]:7004\"\n{files}")).unwrap();
    assert_eq!(config.protocols.addresses().map(|address| address.port()).collect::<Vec<_>>(), [7004, 8444]);
    assert_eq!(config.tls_tokens.as_ref().unwrap().cert, Path::new("/etc/a.pem"));
    assert_eq!(parse_config(&config.to_string(), &[]).unwrap(), config);
    for (lines, wanted) in [
        (format!("{port}transit = \"0.0.0.0:8444\""), "/etc/d.toml:21: tokens.aws: another listener of this node has"),
        (format!("{port}grpc = 7004"), "/etc/d.toml:22: tokens.grpc: must be an IP address and a port"),
        (format!("{port}[tls.tokens]\ncert = \"a.pem\""), "/etc/d.toml:22: tls.tokens.key: is missing"),
        (format!("{port}{files}ca = \"ca.pem\""), "/etc/d.toml:25: tls.tokens.ca: the ports for tokens never ask"),
        (files.to_owned(), "/etc/d.toml:20: tls.tokens: no port shows this certificate"),
    ] {
        let message = with(&lines).unwrap_err();
        assert!(message.starts_with(wanted) && !message.contains('\n'), "{message}");
    }
}

#[test]
fn refuses_more_context_names_than_a_record_holds() {
    for names in ["a,b,c,d,e,f,g,h,i", &"a".repeat(129), "a,,b"] {
        let message = parse_config(GOOD, &[("CLAVIGERD_AUDIT_CONTEXT", names)]).unwrap_err();
        assert!(message.contains("audit.context: ") && message.contains(" names"), "{message}");
    }
}

#[test]
fn refuses_a_typo_and_suggests_the_right_name() {
    assert_eq!(
        errors_after_replacing("data_dir", "datadir"),
        "/etc/d.toml:1: node.data_dir: is missing; it must be a path\n/etc/d.toml:3: node.datadir: no such key; did \
         you mean node.data_dir?"
    );
    let raft = format!("{GOOD}[raft]\nheartbeat_ms = 100\nheartbaet_ms = 3\n");
    assert_eq!(
        parse_config(&raft, &[]).unwrap_err(),
        "/etc/d.toml:22: raft.heartbaet_ms: no such key; did you mean raft.heartbeat_ms?"
    );
    assert_eq!(
        parse_config(&format!("{GOOD}[limit]\n"), &[]).unwrap_err(),
        "/etc/d.toml:20: limit: no such section; did you mean limits?"
    );
    assert_eq!(
        parse_config(&format!("xyzzyplugh = 1\n{GOOD}"), &[]).unwrap_err(),
        "/etc/d.toml:1: xyzzyplugh: no such key"
    );
    let message = parse_config(GOOD, &[("CLAVIGERD_NODE_IDD", "1")]).unwrap_err();
    assert_eq!(message, "environment variable CLAVIGERD_NODE_IDD: no such setting; did you mean CLAVIGERD_NODE_ID?");
}

#[test]
fn refuses_wrong_values_with_their_line_and_never_echoes_them() {
    for (old, new, message) in [
        ("id = 1", "id = 0", "/etc/d.toml:2: node.id: must be a whole number from 1 to 4294967295"),
        ("id = 1", "id = -1", "/etc/d.toml:2: node.id: must be a whole number from 1 to 4294967295"),
        ("id = 1", "id = \"1\"", "/etc/d.toml:2: node.id: must be a whole number from 1 to 4294967295"),
        ("\"acme\"", "\"Acme\"", "/etc/d.toml:4: node.cluster: must be a name that matches [a-z0-9][a-z0-9._-]{0,62}"),
        ("\"data\"", "\"\"", "/etc/d.toml:3: node.data_dir: must be a path"),
        (
            "1 = \"10.0.0.1:7002\"",
            "1 = \"10.0.0.1\"",
            "/etc/d.toml:15: peers.1: must be \"host:port\"\n/etc/d.toml:14: peers: this node is missing: add 1 = \
             \"host:port\"",
        ),
        (
            "2 = \"node-2.example.org:7002\"",
            "2 = \"10.0.0.1:7002\"",
            "/etc/d.toml:16: peers.2: another node has this address",
        ),
        (
            "2 = \"node-2",
            "02 = \"node-2",
            "/etc/d.toml:16: peers.02: the key must be a node's number, as in 1 = \"host:7002\"",
        ),
        ("3 = \"[fd00::3]:7002\"", "3 = 7", "/etc/d.toml:17: peers.3: must be a string"),
        (
            "[\"spiffe://acme.example/claviger/operator/root\"]",
            "[]",
            "/etc/d.toml:19: founders.administrators: name at least one: only an administrator can initialize the \
             cluster",
        ),
        (
            "/operator/root",
            "/king/root",
            "/etc/d.toml:19: founders.administrators: not a valid name; it must be one of node, operator, custodian, \
             service",
        ),
    ] {
        assert_eq!(errors_after_replacing(old, new), message);
    }
    let message = parse_config(GOOD, &[("CLAVIGERD_NODE_ID", "hunter2")]).unwrap_err();
    assert_eq!(message, "environment variable CLAVIGERD_NODE_ID: node.id: must be a whole number from 1 to 4294967295");
}

#[test]
fn the_round_trip_between_voters_sets_the_times_of_raft() {
    let read_times = |lines: &str| {
        let raft = parse_config(&format!("{GOOD}[raft]\n{lines}"), &[])?.raft;
        Ok::<_, String>([raft.heartbeat_ms, raft.election_min_ms, raft.election_max_ms])
    };

    assert_eq!(read_times("round_trip_ms = 220"), Ok([220, 660, 1_320]));
    assert_eq!(read_times("round_trip_ms = 5"), Ok([100, 300, 600]));
    assert_eq!(read_times("round_trip_ms = 220\nelection_max_ms = 2000"), Ok([220, 660, 2_000]));
    assert!(read_times("round_trip_ms = 220\nheartbeat_ms = 100").unwrap_err().contains("at least round_trip_ms"));
}

#[test]
fn refuses_inconsistent_settings() {
    for (more, message) in [
        (
            "[raft]\nelection_min_ms = 150\n",
            "/etc/d.toml:21: raft.election_min_ms: must be at least twice heartbeat_ms, or one lost heartbeat starts \
             an election",
        ),
        (
            "[raft]\nelection_max_ms = 300\n",
            "/etc/d.toml:21: raft.election_max_ms: must be at least a quarter more than election_min_ms, or elections \
             can fail again and again",
        ),
        ("[unseal]\nkind = \"static\"\n", "/etc/d.toml:20: unseal.file: is missing; it must be a path"),
        ("[unseal]\nfile = \"x\"\n", "/etc/d.toml:21: unseal.file: only kind = \"static\" has a file"),
        ("[unseal]\nkind = \"hsm\"\n", "/etc/d.toml:21: unseal.kind: must be one of custodians, static"),
        (
            "[listen]\nmetrics = \"0.0.0.0:7003\"\n",
            "/etc/d.toml:21: listen.metrics: metrics are served without TLS and authentication, so this must be a \
             loopback address, unless metrics_on_network = true",
        ),
        (
            "[listen]\npeers = \"127.0.0.1:7001\"\n",
            "/etc/d.toml:21: listen.peers: clients, peers and metrics need different addresses",
        ),
        (
            "[hsm]\ntoken = \"t\"\nkey = \"k\"\npin_file = \"p\"\n",
            "/etc/d.toml:20: hsm.module: is missing; it must be a path",
        ),
        (
            "[hsm]\nprogram = \"cat key\"\n",
            "/etc/d.toml:21: hsm.program: must be a list of strings; the program runs without a shell, so give it and \
             each argument as an item of a list, or name a shell: [\"sh\", \"-c\", \"clevis decrypt < slot.jwe\"]",
        ),
        (
            "[hsm]\nprogram = [\"cat\"]\nneeded = true\n",
            "/etc/d.toml:22: hsm.needed: only a PKCS #11 module has this setting; remove it, or `program`",
        ),
        ("[log]\nlevel = \"loud\"\n", "/etc/d.toml:21: log.level: must be one of error, warn, info, debug, trace"),
        ("[limits]\nhandshakes = 0\n", "/etc/d.toml:21: limits.handshakes: must be a whole number from 1 to 65536"),
    ] {
        assert_eq!(parse_config(&format!("{GOOD}{more}"), &[]).unwrap_err(), message);
    }
}

#[test]
fn kubernetes_variables_are_ignored_only_if_their_service_exists() {
    let variables = [
        ("CLAVIGERD_NODE_ID", ""),
        ("CLAVIGERD_PORT", "tcp://10.0.0.1:7001"),
        ("CLAVIGERD_PORT_7001_TCP_ADDR", "10.0.0.1"),
        ("CLAVIGERD_SERVICE_HOST", "10.0.0.1"),
        ("CLAVIGERD_SERVICE_PORT_CALLERS", "7001"),
    ];
    assert_eq!(parse_config(GOOD, &variables).unwrap(), parse_config(GOOD, &[]).unwrap());
    // Without a Service of that name, the variable is an operator's mistake.
    assert!(parse_config(GOOD, &variables[1..2]).unwrap_err().contains("CLAVIGERD_PORT: no such setting"));
}

#[test]
fn refuses_invalid_toml_and_a_missing_file() {
    assert!(errors_after_replacing("id = 1", "id = ").starts_with("/etc/d.toml:2: not TOML: "));
    assert!(errors_after_replacing("region = \"north\"", "id = 2").starts_with("/etc/d.toml:5: not TOML: "));
    let message = DaemonConfig::load(Path::new("/nowhere/d.toml")).unwrap_err().to_string();
    assert!(message.starts_with("/nowhere/d.toml: cannot be read: "), "{message}");
}

#[test]
fn three_hosts_example_configs_differ_only_in_node_id() {
    let text = include_str!("../../../../deploy/three-hosts/clavigerd.toml");
    for env in [
        include_str!("../../../../deploy/three-hosts/node-1.env"),
        include_str!("../../../../deploy/three-hosts/node-2.env"),
        include_str!("../../../../deploy/three-hosts/node-3.env"),
    ] {
        let config = parse_config(text, &[env.trim_end().split_once('=').unwrap()]).unwrap();
        assert!(config.peers[&config.node.id].starts_with(&format!("claviger-{}.", config.node.id)));
    }
    assert!(parse_config(text, &[]).unwrap_err().contains("node.id: is missing"));
}

#[test]
fn a_program_with_a_relative_path_lies_beside_the_file() {
    let text = format!(
        "{GOOD}[listen]\nmetrics = \"0.0.0.0:7003\"\nmetrics_on_network = true\n[hsm]\nprogram = [\"./unwrap\", \"a b\"]\n"
    );
    let config = parse_config(&text, &[]).unwrap();
    let program =
        ProgramSection { program: "/etc/unwrap".into(), arguments: vec!["a b".into()], folder: "/etc".into() };
    assert_eq!(config.hsm, Some(HsmSection::Program(program)));
    assert_eq!(parse_config(&config.to_string(), &[]).unwrap(), config);
}

#[test]
fn stale_reads_are_off_by_default_and_need_another_protocol() {
    assert_eq!(parse_config(GOOD, &[]).unwrap().protocols.allow_stale_ms, 0);
    let with_setting = |value: &str| format!("{GOOD}[protocols]\nallow_stale_ms = {value}\n");
    let aws = [("CLAVIGERD_TOKENS_AWS", "127.0.0.1:8444")];
    let config = parse_config(&with_setting("2000"), &aws).unwrap();
    assert_eq!(config.protocols.allow_stale_ms, 2_000);
    assert_eq!(parse_config(&config.to_string(), &[]).unwrap(), config);
    for value in ["2001", "-1", "true", "\"2s\""] {
        let error = parse_config(&with_setting(value), &aws).unwrap_err();
        assert!(error.contains("allow_stale_ms") && error.contains("from 0 to 2000"), "{error}");
    }
    let error = parse_config(&with_setting("2000"), &[("CLAVIGERD_TOKENS_GRPC", "127.0.0.1:7004")]).unwrap_err();
    assert!(error.contains("allow_stale_ms") && error.contains("all off"), "{error}");
}

#[test]
fn the_example_names_every_setting_and_is_valid() {
    let example = include_str!("../../../../deploy/clavigerd.example.toml");
    // Optional settings are commented out there.
    let hsm = example.lines().skip_while(|line| *line != "[hsm]").skip(1).take_while(|line| !line.is_empty());
    let settings: Vec<_> =
        hsm.filter_map(|line| line.strip_prefix('#')).filter(|line| !line.starts_with(' ')).collect();
    let with_all = example.replace("[hsm]\n", &format!("[hsm]\n{}\n", settings.join("\n")));
    let config = parse_config(&with_all, &[]).unwrap();
    assert!(config.hsm.is_some() && parse_config(example, &[]).unwrap().hsm.is_none());
    for line in config.to_string().lines().filter(|l| l.contains(" = ") && !l.starts_with(|c: char| c.is_ascii_digit()))
    {
        let key = line.split(" = ").next().unwrap();
        assert!(example.contains(&format!("\n{key} = ")) || example.contains(&format!("\n#{key} = ")), "{key}");
    }
}

/// Every released setting, each with another value than its default.
const RELEASED: &str = include_str!("../../../../tests/compat/clavigerd.toml");

/// Section, key and value of every setting in a file.
fn list_settings(text: &str) -> Vec<(String, String, toml::Value)> {
    fn collect_settings(section: &str, table: toml::Table, all: &mut Vec<(String, String, toml::Value)>) {
        for (key, value) in table {
            match value {
                toml::Value::Table(inner) => collect_settings(&format!("{section}.{key}"), inner, all),
                value => all.push((section.trim_start_matches('.').to_owned(), key, value)),
            }
        }
    }
    let mut all = Vec::new();
    collect_settings("", text.parse().unwrap(), &mut all);
    all
}

#[test]
fn every_released_setting_means_what_it_did() {
    let today = list_settings(&parse_config(RELEASED, &[]).unwrap().to_string());
    let released = list_settings(RELEASED);
    let gone: Vec<_> = released.iter().filter(|setting| !today.contains(setting)).collect();
    assert!(released.len() > 40 && gone.is_empty(), "{gone:?}");
}

#[test]
fn every_released_setting_of_a_key_program_means_what_it_did() {
    let section = include_str!("../../../../tests/compat/hsm-program.toml");
    let today = list_settings(&parse_config(&format!("{GOOD}{section}"), &[]).unwrap().to_string());
    assert!(list_settings(section).iter().all(|setting| today.contains(setting)), "{today:?}");
}

/// The file of released settings cannot hold these two: it has an HSM, which a witness refuses, and it sets Raft's times itself.
#[test]
fn the_released_settings_for_regions_mean_what_they_did() {
    let variables = [("CLAVIGERD_NODE_WITNESS", "true"), ("CLAVIGERD_RAFT_ROUND_TRIP_MS", "200")];
    let today = parse_config(GOOD, &variables).unwrap().to_string();

    assert!(today.contains("witness = true"), "{today}");
    assert!(today.contains("heartbeat_ms = 200"), "{today}");
}

#[test]
fn every_released_setting_can_be_given_by_its_variable() {
    let text = |value: &toml::Value| match value {
        toml::Value::String(text) => text.clone(),
        toml::Value::Array(texts) => texts.iter().filter_map(|text| text.as_str()).collect::<Vec<_>>().join(","),
        other => other.to_string(),
    };
    let variables = list_settings(RELEASED).into_iter().map(|(section, key, value)| {
        (format!("CLAVIGERD_{}_{key}", section.replace('.', "_")).to_uppercase(), text(&value))
    });
    let variables: BTreeMap<_, _> = variables.collect();
    // The file is empty: every setting comes from the environment.
    let config = DaemonConfig::parse(Path::new("/etc/d.toml"), "", variables).unwrap();
    assert_eq!(config, parse_config(RELEASED, &[]).unwrap());
}

#[test]
fn audit_limit_takes_units_and_comes_with_a_minimum_age() {
    let read = |lines: &str| parse_config(&format!("{GOOD}[audit]\n{lines}"), &[]).map(|config| config.audit_retention);

    assert_eq!(read("").unwrap().keep_bytes, None);
    assert_eq!(read("keep_days = 1").unwrap().keep_days_min, 1);

    for size in ["7516192768", "'7GiB'", "'7 GiB'", "'7168Mi'"] {
        let expected = AuditRetention { keep_days: None, keep_bytes: Some(7 << 30), keep_days_min: 3 };
        assert_eq!(read(&format!("keep_bytes = {size}")), Ok(expected));
    }
    for size in ["7", "-1", "'1.5GiB'", "'70%'", "'GiB'", "'99999999999TiB'"] {
        assert!(read(&format!("keep_bytes = {size}")).unwrap_err().contains("7GiB"), "{size}");
    }
}

#[test]
fn the_kmip_port_may_have_its_own_certificate() {
    let with = |lines: &str| parse_config(&format!("{GOOD}{lines}"), &[]);
    let port = "[kmip]\nlisten = \"0.0.0.0:5696\"\n";
    let files = "[tls.kmip]\ncert = \"a.pem\"\nkey = \"a.key\"\n";

    let config = with(&format!("{port}{files}")).unwrap();
    assert_eq!(config.tls_kmip.as_ref().unwrap().cert, Path::new("/etc/a.pem"));
    assert_eq!(parse_config(&config.to_string(), &[]).unwrap(), config);

    assert!(with(files).unwrap_err().contains("tls.kmip: no port shows this certificate"));
    assert!(with(&format!("{port}{files}ca = \"ca.pem\"")).unwrap_err().contains("from the CA in [tls.clients]"));
}
