//! The workloads implemented on Corelog's engine.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use runtime::sync::Gate;
use runtime::{ListenOptions, OpenOptions, TaskClass, World, block_on};

use crate::client::process_cpu_time;
use crate::{BLOCK_BYTES, END, FILE_BYTES};

pub(crate) fn echo(send_addr: Sender<SocketAddr>) {
    block_on(|world| serve(world, send_addr)).unwrap();
}

async fn serve(world: World, send_addr: Sender<SocketAddr>) {
    let any: SocketAddr = (Ipv4Addr::LOCALHOST, 0).into();
    let listener = world.listen(any, ListenOptions::default()).await.unwrap();
    send_addr.send(listener.local_addr()).unwrap();
    let gate = Gate::new();
    loop {
        let (mut receiver, mut sender) = listener.accept().await.unwrap().split();
        let mut buffer = vec![0; 4096];
        let count = receiver.read(&mut buffer).await.unwrap();
        if buffer[..count] == *END {
            break;
        }
        sender.send_all(&buffer[..count]).await.unwrap();
        let pass = gate.enter().unwrap();
        world.spawn(TaskClass::Serve, async move {
            while let Ok(count @ 1..) = receiver.read(&mut buffer).await {
                sender.send_all(&buffer[..count]).await.unwrap();
            }
            drop(pass);
        });
    }
    gate.close().await;
}

pub(crate) fn append(path: &Path, count: usize) -> (Vec<Duration>, Duration) {
    let path = path.to_owned();
    block_on(move |world| async move {
        let options = OpenOptions { create: false, write: true, synchronous: true };
        let file = world.disk().open(&path, options).await.unwrap();
        let chunk = world.chunk(BLOCK_BYTES);
        chunk.push(&[7; BLOCK_BYTES]).unwrap();
        let (begun, mut times) = (process_cpu_time(), Vec::with_capacity(count));
        for number in 0..count {
            let begun = Instant::now();
            let at = (number * BLOCK_BYTES % FILE_BYTES) as u64;
            file.write_chunk(&chunk, 0..BLOCK_BYTES, at).await.unwrap();
            times.push(begun.elapsed());
        }
        (times, process_cpu_time() - begun)
    })
    .unwrap()
}
