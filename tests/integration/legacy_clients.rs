//! Real programs that fail on Kafka 4 because they send old request versions: Shopify/sarama 1.38.1
//! and Debian's Burrow and lua-nginx-kafka. `ci/tools legacy` installs them.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use tests::paths;
use tests::seeded::SeededRng;
use tests::wire::{Bytes, LIST_OFFSETS};

use crate::fixture::{Fixture, is_apache_kafka};

const TIMEOUT: Duration = Duration::from_secs(180);
const OFFSET_COMMIT: i16 = 8;
const OFFSET_FETCH: i16 = 9;
const NO_REBALANCE_DELAY: &str = "[defaults]\n\"group.initial.rebalance.delay.ms\" = 0\n";

/// The path of an installed file. If it is missing the test is skipped, except in CI.
fn installed(path: &str) -> Option<PathBuf> {
    let path = paths::tools().join("legacy").join(path);
    if !path.exists() {
        assert!(
            std::env::var("CI").as_deref() != Ok("true"),
            "no {}: run ci/tools",
            path.display()
        );
        println!("not run: no {}; see ci/tools", path.display());
    }
    (path.exists() && !is_apache_kafka()).then_some(path)
}

/// A process that is killed when the test ends.
struct Daemon {
    child: Child,
    log: PathBuf,
}

impl Daemon {
    fn start(command: &mut Command, log: PathBuf) -> Self {
        let file = File::create(&log).unwrap();
        Self { child: command.stdout(file.try_clone().unwrap()).stderr(file).spawn().unwrap(), log }
    }

    fn wait_for<T>(&mut self, mut poll: impl FnMut() -> Option<T>) -> T {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(value) = poll() {
                return value;
            }
            let is_running = self.child.try_wait().unwrap().is_none();
            let log = || fs::read_to_string(&self.log).unwrap();
            assert!(is_running && Instant::now() < deadline, "{}", log());
            thread::sleep(Duration::from_millis(200));
        }
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _already_ended = self.child.kill().and_then(|()| self.child.wait());
    }
}

fn free_port(fixture: &Fixture) -> u16 {
    paths::free_port(&mut SeededRng::new(fixture.plan.kafka.into())).unwrap()
}

/// Sends `request` and reads until the server closes the connection.
fn exchange(port: u16, request: &str) -> Option<String> {
    let (mut stream, mut response) = (TcpStream::connect(("127.0.0.1", port)).ok()?, String::new());
    stream.set_read_timeout(Some(TIMEOUT)).ok()?;
    stream.write_all(request.as_bytes()).ok()?;
    stream.read_to_string(&mut response).ok()?;
    Some(response)
}

fn http_get(port: u16, path: &str) -> Option<String> {
    let response = exchange(port, &format!("GET {path} HTTP/1.0\r\n\r\n"))?;
    Some(response.split_once("\r\n\r\n")?.1.to_owned())
}

/// Produces ten records to `t`, and consumes and commits seven of them in the group `g`.
fn run_sarama(sarama: &Path, fixture: &Fixture) {
    let arguments = [&fixture.plan.bootstrap(), "t", "g", "10", "7"];
    let output = Command::new(sarama).args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn shopify_sarama_commits_and_its_batches_are_found_by_time() {
    let Some(sarama) = installed("sarama") else { return };
    let fixture = Fixture::start_with("legacy-sarama", NO_REBALANCE_DELAY);
    let mut wire = fixture.topic("t", &[]);
    run_sarama(&sarama, &fixture);
    let partition = Bytes::default().i32(1).text("t").i32(1).i32(0);
    let request = Bytes::default().text("g").raw(&partition.0);
    let committed = wire.call(OFFSET_FETCH, 1, &request).unwrap();
    assert_eq!(committed.remaining(), partition.clone().i64(7).text("").i16(0).0);
    let since_1970 = Bytes::default().i32(-1).raw(&partition.0).i64(0);
    assert!(wire.call(LIST_OFFSETS, 1, &since_1970).unwrap().remaining().ends_with(&[0; 8]));
    fixture.finish();
}

#[test]
fn burrow_reports_lag() {
    let programs = ["debian/usr/bin/Burrow", "zookeeper", "sarama"].map(installed);
    let [Some(burrow), Some(jars), Some(sarama)] = programs else { return };
    let fixture = Fixture::start_with("legacy-burrow", NO_REBALANCE_DELAY);
    let (dir, zookeeper_port, http_port) = (&fixture.dir, free_port(&fixture), free_port(&fixture));
    let config = format!(
        "dataDir={}\nclientPortAddress=127.0.0.1\nclientPort={zookeeper_port}\n\
         admin.enableServer=false\npreAllocSize=64\n",
        dir.join("zookeeper").display()
    );
    fs::write(dir.join("zoo.cfg"), config).unwrap();
    let mut java = Command::new("java");
    java.args(["-Xmx64m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp"])
        .arg(jars.join("*"));
    java.arg("org.apache.zookeeper.server.ZooKeeperServerMain").arg(dir.join("zoo.cfg"));
    let mut zookeeper = Daemon::start(&mut java, dir.join("zookeeper.log"));
    fixture.topic("t", &[]);
    run_sarama(&sarama, &fixture);
    // ZooKeeper listens before it serves, and logs this line afterwards.
    let log = || fs::read_to_string(dir.join("zookeeper.log")).unwrap();
    zookeeper.wait_for(|| log().contains("ContainerManager").then_some(()));

    let config = format!(
        r#"
        [zookeeper]
        servers = ["127.0.0.1:{zookeeper_port}"]
        timeout = 30
        [client-profile.p]
        kafka-version = "1.0.0"
        [cluster.c]
        class-name = "kafka"
        client-profile = "p"
        servers = ["{broker}"]
        offset-refresh = 1
        [consumer.c]
        class-name = "kafka"
        client-profile = "p"
        cluster = "c"
        servers = ["{broker}"]
        [httpserver.h]
        address = "127.0.0.1:{http_port}"
        "#,
        broker = fixture.plan.bootstrap()
    );
    fs::write(dir.join("burrow.toml"), config).unwrap();
    let mut command = Command::new(burrow);
    command.current_dir(dir).arg("--config-dir").arg(dir);
    let mut burrow = Daemon::start(&mut command, dir.join("burrow.log"));
    // Burrow drops a commit that it reads before it has the end offset of the partition.
    burrow.wait_for(|| http_get(http_port, "/v3/kafka/c/topic/t").filter(|it| it.contains("[10]")));
    let commit = Bytes::default().text("g").i32(-1).text("").i32(1).text("t").i32(1).i32(0);
    fixture.connect().call(OFFSET_COMMIT, 1, &commit.i64(7).i64(-1).text("")).unwrap();
    let lag = burrow.wait_for(|| {
        let body: Value =
            serde_json::from_str(&http_get(http_port, "/v3/kafka/c/consumer/g")?).ok()?;
        body["topics"]["t"][0]["current-lag"].as_i64().filter(|lag| *lag > 0)
    });
    assert_eq!(lag, 3);
    drop((burrow, zookeeper));
    fixture.finish();
}

#[test]
fn the_lua_client_of_nginx_produces() {
    let Some(root) = installed("debian") else { return };
    let fixture = Fixture::start("legacy-nginx");
    let (mut wire, dir, port) = (fixture.topic("t", &[]), &fixture.dir, free_port(&fixture));
    let config = format!(
        r#"
        load_module {root}/usr/lib/nginx/modules/ndk_http_module.so;
        load_module {root}/usr/lib/nginx/modules/ngx_http_lua_module.so;
        daemon off; master_process off; pid nginx.pid; error_log stderr;
        events {{}}
        http {{
            access_log off;
            client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp;
            uwsgi_temp_path tmp; scgi_temp_path tmp;
            lua_package_path "{root}/usr/share/lua/5.1/?.lua";
            server {{
                listen 127.0.0.1:{port};
                location / {{
                    content_by_lua_block {{
                        local brokers = {{ {{ host = "127.0.0.1", port = {kafka} }} }}
                        local options = {{ socket_timeout = 30000, request_timeout = 30000 }}
                        local producer = require("nginx.kafka.producer"):new(brokers, options)
                        local offset, err = producer:send("t", "key", ngx.var.uri)
                        ngx.print(err or tonumber(offset))
                    }}
                }}
            }}
        }}
        "#,
        root = root.display(),
        kafka = fixture.plan.kafka
    );
    fs::write(dir.join("nginx.conf"), config).unwrap();
    let multiarch = format!("{}-linux-gnu", std::env::consts::ARCH);
    let libraries = ["lib", "usr/lib"].map(|path| root.join(path).join(&multiarch));
    let mut command = Command::new(root.join("usr/sbin/nginx"));
    command.env("LD_LIBRARY_PATH", std::env::join_paths(libraries).unwrap());
    command.args(["-e", "stderr", "-c", "nginx.conf", "-p"]).arg(dir);
    let mut nginx = Daemon::start(&mut command, dir.join("nginx.log"));
    // The client returns the offset after its record.
    assert_eq!(nginx.wait_for(|| http_get(port, "/first")), "1");
    assert_eq!(nginx.wait_for(|| http_get(port, "/second")), "2");
    let values = tests::batch::values(&wire.fetch("t", 0, 0).unwrap().2).unwrap();
    assert_eq!(values, [(0, b"/first".to_vec()), (1, b"/second".to_vec())]);
    drop(nginx);
    fixture.finish();
}
