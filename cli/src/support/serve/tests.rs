use clap::Parser;

use super::*;

#[derive(Debug, Parser)]
struct CommandLine {
    #[command(flatten)]
    serve: ServeArgs,
}

fn args(line: &str) -> ServeArgs {
    CommandLine::try_parse_from(line.split_whitespace()).expect("valid arguments").serve
}

fn merged(args: &ServeArgs, file: FileConfig) -> Result<BrokerConfig, CliError> {
    let membership =
        Membership { coordinators: vec![], has_embedded_coordinator: true, cluster_tls: None };
    merge(args, file, BrokerId::new(1).unwrap(), membership)
}

#[test]
fn defaults_match_documentation() {
    let config = merged(&args("corelog"), FileConfig::default()).unwrap();
    assert_eq!(config.dir, Path::new("./corelog-data"));
    let addresses = [config.kafka, config.native, config.admin].map(|it| it.to_string());
    assert_eq!(addresses, ["127.0.0.1:9092", "127.0.0.1:9192", "127.0.0.1:9644"]);
    assert_eq!(config.journal_bytes, 512 << 20);
    assert_eq!(config.shards, ResourceLimits::of_this_process().whole_cpus());
    assert!(config.memory_bytes > 0 && !config.any_file_system);
}

#[test]
fn flags_override_file_and_file_overrides_defaults() {
    let text = "dir = '/file'\nio = 'uring'\nshards = 3\nmemory = '1GiB'\nkafka = '127.0.0.1:1'\n\
                journal-interval-ms = 2\ndisk-iops = 3000\ndisk-bandwidth = '125MiB'\n\
                [defaults]\n'log.retention.hours' = 72\n";
    let file = FileConfig::parse(text).unwrap();
    let flags = args("corelog --dir /flag --io epoll --memory 2GiB --advertise host:77");
    let config = merged(&flags, file).unwrap();
    assert_eq!(config.dir, Path::new("/flag"));
    assert_eq!((config.shards, config.memory_bytes), (3, 2 << 30));
    assert_eq!(config.io, Some(IoBackend::Epoll));
    assert_eq!(config.kafka.port(), 1);
    assert_eq!(config.tuning.group_interval.as_millis(), 2);
    assert_eq!(config.disk_limits.iops, Some(3000));
    assert_eq!((config.storage_shards(), config.limits.partitions_max), (2, 30_000));
    assert_eq!(config.disk_limits.bytes_per_second, Some(125 << 20));
    assert_eq!(config.advertise, Some(("host".to_owned(), 77)));
    assert_eq!(config.kafka_settings["log.retention.hours"], "72");
}

#[test]
fn invalid_flags_produce_one_line_errors() {
    for line in [
        "--kafka nowhere",
        "--shards 0",
        "--shards 2 --storage-shards 3",
        "--advertise host",
        "--kafka 127.0.0.1:99999",
        "--disk-iops 0",
        "--disk-bandwidth 125",
    ] {
        let error = merged(&args(&format!("corelog {line}")), FileConfig::default());
        let text = error.map(|_| ()).unwrap_err().to_string();
        assert!(!text.is_empty() && !text.contains('\n'), "{line}: {text}");
    }
}
