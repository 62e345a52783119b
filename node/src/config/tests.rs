use super::{Cli, Config, keys};
use clap::Parser;
use moso_base::error::Error;
use std::path::PathBuf;

const GOOD: &str = r#"
cluster = "grid"
node = 2
data = "/data"
replicas = 1
[[members]]
node = 1
api = "127.0.0.1:1001"
peer = "127.0.0.1:1002"
http = "127.0.0.1:1003"
[[members]]
node = 2
api = "127.0.0.1:2001"
peer = "127.0.0.1:2002"
http = "127.0.0.1:2003"
zone = "b"
"#;

#[derive(Parser)]
struct Flags {
    #[command(flatten)]
    cli: Cli,
}

fn read(text: &str, flags: &[&str], env: &[(&str, &str)]) -> Result<Config, Vec<String>> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("node.toml");
    std::fs::write(&path, text).unwrap();
    let args = ["moso-node", "--config", path.to_str().unwrap()];
    let cli = Flags::try_parse_from(args.iter().chain(flags)).unwrap().cli;
    let env = env.iter().map(|(name, value)| (name.to_string(), value.to_string()));
    Config::read(&cli, env).map_err(|error| match error {
        Error::Config(errors) => errors,
        other => panic!("{other}"),
    })
}

/// The only mistake in an otherwise valid configuration with this line.
fn mistake(line: &str) -> String {
    let key = line.split([' ', '=']).next().unwrap();
    let kept: Vec<_> = GOOD.lines().take(6).filter(|known| !known.starts_with(&format!("{key} "))).collect();
    let members = GOOD.lines().skip(5).collect::<Vec<_>>().join("\n");
    let text = format!(
        "{}\n{line}\n{members}",
        kept[..kept.len() - usize::from(kept.last() == Some(&"[[members]]"))].join("\n")
    );
    let errors = read(&text, &[], &[]).unwrap_err();
    assert_eq!(errors.len(), 1, "{errors:?}");
    errors.into_iter().next().unwrap()
}

#[test]
fn a_short_file_is_enough() {
    let config = read(GOOD, &[], &[]).unwrap();
    assert_eq!((config.node, config.api.as_str(), config.peer.as_str()), (2, "127.0.0.1:2001", "127.0.0.1:2002"));
    assert_eq!(config.data, PathBuf::from("/data"));
    assert_eq!((config.shards, config.heartbeat_ticks), (64, 3));
    assert!((1..=8).contains(&config.reactors) && config.api_threads >= 1);
    assert_eq!(config.own_member().unwrap().zone, "b");
}

#[test]
fn explicit_sizes_win_over_those_of_the_machine() {
    let config = read(&format!("compaction_threads = 5\nblock_cache_mib = 7\n{GOOD}"), &[], &[]).unwrap();
    assert_eq!((config.compaction_threads(), config.flush_threads(), config.block_cache_mib), (5, 3, 7));
}

#[test]
fn what_is_printed_reads_as_the_same() {
    let config = read(GOOD, &[], &[]).unwrap();
    assert_eq!(read(&config.to_toml(), &[], &[]).unwrap(), config);
}

#[test]
fn flags_go_before_environment_before_file() {
    let env = [
        ("MOSO_NODE_NODE", "1"),
        ("MOSO_NODE_SHARDS", "8"),
        ("MOSO_NODE_CLUSTER", "12"),
        ("MOSO_NODE_DATA", "/env"),
        ("MOSO_NODE_CONFIG", "ignored"),
        ("MOSO_NODE", "a program"),
        // Kubernetes describes Services.
        ("MOSO_NODE_SERVICE_HOST", "10.0.0.1"),
        ("MOSO_NODE_PORT", "tcp://10.0.0.1:7000"),
        ("MOSO_NODE_PORT_7000_TCP_ADDR", "10.0.0.1"),
        ("MOSO_NODE_API_SERVICE_PORT_GRPC", "7000"),
        ("HOME", "/"),
    ];
    let config = read(GOOD, &["--data", "/flag", "--http", "0.0.0.0:80"], &env).unwrap();
    assert!(!config.insecure);
    assert_eq!((config.node, config.shards, config.cluster.as_str()), (1, 8, "12"));
    assert_eq!((config.data, config.http.as_str()), (PathBuf::from("/flag"), "0.0.0.0:80"));
    assert_eq!(config.api, "127.0.0.1:1001");
    let errors = read(GOOD, &[], &[("MOSO_NODE_SHARD", "8"), ("MOSO_NODE_RAFT_TICK_MS", "soon")]).unwrap_err();
    assert!(errors[0].starts_with("MOSO_NODE_SHARD: shard: unknown key"), "{errors:?}");
    assert_eq!(errors[1], r#"raft_tick_ms = "soon": must be a whole number from 10 to 10000 (ms)"#);
    assert!(read(GOOD, &[], &[("MOSO_NODE_MEMBERS", "[]")]).is_err());
}

#[test]
fn mistakes_name_key_value_range_and_unit() {
    assert_eq!(mistake("shards = 0"), "shards = 0: must be a whole number from 1 to 4095 (shards)");
    assert_eq!(mistake("shards = 4096"), "shards = 4096: must be a whole number from 1 to 4095 (shards)");
    assert_eq!(mistake("node = 65536"), "node = 65536: must be a whole number from 1 to 65535 (node number)");
    assert_eq!(mistake("node = 3"), "node = 3: is not listed in members");
    let fraction = "raft_tick_ms = 0.5: must be a whole number from 10 to 10000 (ms), without a point";
    assert_eq!(mistake("raft_tick_ms = 0.5"), fraction);
    assert_eq!(mistake("raft_tick_us = 1"), "raft_tick_us: unknown key; raft_tick_ms is specified in ms");
    assert_eq!(mistake("block_cache = 1"), "block_cache: unknown key; block_cache_mib is specified in MiB");
    assert!(mistake("colour = 1").starts_with("colour: unknown key; valid keys are cluster, data,"));
    assert_eq!(mistake("cluster = 5"), "cluster = 5: must be a string in quotes");
    assert!(mistake("cluster = \"a b\"").starts_with("cluster = \"a b\": must be 1 to 64 letters"));
    assert_eq!(mistake("join = 1"), "join = 1: must be true or false");
    assert_eq!(mistake("replicas = 2"), "replicas = 2: must be 1, 3 or 5");
    assert_eq!(mistake("replicas = 3"), "replicas = 3: must be at most the number of members, 2");
    assert!(mistake("heartbeat_ticks = 20").contains("must be less than election_ticks, 20 (ticks)"));
    assert_eq!(mistake("disk_low_mib = 63"), "disk_low_mib = 63: must be at least reserve_mib, 64 (MiB)");
    assert_eq!(mistake("disk_stuck_ms = 99"), "disk_stuck_ms = 99: must be a whole number from 100 to 50000 (ms)");
    assert!(mistake("state_write_buffer_mib = 100").contains("at least twice"));
    assert!(mistake("insecure = true\napi = \"0.0.0.0:1\"").contains("use certificates instead"));
    assert!(read(&GOOD.replacen("node = 2", "node = 2\napi = \"0.0.0.0:1\"", 1), &[], &[]).is_ok());
    assert!(mistake("api = \"host:1\"").starts_with("api = \"host:1\": must be an IP address and a port"));
}

#[test]
fn files_that_releases_wrote_load_without_their_retired_keys() {
    let plain = read(GOOD, &[], &[]).unwrap();
    let printed = "listen_anywhere = false\nbootstrap_needs_all = false\ndisk_stuck_ms = 3000\nfeature_level_max = 10";
    for keys in ["bootstrap_needs_all = true", "listen_anywhere = true", printed] {
        assert_eq!(read(&format!("{keys}\n{GOOD}"), &[], &[]).unwrap(), plain, "{keys}");
    }
    // The chart turns its values into variables.
    assert_eq!(read(GOOD, &[], &[("MOSO_NODE_BOOTSTRAP_NEEDS_ALL", "true")]).unwrap(), plain);

    for chosen in ["feature_level_max = 10", &printed.replace("= 10", "= 1")] {
        assert!(mistake(chosen).ends_with("feature level: remove this key"), "{chosen}");
    }
    assert!(read(GOOD, &[], &[("MOSO_NODE_FEATURE_LEVEL_MAX", "10")]).unwrap_err()[0].ends_with("remove this key"));
}

#[test]
fn members_are_checked() {
    let with = |from: &str, to: &str| read(&GOOD.replacen(from, to, 1), &[], &[]).unwrap_err().join("\n");
    assert_eq!(with("[[members]]\nnode = 1", "[[members]]\nnode = 2"), "members: node = 2 is listed twice");
    assert!(with("[[members]]\nnode = 1", "[[members]]\nnode = 0").contains("from 1 to 65535"));
    assert!(with("127.0.0.1:1002", "127.0.0.1:2002").contains("is already the peer address of node 1"));
    assert!(with("127.0.0.1:1002", "nowhere").contains("must be host:port"));
    assert!(with("127.0.0.1:1002", "host:0").contains("must be host:port"));
    assert!(with("zone", "zoo").contains("entry 2: zoo: unknown key"));
    assert!(with("http = \"127.0.0.1:1003\"", "").contains("entry 1: http is missing"));
    let errors = read("", &[], &[]).unwrap_err();
    assert!(errors.iter().any(|error| error.starts_with("members: must have 1 to")), "{errors:?}");
    assert_eq!(errors.iter().filter(|error| error.ends_with("is required")).count(), 3, "{errors:?}");
    assert!(read("members = 3", &[], &[]).unwrap_err()[0].contains("[[members]] tables"));
    assert!(read("node = ", &[], &[]).unwrap_err()[0].contains("node.toml"));
}

#[test]
fn all_mistakes_are_told_at_once() {
    let text = GOOD.replace("replicas = 1", "replicas = 9\nshards = -1\nfoo = 1");
    assert_eq!(read(&text, &[], &[]).unwrap_err().len(), 3);
}

#[test]
fn a_missing_file_is_named() {
    let cli = Cli { config: Some(PathBuf::from("/nowhere/node.toml")), ..Cli::default() };
    let error = Config::read(&cli, []).unwrap_err().to_string();
    assert!(error.contains("/nowhere/node.toml"), "{error}");
}

#[test]
fn the_manual_lists_every_key_with_its_default() {
    let manual =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../ops/docs/reference/configuration.md"))
            .unwrap();
    let defaults: toml::Table = Config::default().to_toml().parse().unwrap();
    for key in keys::known() {
        let mut rows = manual.lines().filter(|line| line.starts_with('|')).map(|row| row.split('|').map(str::trim));
        let row = rows.find(|cells| cells.clone().nth(1).unwrap().contains(&format!("`{key}`")));
        let row: Vec<&str> = row.unwrap_or_else(|| panic!("configuration.md lacks the key {key}")).collect();
        // Other defaults depend on the machine, or the key is required.
        if let (Ok(told), Some(default)) = (row[2].parse::<i64>(), defaults.get(key)) {
            assert_eq!(Some(told), default.as_integer(), "{key} in configuration.md");
        }
    }
}
