//! `floor`: a baseline server that does the minimum work needed to serve a Produce request.
//!
//! One pinned thread on a bare io_uring receives data, splits frames, checks each batch's CRC-32C,
//! copies the batch into registered aligned buffers, writes them with direct I/O, and responds.
//! With `--durable`, a response waits for a synchronous write of its batch; batches that arrive
//! during one write go into the next. There are no logs, meaningful offsets, ordering across
//! partitions, recovery or Fetch. A broker within 1.5 times this cost has little overhead left to
//! remove.
//!
//! The server implements the Kafka APIs that a producer needs (ApiVersions, Metadata, CreateTopics,
//! Produce v3 to v8), so the same load generator can drive it and a real broker. Every topic
//! exists.
#![expect(clippy::print_stdout, clippy::print_stderr, reason = "this is a command line tool")]

mod disk;
mod kafka;
mod peer;
mod ring;
mod server;

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;

/// A baseline server that does the minimum work needed to serve a Produce request.
#[derive(Debug, Parser)]
struct Arguments {
    /// Address to listen on.
    #[arg(long, default_value = "127.0.0.1:0")]
    listen: SocketAddr,
    /// Data file, written circularly; should be on a real disk.
    #[arg(long)]
    file: PathBuf,
    /// Respond only after the batch has been written synchronously.
    #[arg(long)]
    durable: bool,
    /// Number of partitions per topic.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(i32).range(1..=100_000))]
    partitions: i32,
    /// CPU to pin the server thread to.
    #[arg(long)]
    cpu: Option<usize>,
}

/// A fatal server error.
#[derive(Debug, thiserror::Error)]
enum FloorError {
    #[error("{what}: {error}")]
    Machine { what: &'static str, error: std::io::Error },
}

impl FloorError {
    fn at(what: &'static str) -> impl FnOnce(std::io::Error) -> Self {
        move |error| Self::Machine { what, error }
    }
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(never) => match never {},
        Err(error) => {
            eprintln!("floor: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> Result<std::convert::Infallible, FloorError> {
    if let Some(cpu) = arguments.cpu {
        ring::pin(cpu).map_err(FloorError::at("pinning"))?;
    }
    let disk = disk::Disk::open(&arguments.file, arguments.durable)
        .map_err(FloorError::at("the file for direct I/O"))?;
    let listener = TcpListener::bind(arguments.listen).map_err(FloorError::at("listening"))?;
    let addr = listener.local_addr().map_err(FloorError::at("listening"))?;
    let topics = kafka::Topics::new(addr, arguments.partitions);
    let mut server = server::Server::new(listener, disk, topics)?;
    println!("ready: {addr}");
    server.run()
}
