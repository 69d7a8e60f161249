//! The workloads implemented on glommio.

use std::net::SocketAddr;
use std::path::Path;
use std::rc::Rc;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

use futures_lite::{AsyncReadExt, AsyncWriteExt};
use glommio::io::OpenOptions;
use glommio::net::TcpListener;
use glommio::{LocalExecutorBuilder, Placement};

use crate::client::process_cpu_time;
use crate::{BLOCK_BYTES, END, FILE_BYTES};

pub(crate) fn echo(send_addr: Sender<SocketAddr>) {
    let executor = LocalExecutorBuilder::new(Placement::Unbound).make().unwrap();
    executor.run(serve(send_addr));
}

async fn serve(send_addr: Sender<SocketAddr>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    send_addr.send(listener.local_addr().unwrap()).unwrap();
    loop {
        let mut stream = listener.accept().await.unwrap();
        stream.set_nodelay(true).unwrap();
        let mut buffer = vec![0; 4096];
        let count = stream.read(&mut buffer).await.unwrap();
        if buffer[..count] == *END {
            break;
        }
        stream.write_all(&buffer[..count]).await.unwrap();
        glommio::spawn_local(async move {
            while let Ok(count @ 1..) = stream.read(&mut buffer).await {
                stream.write_all(&buffer[..count]).await.unwrap();
            }
        })
        .detach();
    }
}

pub(crate) fn append(path: &Path, count: usize) -> (Vec<Duration>, Duration) {
    let executor = LocalExecutorBuilder::new(Placement::Unbound).make().unwrap();
    executor.run(async move {
        let mut options = OpenOptions::new();
        let file = options.write(true).custom_flags(libc::O_DSYNC).dma_open(path).await.unwrap();
        let mut buffer = file.alloc_dma_buffer(BLOCK_BYTES);
        buffer.as_bytes_mut().fill(7);
        let buffer = Rc::new(buffer);
        let (begun, mut times) = (process_cpu_time(), Vec::with_capacity(count));
        for number in 0..count {
            let begun = Instant::now();
            let at = (number * BLOCK_BYTES % FILE_BYTES) as u64;
            file.write_rc_at(Rc::clone(&buffer), at).await.unwrap();
            times.push(begun.elapsed());
        }
        let used = process_cpu_time() - begun;
        file.close().await.unwrap();
        (times, used)
    })
}
