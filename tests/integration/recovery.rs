//! `corelog cluster init`, `corelog server` and quorum recovery, with real processes.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;
use tests::paths;

use crate::cli;
use crate::fixture::is_apache_kafka;

const TIMEOUT: Duration = Duration::from_secs(120);

/// Three nodes from `corelog cluster init`, each on its own loopback address.
struct Nodes {
    dir: PathBuf,
    processes: [Option<Child>; 3],
}

impl Nodes {
    fn init() -> Self {
        let nodes =
            Self { dir: paths::scratch("recovery").unwrap(), processes: [None, None, None] };
        let [.., high, low] = std::process::id().to_be_bytes();
        let hosts = [1, 2, 3].map(|id| format!("127.{}.{low}.{id}", high | 1)).join(" ");
        nodes.run(&format!("cluster init {hosts} --data-dir data --port-offset 43"), "").unwrap();
        nodes
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(paths::corelog().unwrap());
        command.current_dir(&self.dir).args(line.split_whitespace());
        command.env("CORELOG_CLIENT_CONFIG", "cluster/admin/client.toml");
        command
    }

    /// Returns the command's standard output, or its standard error if it fails.
    fn run(&self, line: &str, input: &str) -> Result<String, String> {
        cli::result(&mut self.command(line), input)
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} --json"), "").unwrap()).unwrap()
    }

    fn launch(&mut self, id: usize) {
        let output = File::create(self.dir.join(format!("{id}.log"))).unwrap();
        let line =
            format!("server --config cluster/node-{id}/server.toml --shards 1 --memory 64MiB");
        let mut command = self.command(&line);
        command.stdout(output.try_clone().unwrap()).stderr(output);
        self.processes[id - 1] = Some(command.spawn().unwrap());
    }

    fn start_all(&mut self) {
        (1..=3).for_each(|id| self.launch(id));
        (1..=3).for_each(|id| self.await_log(id, "ready: "));
    }

    fn kill(&mut self, id: usize) {
        if let Some(mut child) = self.processes[id - 1].take() {
            child.kill().unwrap();
            child.wait().unwrap();
        }
    }

    fn log(&self, id: usize) -> String {
        fs::read_to_string(self.dir.join(format!("{id}.log"))).unwrap()
    }

    fn until(&self, what: &str, condition: impl Fn() -> bool) {
        let deadline = Instant::now() + TIMEOUT;
        while !condition() {
            let logs = || [1, 2, 3].map(|id| self.log(id)).join("\n");
            assert!(Instant::now() < deadline, "no {what}:\n{}", logs());
            thread::sleep(Duration::from_millis(100));
        }
    }

    fn await_log(&self, id: usize, text: &str) {
        self.until(text, || self.log(id).contains(text));
    }

    fn records(&self) -> Option<String> {
        self.run("consume t --exit", "").ok()
    }
}

impl Drop for Nodes {
    fn drop(&mut self) {
        (1..=3).for_each(|id| self.kill(id));
    }
}

fn has_entries(dir: &Path) -> bool {
    dir.read_dir().is_ok_and(|mut entries| entries.next().is_some())
}

#[test]
fn an_outdated_backup_loses_no_record_of_its_topics() {
    if is_apache_kafka() {
        return;
    }
    let mut nodes = Nodes::init();
    nodes.start_all();
    fs::write(nodes.dir.join("wrong"), "wrong").unwrap();
    assert!(nodes.run("topic list --user admin --user-password-file wrong", "").is_err());
    nodes.run("topic create t --partitions 1", "").unwrap();
    nodes.run("produce t", "first\n").unwrap();
    let described = nodes.json("topic describe t");
    let partition = &described["partitions"][0];
    assert_eq!(partition["replicas"].as_array().unwrap().len(), 3, "{described}");
    assert_eq!(nodes.json("cluster backup old.backup")["topics"], 1);

    // The backup's leader misses the second record, and the backup misses a topic.
    let old_leader = partition["leader"].as_u64().unwrap() as usize;
    let survivor = old_leader % 3 + 1;
    nodes.run("topic create later", "").unwrap();
    nodes.run("produce later", "stray\n").unwrap();
    nodes.kill(old_leader);
    nodes.await_log(survivor, "leader changed");
    nodes.run("produce t", "second\n").unwrap();

    // The survivor keeps running with the old quorum's metadata.
    nodes.kill(survivor % 3 + 1);
    fs::remove_dir_all(nodes.dir.join(format!("data/node-{old_leader}/coordinator"))).unwrap();
    let recover = format!("cluster recover --config cluster/node-{old_leader}/server.toml");
    assert!(nodes.run(&recover, "").is_err(), "there is nothing to recover from");
    let report = nodes.json(&format!("{recover} --backup old.backup --yes"));
    assert_eq!((&report["source"], &report["topics"][0]), (&"backup".into(), &"t".into()));
    nodes.launch(old_leader);
    nodes.await_log(survivor, "from before a quorum recovery");
    nodes.await_log(survivor, "start the broker again");
    (1..=3).for_each(|id| nodes.kill(id));

    nodes.start_all();
    nodes.until("leader", || nodes.records().is_some());
    // A reused producer id would make this record a duplicate of the second one.
    nodes.run("produce t", "third\n").unwrap();
    assert_eq!(nodes.records().unwrap(), "first\nsecond\nthird\n");
    let data = nodes.dir.join(format!("data/node-{survivor}"));
    let is_kept = || has_entries(&data.join(".stray"));
    nodes.until("stray log", is_kept);
    let dir = nodes.dir.clone();
    drop(nodes);
    fs::remove_dir_all(dir).unwrap();
}
