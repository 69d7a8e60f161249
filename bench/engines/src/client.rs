//! A blocking client that drives both engines and measures their CPU time.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use crate::{Done, END};

const MESSAGE: [u8; 64] = [7; 64];

/// Parses a thread's CPU time: the first field of its `schedstat`, in nanoseconds.
fn cpu_time(schedstat: &str) -> Duration {
    Duration::from_nanos(schedstat.split(' ').next().unwrap().parse().unwrap())
}

/// CPU time of all live threads of the process, including its kernel worker threads.
pub(crate) fn process_cpu_time() -> Duration {
    let threads = std::fs::read_dir("/proc/self/task").unwrap();
    let stats =
        threads.filter_map(|it| std::fs::read_to_string(it.ok()?.path().join("schedstat")).ok());
    stats.map(|text| cpu_time(&text)).sum()
}

/// CPU time of the process, excluding the calling thread.
fn others_cpu_time() -> Duration {
    process_cpu_time() - cpu_time(&std::fs::read_to_string("/proc/thread-self/schedstat").unwrap())
}

fn connect(addr: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(addr).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

/// In each round, sends one message on every connection and then reads all responses.
pub(crate) fn echo(addr: SocketAddr, connections: usize, rounds: usize) -> Done {
    let mut streams: Vec<TcpStream> = (0..connections).map(|_| connect(addr)).collect();
    let mut round = || {
        let begun = Instant::now();
        streams.iter_mut().for_each(|stream| stream.write_all(&MESSAGE).unwrap());
        streams.iter_mut().for_each(|stream| stream.read_exact(&mut [0; MESSAGE.len()]).unwrap());
        begun.elapsed()
    };
    for _ in 0..100 {
        round();
    }
    let begun = others_cpu_time();
    let times = (0..rounds).map(|_| round()).collect();
    let all = Done::of(times, others_cpu_time() - begun);
    let each = u32::try_from(connections).unwrap();
    Done { p50: all.p50, cpu: all.cpu / each }
}

/// Stops the server.
pub(crate) fn end(addr: SocketAddr) {
    connect(addr).write_all(END).unwrap();
}
