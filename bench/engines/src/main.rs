//! Runs the same workloads, TCP echo and durable append, alternately on Corelog's engine
//! (`runtime`) and on glommio.
//!
//! `cargo run --release --manifest-path bench/engines/Cargo.toml [DIRECTORY]`. The directory must
//! be on the disk to measure.
#![expect(clippy::unwrap_used, clippy::print_stdout, reason = "this is a command line tool")]

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use clap::Parser;

mod client;
mod on_glommio;
mod on_runtime;

/// Size of one append.
const BLOCK_BYTES: usize = 4096;
/// Size of the file. Appends wrap around in a pre-written file, as in the journal.
const FILE_BYTES: usize = 8 << 20;
/// The message that stops the echo server.
const END: &[u8] = b"end";

#[derive(Parser)]
#[command(about = "Runs the same workloads on Corelog's engine and on glommio")]
struct Arguments {
    /// Directory for a temporary 8 MiB file
    #[arg(default_value = ".")]
    directory: PathBuf,
    /// Number of runs per engine
    #[arg(long, default_value_t = 5)]
    pairs: usize,
}

/// The workloads as implemented on one engine.
struct Engine {
    name: &'static str,
    /// Reports the listen address, then echoes data until a client sends [`END`].
    echo: fn(Sender<SocketAddr>),
    /// Runs the given number of sequential durable appends. Returns the latency of each and the
    /// total CPU time.
    append: fn(&Path, usize) -> (Vec<Duration>, Duration),
}

const ENGINES: [Engine; 2] = [
    Engine { name: "own engine", echo: on_runtime::echo, append: on_runtime::append },
    Engine { name: "glommio", echo: on_glommio::echo, append: on_glommio::append },
];

/// The result of one run of one workload.
#[derive(Clone, Copy)]
struct Done {
    /// Median latency of an operation.
    p50: Duration,
    /// CPU time per operation, excluding the client.
    cpu: Duration,
}

impl Done {
    fn of(mut times: Vec<Duration>, cpu: Duration) -> Self {
        times.sort_unstable();
        Self { p50: times[times.len() / 2], cpu: cpu / u32::try_from(times.len()).unwrap() }
    }
}

const WORK: [&str; 3] =
    ["echo, 1 connection", "echo, 64 connections at once", "append of 4 KiB, on disk"];

fn measure(engine: &Engine, directory: &Path) -> [Done; 3] {
    let (send_addr, get_addr) = mpsc::channel();
    let echo = engine.echo;
    let server = std::thread::spawn(move || echo(send_addr));
    let addr = get_addr.recv().unwrap();
    let alone = client::echo(addr, 1, 20_000);
    let many = client::echo(addr, 64, 1_000);
    client::end(addr);
    server.join().unwrap();
    let path = directory.join("engines.tmp");
    std::fs::write(&path, vec![0; FILE_BYTES]).unwrap();
    // Warm up with one pass over the file: direct writes are slow while the page cache still holds
    // parts of it.
    (engine.append)(&path, FILE_BYTES / BLOCK_BYTES);
    let (times, cpu) = (engine.append)(&path, 5_000);
    std::fs::remove_file(&path).unwrap();
    [alone, many, Done::of(times, cpu)]
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_unstable_by(f64::total_cmp);
    values[values.len() / 2]
}

fn main() {
    let arguments = Arguments::parse();
    let mut done: [Vec<[Done; 3]>; 2] = Default::default();
    for pair in 0..arguments.pairs.max(1) {
        // Alternate which engine runs first.
        for turn in 0..2 {
            let which = (pair + turn) % 2;
            done[which].push(measure(&ENGINES[which], &arguments.directory));
        }
    }
    let [own, other] = ENGINES.map(|engine| engine.name);
    println!(
        "| medians of {}, µs | {own}, p50 | {other}, p50 | {own}, CPU | {other}, CPU | ratio |",
        done[0].len()
    );
    println!("|---|--:|--:|--:|--:|--:|");
    for (row, work) in WORK.into_iter().enumerate() {
        let micros = |which: usize, of: fn(&Done) -> Duration| {
            median(done[which].iter().map(|all| of(&all[row]).as_secs_f64() * 1e6).collect())
        };
        let ratios = done[0].iter().zip(&done[1]);
        let ratio = median(
            ratios.map(|(a, b)| a[row].cpu.as_secs_f64() / b[row].cpu.as_secs_f64()).collect(),
        );
        let (p50, cpu) = (|it: &Done| it.p50, |it: &Done| it.cpu);
        println!(
            "| {work} | {:.1} | {:.1} | {:.1} | {:.1} | {ratio:.2} |",
            micros(0, p50),
            micros(1, p50),
            micros(0, cpu),
            micros(1, cpu),
        );
    }
}
