//! A hand-written Kafka protocol client that can send malformed requests and read the responses.
//!
//! It shares no code with the broker, so it does not share the broker's bugs. It uses old,
//! non-flexible API versions where possible because they are easier to corrupt.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

/// Timeout for connecting, sending and receiving.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum response size in bytes.
const MAX_RESPONSE_BYTES: usize = 200 << 20;

pub const PRODUCE: i16 = 0;
pub const FETCH: i16 = 1;
pub const LIST_OFFSETS: i16 = 2;
pub const METADATA: i16 = 3;
pub const FIND_COORDINATOR: i16 = 10;
pub const API_VERSIONS: i16 = 18;
pub const CREATE_TOPICS: i16 = 19;
pub const INIT_PRODUCER_ID: i16 = 22;

/// A builder for big-endian request bytes, in the encoding of Kafka's non-flexible versions.
#[derive(Debug, Default, Clone)]
pub struct Bytes(pub Vec<u8>);

impl Bytes {
    #[must_use]
    pub fn i8(mut self, number: i8) -> Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    #[must_use]
    pub fn i16(mut self, number: i16) -> Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    #[must_use]
    pub fn i32(mut self, number: i32) -> Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    #[must_use]
    pub fn i64(mut self, number: i64) -> Self {
        self.0.extend(number.to_be_bytes());
        self
    }

    /// Appends a string with a two-byte length prefix.
    #[must_use]
    pub fn text(self, text: &str) -> Self {
        let mut out = self.i16(i16::try_from(text.len()).unwrap_or(i16::MAX));
        out.0.extend(text.as_bytes());
        out
    }

    /// Appends a null string.
    #[must_use]
    pub fn no_text(self) -> Self {
        self.i16(-1)
    }

    /// Appends bytes with a four-byte length prefix.
    #[must_use]
    pub fn block(self, bytes: &[u8]) -> Self {
        let mut out = self.i32(i32::try_from(bytes.len()).unwrap_or(i32::MAX));
        out.0.extend(bytes);
        out
    }

    /// Appends bytes without a length prefix.
    #[must_use]
    pub fn raw(mut self, bytes: &[u8]) -> Self {
        self.0.extend(bytes);
        self
    }
}

/// A response frame with a read cursor.
#[derive(Debug, Clone)]
pub struct RawResponse {
    bytes: Vec<u8>,
    at: usize,
}

impl RawResponse {
    fn take(&mut self, count: usize) -> io::Result<&[u8]> {
        let end = self.at.checked_add(count).filter(|end| *end <= self.bytes.len());
        let end = end.ok_or_else(|| io::Error::other("the response is too short"))?;
        let taken = &self.bytes[self.at..end];
        self.at = end;
        Ok(taken)
    }

    fn number(&mut self, count: usize) -> io::Result<i64> {
        let taken = self.take(count)?;
        let negative = taken.first().is_some_and(|byte| byte & 0x80 != 0);
        let start = if negative { -1 } else { 0 };
        Ok(taken.iter().fold(start, |number: i64, byte| number << 8 | i64::from(*byte)))
    }

    pub fn i8(&mut self) -> io::Result<i64> {
        self.number(1)
    }

    pub fn i16(&mut self) -> io::Result<i64> {
        self.number(2)
    }

    pub fn i32(&mut self) -> io::Result<i64> {
        self.number(4)
    }

    pub fn i64(&mut self) -> io::Result<i64> {
        self.number(8)
    }

    /// Reads a nullable string.
    pub fn text(&mut self) -> io::Result<Option<String>> {
        match usize::try_from(self.i16()?) {
            Ok(length) => Ok(Some(String::from_utf8_lossy(self.take(length)?).into_owned())),
            Err(_negative) => Ok(None),
        }
    }

    /// Reads length-prefixed bytes; null is returned as empty.
    pub fn block(&mut self) -> io::Result<Vec<u8>> {
        let length = usize::try_from(self.i32()?).unwrap_or(0);
        Ok(self.take(length)?.to_vec())
    }

    /// Returns the unread bytes.
    pub fn remaining(&self) -> &[u8] {
        &self.bytes[self.at..]
    }
}

/// Builds a request frame: length, header with a null client id, and body.
pub fn request(api: i16, version: i16, correlation: i32, body: &[u8]) -> Vec<u8> {
    let mut head = Bytes::default().i16(api).i16(version).i32(correlation).no_text();
    if api != API_VERSIONS && is_flexible(api, version) || api == API_VERSIONS && version >= 3 {
        // No tagged fields.
        head = head.i8(0);
    }
    let length = i32::try_from(head.0.len() + body.len()).unwrap_or(i32::MAX);
    Bytes::default().i32(length).raw(&head.0).raw(body).0
}

/// Returns whether this API version has tagged fields in its header. Covers only the APIs defined
/// in this file.
fn is_flexible(api: i16, version: i16) -> bool {
    let first = match api {
        PRODUCE | METADATA => 9,
        FETCH => 12,
        LIST_OFFSETS => 6,
        CREATE_TOPICS => 5,
        INIT_PRODUCER_ID => 2,
        _ => i16::MAX,
    };
    version >= first
}

/// A connection on which arbitrary bytes can be sent to a broker.
#[derive(Debug)]
pub struct Wire<S = TcpStream> {
    pub stream: S,
    correlation: i32,
}

impl Wire {
    /// Connects to a broker on loopback.
    ///
    /// # Errors
    /// Fails if the connection cannot be established.
    pub fn connect(port: u16) -> io::Result<Self> {
        Self::connect_to(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
    }

    /// Connects to `address`.
    ///
    /// # Errors
    /// Fails if the connection cannot be established.
    pub fn connect_to(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&address, RESPONSE_TIMEOUT)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.set_nodelay(true)?;
        Ok(Self::over(stream))
    }

    /// Returns whether the broker closes the connection within `limit`, discarding any data it
    /// sends first.
    ///
    /// # Errors
    /// Fails if the read timeout cannot be set.
    pub fn is_closed_within(&mut self, limit: Duration) -> io::Result<bool> {
        self.stream.set_read_timeout(Some(limit))?;
        let mut rest = [0; 4096];
        loop {
            match self.stream.read(&mut rest) {
                Ok(0) => return Ok(true),
                Ok(_) => {}
                Err(error) => return Ok(error.kind() == io::ErrorKind::ConnectionReset),
            }
        }
    }
}

impl<S: Read + Write> Wire<S> {
    /// Wraps an open stream, such as a TLS connection.
    pub fn over(stream: S) -> Self {
        Self { stream, correlation: 0 }
    }

    /// Sends raw bytes.
    ///
    /// # Errors
    /// Fails if the write fails or times out.
    pub fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes)
    }

    /// Sends a request and returns its response, positioned after the correlation id.
    ///
    /// # Errors
    /// Fails if the connection closes or the correlation id does not match.
    pub fn call(&mut self, api: i16, version: i16, body: &Bytes) -> io::Result<RawResponse> {
        self.correlation += 1;
        self.send(&request(api, version, self.correlation, &body.0))?;
        let mut response = self.read_response()?;
        let correlation = response.i32()?;
        if correlation != i64::from(self.correlation) {
            return Err(io::Error::other(format!(
                "response has unexpected correlation id {correlation}"
            )));
        }
        Ok(response)
    }

    /// Reads one response frame.
    ///
    /// # Errors
    /// Fails if the connection closes or the read times out.
    pub fn read_response(&mut self) -> io::Result<RawResponse> {
        let mut head = [0; 4];
        self.stream.read_exact(&mut head)?;
        let length = u32::from_be_bytes(head) as usize;
        if length > MAX_RESPONSE_BYTES {
            return Err(io::Error::other(format!("oversized response of {length} bytes")));
        }
        let mut bytes = vec![0; length];
        self.stream.read_exact(&mut bytes)?;
        Ok(RawResponse { bytes, at: 0 })
    }

    /// Sends `ApiVersions` to check that the broker and this connection are alive.
    ///
    /// # Errors
    /// Fails if there is no response or it has an error code.
    pub fn ping(&mut self) -> io::Result<()> {
        let error = self.call(API_VERSIONS, 0, &Bytes::default())?.i16()?;
        if error == 0 { Ok(()) } else { Err(io::Error::other(format!("error {error}"))) }
    }

    /// Creates a topic with the given configs and returns the error code.
    ///
    /// # Errors
    /// Fails if there is no response.
    pub fn create_topic(
        &mut self,
        name: &str,
        partitions: i32,
        settings: &[(&str, &str)],
    ) -> io::Result<i64> {
        let mut body = Bytes::default().i32(1).text(name).i32(partitions).i16(1).i32(0);
        body = body.i32(i32::try_from(settings.len()).unwrap_or(0));
        for (setting, value) in settings {
            body = body.text(setting).text(value);
        }
        let mut response = self.call(CREATE_TOPICS, 4, &body.i32(10_000).i8(0))?;
        response.i32()?;
        response.i32()?;
        response.text()?;
        response.i16()
    }

    /// Produces `records` with `acks=all`, and returns the error code and base offset.
    ///
    /// # Errors
    /// Fails if there is no response.
    pub fn produce(
        &mut self,
        topic: &str,
        partition: i32,
        records: &[u8],
    ) -> io::Result<(i64, i64)> {
        let mut response = self.call(PRODUCE, 7, &produce_body(topic, partition, records))?;
        response.i32()?;
        response.text()?;
        response.i32()?;
        response.i32()?;
        Ok((response.i16()?, response.i64()?))
    }

    /// Fetches from one partition, and returns the error code, high watermark and records.
    ///
    /// # Errors
    /// Fails if there is no response.
    pub fn fetch(
        &mut self,
        topic: &str,
        partition: i32,
        offset: i64,
    ) -> io::Result<(i64, i64, Vec<u8>)> {
        let body = Bytes::default().i32(-1).i32(100).i32(1).i32(50 << 20).i8(0).i32(1).text(topic);
        let body = body.i32(1).i32(partition).i64(offset).i32(10 << 20);
        let mut response = self.call(FETCH, 4, &body)?;
        for _ in 0..2 {
            response.i32()?;
        }
        response.text()?;
        for _ in 0..2 {
            response.i32()?;
        }
        let error = response.i16()?;
        let high_watermark = response.i64()?;
        response.i64()?;
        for _ in 0..response.i32()?.max(0) * 2 {
            response.i64()?;
        }
        Ok((error, high_watermark, response.block()?))
    }
}

/// The body of a produce request, versions 3 to 8, for one partition.
pub fn produce_body(topic: &str, partition: i32, records: &[u8]) -> Bytes {
    let body = Bytes::default().no_text().i16(-1).i32(10_000).i32(1).text(topic);
    body.i32(1).i32(partition).block(records)
}
