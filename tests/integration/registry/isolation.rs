//! The services process, and what keeps one HTTP client from harming the broker or other clients.

use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;

use protocol::batch::Compression;
use protocol::batch::builder::BatchBuilder;
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};
use tests::broker::signal;

use super::http::Registry;
use super::{avro, start};
use crate::fixture::{Fixture, is_apache_kafka, now_ms};
use crate::wait::eventually;

const PORTS: &str = "registry.address = \"127.0.0.1:0\"\nconsole.address = \"127.0.0.1:0\"\n";

/// Waits until the services process runs after this many restarts, and returns its id.
fn services_pid(fixture: &Fixture, restarts: u64) -> u32 {
    let admin = Registry { port: fixture.plan.admin, tls: None, authorization: None };
    let mut services = Value::Null;
    eventually("a running services process", || {
        services = admin.get("/health")["services"].take();
        services["status"] == "running" && services["restarts"] == restarts
    });
    serde_json::from_value(services["pid"].take()).unwrap()
}

/// The fields of `/proc/PID/stat`, from the state on. Empty if there is no such process.
fn stat(pid: u32) -> Vec<String> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    text.rsplit(')').next().unwrap().split_whitespace().map(str::to_owned).collect()
}

fn batch_of(value: &[u8]) -> Vec<u8> {
    let (mut builder, mut bytes) = (BatchBuilder::new(Compression::Zstd), Vec::new());
    builder.append(None, Some(value), &[], now_ms()).unwrap();
    builder.build(&mut bytes).unwrap();
    bytes
}

#[test]
fn the_services_process_is_restarted_and_ends_with_its_broker() {
    const NICE: usize = 16;
    if is_apache_kafka() {
        return;
    }
    let (mut fixture, registry) = start("services-restart", PORTS);
    let mut producer = fixture.topic("t", &[]);
    for round in 0..3_u8 {
        let (pid, name) = (services_pid(&fixture, round.into()), format!("s{round}"));
        assert_eq!(registry.register(&name, &avro(&[&name])), i64::from(round) + 1);
        signal(pid, "KILL").unwrap();
        assert_eq!(producer.produce("t", 0, &batch_of(b"x")).unwrap(), (0, round.into()));
    }
    let pid = services_pid(&fixture, 3);
    assert_eq!(registry.get("/subjects"), json!(["s0", "s1", "s2"]));
    assert_eq!(fixture.plan.metric("corelog_services_restarts_total").unwrap(), 3.0);
    fixture.await_log("SIGKILL");
    eventually("the memory metric", || {
        fixture.plan.metric("corelog_services_memory_bytes").unwrap() > 1e6
    });

    let nice = |pid| stat(pid)[NICE].parse::<i32>().unwrap();
    assert_eq!(nice(pid), 19.min(nice(fixture.broker().pid()) + 5));
    for entry in fs::read_dir(format!("/proc/{pid}/fd")).unwrap() {
        let target = fs::read_link(entry.unwrap().path()).unwrap_or_default();
        assert!(!target.starts_with(&fixture.plan.dir), "inherited {}", target.display());
    }

    // A stopped process cannot notice that its socket was closed.
    signal(pid, "STOP").unwrap();
    fixture.kill();
    drop(TcpListener::bind((Ipv4Addr::LOCALHOST, registry.port)).unwrap());
    eventually("the end of the services", || stat(pid).first().is_none_or(|state| state == "Z"));

    fixture.launch();
    let pid = services_pid(&fixture, 0);
    fixture.finish();
    assert!(stat(pid).is_empty(), "a broker that stops waits for its child");
}

#[test]
fn a_hung_services_process_is_restarted() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("services-hung", PORTS);
    registry.register("s", &avro(&["s"]));
    signal(services_pid(&fixture, 0), "STOP").unwrap();
    services_pid(&fixture, 1);
    fixture.await_log("the schema registry has not responded for 30s");
    assert_eq!(registry.get("/subjects"), json!(["s"]));
    fixture.finish();
}

#[test]
fn large_records_are_bounded_and_exhausted_memory_restarts_only_the_services() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) =
        start("services-memory", &format!("services-memory = \"128MiB\"\n{PORTS}"));
    let console = Registry::listening(&fixture.plan.log, "console");
    let mut producer = fixture.topic("t", &[]);
    let schema = "syntax = \"proto3\"; message M { repeated M children = 1; }";
    registry.register("t-value", &json!({ "schemaType": "PROTOBUF", "schema": schema }));
    for children in [1, 10_000, 200_000] {
        let value = [vec![0, 0, 0, 0, 1, 0], [0x0a, 2, 0x0a, 0].repeat(children)].concat();
        assert_eq!(producer.produce("t", 0, &batch_of(&value)).unwrap().0, 0);
    }
    let page = console.get("/api/v1/topics/t/records?from=start");
    let value = |index: usize| &page["records"][index]["value"];
    assert_eq!([0, 1, 2].map(|it| &value(it)["format"]), ["PROTOBUF", "PROTOBUF", "hex"]);
    assert!(value(2)["decode_error"].as_str().unwrap().contains("limit exceeded"));
    let counted = console.get("/api/v1/topics/t/count?from=offset:2&path=$.children");
    assert!(counted["warnings"][0].as_str().unwrap().contains("Matches may be missing"));
    let export = "GET /api/v1/topics/t/export?from=offset:2&path=$.children";
    assert_eq!(console.code(export, &Value::Null), 422);
    services_pid(&fixture, 0);

    // An export holds several copies of a record.
    assert_eq!(producer.produce("t", 0, &batch_of(&vec![b'x'; 60 << 20])).unwrap().0, 0);
    assert!(console.try_call("GET /api/v1/topics/t/export?from=offset:3", &Value::Null).is_err());
    assert_eq!(producer.produce("t", 0, &batch_of(b"x")).unwrap(), (0, 4));
    services_pid(&fixture, 1);
    fixture.await_log("memory allocation of");
    assert_eq!(registry.get("/subjects"), json!(["t-value"]));
    fixture.finish();
}

#[test]
fn inherited_metadata_fills_the_registry_without_ending_its_process() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) =
        start("registry-full", &format!("services-memory = \"128MiB\"\n{PORTS}"));
    let schema = |number: usize| {
        let record =
            json!({ "type": "record", "name": "R", "doc": number.to_string(), "fields": [] });
        json!({ "schema": record.to_string() })
    };
    let mut first = schema(0);
    first["metadata"] = json!({ "properties": { "a": "x".repeat(900_000) } });
    registry.register("s", &first);
    let register =
        |number| registry.try_call("POST /subjects/s/versions", &schema(number)).unwrap();
    let rejected =
        (1..100).find(|number| register(*number).status != 200).expect("the limit is reached");
    assert!((33..40).contains(&rejected), "{rejected}");
    assert_eq!(registry.code("POST /subjects/s/versions", &schema(100)), 42209);
    assert_eq!(registry.code("GET /schemas", &Value::Null), 42209);
    registry.register("s", &first);

    for request in ["DELETE /subjects/s/versions/2", "DELETE /subjects/s/versions/2?permanent=true"]
    {
        assert_eq!(registry.try_call(request, &Value::Null).unwrap().status, 200);
    }
    assert_eq!(register(100).status, 200);
    services_pid(&fixture, 0);
    fixture.finish();
}

#[test]
fn an_address_may_leave_only_some_large_responses_unread() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, _) = start("unread-responses", PORTS);
    let console = Registry::listening(&fixture.plan.log, "console");
    let mut producer = fixture.topic("t", &[]);
    assert_eq!(producer.produce("t", 0, &batch_of(&vec![b'x'; 50 << 20])).unwrap().0, 0);
    let download = || {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, console.port)).unwrap();
        let request = "GET /api/v1/topics/t/records/0/0/value HTTP/1.1\r\nHost: localhost\r\n\r\n";
        stream.write_all(request.as_bytes()).unwrap();
        let mut line = [0; 12];
        stream.read_exact(&mut line).unwrap();
        (String::from_utf8_lossy(&line[9..]).into_owned(), stream)
    };
    let unread = [download(), download(), download()];
    assert_eq!(unread.each_ref().map(|it| &*it.0), ["200", "200", "429"]);
    drop(unread);
    eventually("the memory is released", || download().0 == "200");
    fixture.finish();
}

#[test]
fn a_validation_is_not_reused_after_its_subject_has_changed() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("registry-races", PORTS);
    for round in 0..10 {
        // No two of these schemas are compatible, so the subject accepts only the first.
        let register = |size: usize| {
            let schema = json!({ "type": "fixed", "name": "F", "size": size }).to_string();
            registry.register(&format!("other-{round}-{size}"), &avro(&["a"]));
            let request = format!("POST /subjects/s{round}/versions");
            registry.try_call(&request, &json!({ "schema": schema })).unwrap();
        };
        std::thread::scope(|scope| {
            (1..=8).for_each(|size| drop(scope.spawn(move || register(size))));
        });
        assert_eq!(registry.get(&format!("/subjects/s{round}/versions")), json!([1]));
    }
    fixture.finish();
}

#[test]
fn listeners_on_loopback_reject_foreign_host_names() {
    if is_apache_kafka() {
        return;
    }
    let (fixture, registry) = start("foreign-hosts", PORTS);
    let console = Registry::listening(&fixture.plan.log, "console");
    let admin = Registry { port: fixture.plan.admin, ..registry.clone() };
    for listener in [registry, console, admin] {
        for (host, status) in [("localhost:1", 200), ("[::1]", 200), ("rebound.example", 403)] {
            let request =
                format!("GET /metrics HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
            assert_eq!(listener.raw(request.as_bytes()).unwrap().status, status, "{listener:?}");
        }
    }
    fixture.finish();
}

#[test]
fn one_address_cannot_keep_others_from_connecting() {
    if is_apache_kafka() {
        return;
    }
    let config = format!("{PORTS}registry.connections-max = 8\nregistry.idle-ms = 600000\n");
    let (fixture, registry) = start("connections-per-address", &config);
    for port in [registry.port, fixture.plan.admin] {
        let listener = Registry { port, ..registry.clone() };
        let connect_from_other_address = |_| {
            let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
            socket.bind(&SocketAddr::from(([127, 0, 0, 2], 0)).into()).unwrap();
            socket.connect(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()).unwrap();
            TcpStream::from(socket)
        };
        let (mut oldest, mut response) = (listener.connect().unwrap(), String::new());
        let _idle: Vec<_> = (0..100).map(connect_from_other_address).collect();
        listener.get("/metrics");
        oldest.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
        oldest.read_to_string(&mut response).unwrap();
        assert!(response.contains(" 200 OK"), "{response}");
    }
    fixture.finish();
}

#[test]
fn the_data_directory_is_private() {
    if is_apache_kafka() {
        return;
    }
    let (mut fixture, registry) = start("private-directory", PORTS);
    registry.register("a", &avro(&[]));
    fixture.kill();
    let mut paths = vec![fixture.plan.dir.clone()];
    while let Some(path) = paths.pop() {
        let mode = fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{} has mode {mode:o}", path.display());
        paths.extend(fs::read_dir(path).into_iter().flatten().map(|it| it.unwrap().path()));
    }
    fixture.clean_up();
}
