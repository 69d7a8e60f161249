//! A minimal HTTP client that shares no code with the server.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;

use serde_json::Value;
use tests::tls;

use super::TIMEOUT;
use crate::wait::eventually;

pub(super) const MEDIA_TYPE: &str = "application/vnd.schemaregistry.v1+json";

/// The address of a registry and the credentials to send.
#[derive(Clone, Debug)]
pub(super) struct Registry {
    pub(super) port: u16,
    pub(super) tls: Option<tls::Client>,
    pub(super) authorization: Option<String>,
}

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    /// The status line and the headers, in lower case.
    pub(super) head: String,
    /// The body as JSON, or as a string if it is not JSON.
    pub(super) body: Value,
}

impl Registry {
    /// Finds the port in the log of the most recent start.
    pub(super) fn from_log(log: &Path) -> Self {
        Self::listening(log, "schema registry")
    }

    /// Like [`Registry::from_log`], for the service with this name in the log.
    pub(super) fn listening(log: &Path, service: &str) -> Self {
        let mut port = None;
        eventually("the service's address in the log", || {
            let log = fs::read_to_string(log).unwrap_or_default();
            let line = log.lines().rfind(|line| line.contains(&format!("{service} listening on")));
            port = line.and_then(|line| line.rsplit(':').next()?.parse().ok());
            port.is_some()
        });
        Self { port: port.unwrap(), tls: None, authorization: None }
    }

    pub(super) fn connect(&self) -> io::Result<TcpStream> {
        let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(stream)
    }

    /// Sends `request` unchanged and reads until the server closes the connection.
    pub(super) fn raw(&self, request: &[u8]) -> io::Result<Response> {
        match &self.tls {
            Some(tls) => exchange(tls.connect(self.port)?, request),
            None => exchange(self.connect()?, request),
        }
    }

    pub(super) fn send(
        &self,
        method: &str,
        path: &str,
        content_type: &str,
        body: &str,
    ) -> io::Result<Response> {
        let authorization = self.authorization.iter().map(|it| format!("Authorization: {it}\r\n"));
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{}\
             Content-Type: {content_type}\r\nContent-Length: {}\r\n\r\n{body}",
            authorization.collect::<String>(),
            body.len()
        );
        self.raw(request.as_bytes())
    }

    /// Sends a request such as `GET /subjects`, with `body` unless that is null.
    pub(super) fn try_call(&self, request: &str, body: &Value) -> io::Result<Response> {
        let (method, path) = request.split_once(' ').unwrap();
        let body = if body.is_null() { String::new() } else { body.to_string() };
        self.send(method, path, MEDIA_TYPE, &body)
    }

    /// The body of a request that must succeed.
    #[track_caller]
    pub(super) fn ok(&self, request: &str, body: &Value) -> Value {
        let response = self.try_call(request, body).unwrap();
        assert_eq!(response.status, 200, "{request}: {}", response.body);
        response.body
    }

    #[track_caller]
    pub(super) fn get(&self, path: &str) -> Value {
        self.ok(&format!("GET {path}"), &Value::Null)
    }

    #[track_caller]
    pub(super) fn delete(&self, path: &str) -> Value {
        self.ok(&format!("DELETE {path}"), &Value::Null)
    }

    /// Registers a schema and returns its id.
    #[track_caller]
    pub(super) fn register(&self, subject: &str, body: &Value) -> i64 {
        self.ok(&format!("POST /subjects/{subject}/versions"), body)["id"].as_i64().unwrap()
    }

    /// The `error_code` of the response, or 200.
    #[track_caller]
    pub(super) fn code(&self, request: &str, body: &Value) -> u64 {
        let response = self.try_call(request, body).unwrap();
        response.body["error_code"].as_u64().unwrap_or(response.status.into())
    }
}

fn exchange(mut stream: impl Read + Write, request: &[u8]) -> io::Result<Response> {
    // The server may respond and close before it has read the whole request.
    let written = stream.write_all(request);
    let mut bytes = Vec::new();
    let read = stream.read_to_end(&mut bytes);
    let text = String::from_utf8_lossy(&bytes);
    let Some((head, body)) = text.split_once("\r\n\r\n") else {
        written?;
        read?;
        return Err(io::ErrorKind::UnexpectedEof.into());
    };
    Ok(Response {
        status: head[9..12].parse().unwrap(),
        head: head.to_lowercase(),
        body: serde_json::from_str(body).unwrap_or_else(|_| body.into()),
    })
}
