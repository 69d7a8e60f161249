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
const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends the same response to every request until the test changes it. Dropping it stops the server
/// and frees the port.
#[derive(Debug)]
pub struct WebServer {
    pub port: u16,
    current: Arc<Mutex<Vec<u8>>>,
    is_stopped: Arc<AtomicBool>,
    serving: Option<JoinHandle<()>>,
}

impl WebServer {
    /// Starts serving `body` on a loopback port, over TLS if a certificate is given.
    ///
    /// # Errors
    /// Fails if the port is in use.
    pub fn start(port: u16, certificate: Option<&Certificate>, body: &str) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))?;
        let (current, is_stopped) =
            (Arc::new(Mutex::new(page(body))), Arc::new(AtomicBool::new(false)));
        let (response, stopped, certificate) =
            (Arc::clone(&current), Arc::clone(&is_stopped), certificate.cloned());
        let serving = thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                if stopped.load(Ordering::Relaxed) {
                    return;
                }
                let response = response.lock().unwrap_or_else(PoisonError::into_inner).clone();
                // Clients may disconnect before reading the whole response.
                let _left = serve(stream, certificate.as_ref(), &response);
            }
        });
        Ok(Self { port, current, is_stopped, serving: Some(serving) })
    }

    /// Serves `body` with status 200 from now on.
    pub fn set_body(&self, body: &str) {
        self.set_raw_response(page(body));
    }

    /// Responds with exactly these bytes from now on.
    pub fn set_raw_response(&self, response: Vec<u8>) {
        *self.current.lock().unwrap_or_else(PoisonError::into_inner) = response;
    }
}

impl Drop for WebServer {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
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

fn serve(stream: TcpStream, by: Option<&Certificate>, response: &[u8]) -> io::Result<()> {
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    match by {
        None => reply(&stream, response),
        Some(certificate) => {
            // Like many real servers, close without sending a TLS `close_notify`.
            reply(&mut tls::accept(stream, certificate)?, response)
        }
    }
}

/// Reads the request headers and sends the response. Like some gateways, rejects HTTP/1.0.
fn reply(mut stream: impl Read + Write, response: &[u8]) -> io::Result<()> {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte)?;
        request.extend(byte);
    }
    let is_old = request.windows(10).any(|it| it == b" HTTP/1.0\r");
    stream.write_all(if is_old { b"HTTP/1.1 426 Upgrade Required\r\n\r\n" } else { response })?;
    stream.flush()
}
