//! A small HTTP server whose response is set by the test, and may be malformed.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::certificates::Certificate;
use crate::tls;

/// Read and write timeout for client connections.
const PATIENCE: Duration = Duration::from_secs(5);

/// Sends the same response to every request until the test changes it. Dropping it stops the server
/// and frees the port.
#[derive(Debug)]
pub struct Web {
    pub port: u16,
    says: Arc<Mutex<Vec<u8>>>,
    is_over: Arc<AtomicBool>,
    serving: Option<JoinHandle<()>>,
}

impl Web {
    /// Starts serving `body` on a loopback port, over TLS if a certificate is given.
    ///
    /// # Errors
    /// Fails if the port is in use.
    pub fn start(port: u16, certificate: Option<&Certificate>, body: &str) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        let (says, is_over) = (Arc::new(Mutex::new(page(body))), Arc::new(AtomicBool::new(false)));
        let (answer, over, certificate) =
            (Arc::clone(&says), Arc::clone(&is_over), certificate.cloned());
        let serving = thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if over.load(Ordering::Relaxed) {
                    return;
                }
                let answer = answer.lock().unwrap_or_else(PoisonError::into_inner).clone();
                // Clients may disconnect before reading the whole response.
                let _left = serve(stream, certificate.as_ref(), &answer);
            }
        });
        Ok(Self { port, says, is_over, serving: Some(serving) })
    }

    /// Serves `body` with status 200 from now on.
    pub fn say(&self, body: &str) {
        self.say_exactly(page(body));
    }

    /// Responds with exactly these bytes from now on.
    pub fn say_exactly(&self, answer: Vec<u8>) {
        *self.says.lock().unwrap_or_else(PoisonError::into_inner) = answer;
    }
}

impl Drop for Web {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
        // Wake the accept loop so that it sees the flag.
        let _woken = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port));
        if let Some(serving) = self.serving.take() {
            let _ended = serving.join();
        }
    }
}

fn page(body: &str) -> Vec<u8> {
    let length = body.len();
    format!(
        "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: {length}\r\n\r\n{body}"
    )
    .into_bytes()
}

fn serve(stream: TcpStream, by: Option<&Certificate>, answer: &[u8]) -> io::Result<()> {
    stream.set_read_timeout(Some(PATIENCE))?;
    stream.set_write_timeout(Some(PATIENCE))?;
    match by {
        None => reply(&stream, answer),
        Some(certificate) => {
            // Like many real servers, close without sending a TLS `close_notify`.
            reply(&mut tls::accept(stream, certificate)?, answer)
        }
    }
}

/// Reads the request headers and sends the response. Like some gateways, rejects HTTP/1.0.
fn reply(mut stream: impl Read + Write, answer: &[u8]) -> io::Result<()> {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        request.extend(byte);
    }
    let is_old = request.windows(10).any(|it| it == b" HTTP/1.0\r");
    stream.write_all(if is_old { b"HTTP/1.1 426 Upgrade Required\r\n\r\n" } else { answer })?;
    stream.flush()
}
