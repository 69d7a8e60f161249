//! The two halves of a connection inside TLS: records sealed and opened where they lie.
//!
//! What arrives is decrypted in the buffer that it was received into and copied once, to where the caller wants it. What
//! is sent is gathered into full records, encrypted there, and goes out from there, many records with one system call.

use std::cell::{Cell, RefCell};
use std::io::{self, IoSlice};
use std::net::Shutdown;
use std::rc::Rc;

use bytes::{Buf, BytesMut};
use futures_lite::future::poll_once;
use runtime::World;
use rustls::crypto::cipher::{
    AeadKey, InboundOpaqueMessage, Iv, MessageDecrypter, MessageEncrypter, OutboundChunks,
    OutboundPlainMessage,
};
use rustls::kernel::KernelConnection;
use rustls::{
    ConnectionTrafficSecrets, ContentType, ExtractedSecrets, ProtocolVersion, SupportedCipherSuite,
};

/// Type, version and length.
const HEAD_BYTES: usize = 5;
/// The most plain bytes in one record.
const PLAIN_BYTES_MAX: usize = 16 * 1024;
/// What encryption may add to them: 256 in TLS 1.3, 2048 in TLS 1.2.
const SEALED_BYTES_MAX: usize = PLAIN_BYTES_MAX + 2048;
/// The first room for what arrives, and what an idle connection keeps.
const ROOM_MIN: usize = 2 * 1024;
/// The most room: a few records at a time.
const ROOM_MAX: usize = 64 * 1024;
/// After so little so often a connection gets as little room. The end of a request may be a record of its own.
const LITTLE_MAX: u8 = 4;
/// Records that are encrypted before they are sent: 256 KiB.
const RECORDS_AT_ONCE: usize = 16;
/// Records without a byte for us that may follow one another.
const IDLE_RECORDS_MAX: usize = 32;

const ALERT_CLOSE_NOTIFY: u8 = 0;
const ALERT_USER_CANCELED: u8 = 90;
const NEW_SESSION_TICKET: u8 = 4;
const KEY_UPDATE: u8 = 24;

/// What both halves need: the suite, and the keys that come after those in use.
struct Session {
    keys: RefCell<Box<dyn NextKeys>>,
    suite: SupportedCipherSuite,
    /// The peer has new keys and asks for new ones of ours.
    update_owed: Cell<bool>,
}

/// Where the next keys come from. Only TLS 1.3 has any.
trait NextKeys {
    fn for_sending(&mut self) -> Result<(u64, ConnectionTrafficSecrets), rustls::Error>;
    fn for_receiving(&mut self) -> Result<(u64, ConnectionTrafficSecrets), rustls::Error>;
}

impl<Data> NextKeys for KernelConnection<Data> {
    fn for_sending(&mut self) -> Result<(u64, ConnectionTrafficSecrets), rustls::Error> {
        self.update_tx_secret()
    }

    fn for_receiving(&mut self) -> Result<(u64, ConnectionTrafficSecrets), rustls::Error> {
        self.update_rx_secret()
    }
}

/// Makes the halves of a connection from what its handshake has agreed on; `left` are bytes that came behind it, decrypted
/// ones and others.
pub(super) fn halves<Data: 'static>(
    (world, receiver, sender): (&World, runtime::Receiver, runtime::Sender),
    secrets: ExtractedSecrets,
    keys: KernelConnection<Data>,
    (early, incoming): (BytesMut, BytesMut),
) -> Result<(Receiver, Sender), rustls::Error> {
    let suite = keys.negotiated_cipher_suite();
    let session = Rc::new(Session {
        keys: RefCell::new(Box::new(keys)),
        suite,
        update_owed: Cell::new(false),
    });
    let (sealed, opened) = (secrets.tx, secrets.rx);
    let receiver = Receiver {
        inner: receiver,
        opener: opener(suite, opened.1)?,
        sequence: opened.0,
        buffer: incoming,
        early,
        plain: 0,
        behind: 0,
        room: ROOM_MIN,
        little: 0,
        expected: 1,
        is_over: false,
        session: Rc::clone(&session),
    };
    let sender = Sender {
        inner: sender,
        world: world.clone(),
        sealer: sealer(suite, sealed.1)?,
        sequence: sealed.0,
        session,
    };
    Ok((receiver, sender))
}

fn parts(secrets: ConnectionTrafficSecrets) -> Result<(AeadKey, Iv), rustls::Error> {
    match secrets {
        ConnectionTrafficSecrets::Aes128Gcm { key, iv }
        | ConnectionTrafficSecrets::Aes256Gcm { key, iv }
        | ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => Ok((key, iv)),
        _ => Err(rustls::Error::General("a cipher that is not known here".into())),
    }
}

fn opener(
    suite: SupportedCipherSuite,
    secrets: ConnectionTrafficSecrets,
) -> Result<Box<dyn MessageDecrypter>, rustls::Error> {
    let (key, iv) = parts(secrets)?;
    Ok(match suite {
        SupportedCipherSuite::Tls13(suite) => suite.aead_alg.decrypter(key, iv),
        SupportedCipherSuite::Tls12(suite) => {
            let fixed = suite.aead_alg.key_block_shape().fixed_iv_len;
            suite.aead_alg.decrypter(key, &iv.as_ref()[..fixed])
        }
    })
}

fn sealer(
    suite: SupportedCipherSuite,
    secrets: ConnectionTrafficSecrets,
) -> Result<Box<dyn MessageEncrypter>, rustls::Error> {
    let (key, iv) = parts(secrets)?;
    Ok(match suite {
        SupportedCipherSuite::Tls13(suite) => suite.aead_alg.encrypter(key, iv),
        SupportedCipherSuite::Tls12(suite) => {
            let (fixed, explicit) =
                iv.as_ref().split_at(suite.aead_alg.key_block_shape().fixed_iv_len);
            suite.aead_alg.encrypter(key, fixed, explicit)
        }
    })
}

fn broken(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

/// Reads what the peer has encrypted.
pub struct Receiver {
    inner: runtime::Receiver,
    opener: Box<dyn MessageDecrypter>,
    sequence: u64,
    /// What has arrived. At its front lie `plain` decrypted bytes, and `behind` them what is left of their record.
    buffer: BytesMut,
    plain: usize,
    behind: usize,
    /// Plain bytes that came with the handshake.
    early: BytesMut,
    /// How much is asked for at a time.
    room: usize,
    /// How often in a row little has arrived.
    little: u8,
    /// So many plain bytes are on their way, at least.
    expected: usize,
    /// The peer has said that this is the end.
    is_over: bool,
    session: Rc<Session>,
}

impl Receiver {
    /// As [`runtime::Receiver::expect`], for bytes before they are encrypted.
    pub const fn expect(&mut self, bytes: usize) {
        self.expected = bytes;
    }

    /// As [`runtime::Receiver::read`].
    ///
    /// # Errors
    /// The connection is lost, or what came is not what the peer has encrypted.
    pub async fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.arrived().await?;
        let mut count = 0;
        while count < buffer.len() && self.open()? {
            let part = self.take(buffer.len() - count);
            buffer[count..count + part.len()].copy_from_slice(part);
            count += part.len();
            let taken = part.len();
            self.taken(taken);
        }
        Ok(count)
    }

    /// As [`runtime::Receiver::read_buf`].
    ///
    /// # Errors
    /// As for [`Receiver::read`].
    pub async fn read_buf(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        if buffer.capacity() == buffer.len() {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "no room to read into"));
        }
        self.arrived().await?;
        let before = buffer.len();
        while buffer.len() < buffer.capacity() && self.open()? {
            let part = self.take(buffer.capacity() - buffer.len());
            buffer.extend_from_slice(part);
            let taken = part.len();
            self.taken(taken);
        }
        Ok(buffer.len() - before)
    }

    /// Waits until there is a plain byte, or the end. Nothing is taken before it returns, so it may be dropped.
    async fn arrived(&mut self) -> io::Result<()> {
        while !self.open()? && !self.is_over {
            if self.buffer.is_empty() && self.room == ROOM_MIN {
                // A connection that has little to say keeps little.
                self.buffer = BytesMut::new();
            }
            // A record that has begun fits whole.
            let missing = self.missing();
            self.buffer.reserve(missing.max(self.room));
            let room = self.buffer.capacity() - self.buffer.len();
            // Encrypted they are more.
            self.inner.expect(self.expected.saturating_sub(self.buffer.len()).max(missing));
            match self.inner.read_buf(&mut self.buffer).await? {
                0 => self.is_over = true,
                count if count == room => {
                    (self.little, self.room) = (0, (self.room * 2).min(ROOM_MAX));
                }
                count if count < ROOM_MIN && self.buffer.len() == count => {
                    self.little += 1;
                    if self.little >= LITTLE_MAX {
                        (self.little, self.room) = (0, ROOM_MIN);
                    }
                }
                _ => self.little = 0,
            }
        }
        Ok(())
    }

    /// How much of the record at the front has not arrived.
    fn missing(&self) -> usize {
        let whole = match self.buffer.get(3..HEAD_BYTES) {
            Some(&[high, low]) => HEAD_BYTES + usize::from(u16::from_be_bytes([high, low])),
            _ => HEAD_BYTES,
        };
        whole.saturating_sub(self.buffer.len())
    }

    /// Up to `most` of the plain bytes at the front.
    fn take(&self, most: usize) -> &[u8] {
        match self.early.is_empty() {
            true => &self.buffer[..self.plain.min(most)],
            false => &self.early[..self.early.len().min(most)],
        }
    }

    /// So many of them are not needed any more.
    fn taken(&mut self, count: usize) {
        if !self.early.is_empty() {
            self.early.advance(count);
            return;
        }
        self.buffer.advance(count);
        self.plain -= count;
        if self.plain == 0 {
            self.buffer.advance(self.behind);
            self.behind = 0;
        }
    }

    /// Decrypts the next record unless there are plain bytes; false if none has arrived whole.
    fn open(&mut self) -> io::Result<bool> {
        let mut idle = 0;
        while self.plain == 0 && self.early.is_empty() {
            let Some((&[kind, major, minor, high, low], _)) =
                self.buffer.split_first_chunk::<HEAD_BYTES>()
            else {
                return Ok(false);
            };
            let sealed = usize::from(u16::from_be_bytes([high, low]));
            if sealed > SEALED_BYTES_MAX {
                return Err(broken("a TLS record that is too long"));
            }
            if self.is_over || self.buffer.len() < HEAD_BYTES + sealed {
                return Ok(false);
            }
            let record = &mut self.buffer[HEAD_BYTES..HEAD_BYTES + sealed];
            let begin = record.as_ptr().addr();
            let version = ProtocolVersion::from(u16::from_be_bytes([major, minor]));
            let message = InboundOpaqueMessage::new(ContentType::from(kind), version, record);
            let opened = self.opener.decrypt(message, self.sequence).map_err(broken)?;
            self.sequence += 1;
            let (kind, plain) = (opened.typ, opened.payload.len());
            let at = if plain == 0 { 0 } else { opened.payload.as_ptr().addr() - begin };
            if kind == ContentType::ApplicationData && plain > 0 {
                self.buffer.advance(HEAD_BYTES + at);
                (self.plain, self.behind) = (plain, sealed - at - plain);
                return Ok(true);
            }
            idle += 1;
            if idle > IDLE_RECORDS_MAX {
                return Err(broken("too many empty TLS records"));
            }
            let said = opened.payload.to_vec();
            self.buffer.advance(HEAD_BYTES + sealed);
            self.control(kind, &said)?;
        }
        Ok(true)
    }

    /// Heeds a record that is about the connection itself.
    fn control(&mut self, kind: ContentType, said: &[u8]) -> io::Result<()> {
        let is_tls13 = matches!(self.session.suite, SupportedCipherSuite::Tls13(_));
        match (kind, said) {
            (ContentType::ApplicationData, _) | (ContentType::Alert, [_, ALERT_USER_CANCELED]) => {
                Ok(())
            }
            (ContentType::Alert, [_, ALERT_CLOSE_NOTIFY]) => {
                self.is_over = true;
                Ok(())
            }
            (ContentType::Alert, [_, alert]) => {
                Err(broken(format!("the peer's TLS alert {alert}")))
            }
            (ContentType::Handshake, [KEY_UPDATE, 0, 0, 1, asks @ (0 | 1)]) if is_tls13 => {
                let next = self.session.keys.borrow_mut().for_receiving().map_err(broken)?;
                self.opener = opener(self.session.suite, next.1).map_err(broken)?;
                self.sequence = next.0;
                self.session.update_owed.set(self.session.update_owed.get() || *asks == 1);
                Ok(())
            }
            (ContentType::Handshake, [NEW_SESSION_TICKET, ..]) if is_tls13 => Ok(()),
            // Among them a wish to negotiate anew, which TLS 1.3 has done away with.
            _ => Err(broken("unexpected TLS message")),
        }
    }
}

/// Encrypts what is sent.
pub struct Sender {
    inner: runtime::Sender,
    world: World,
    sealer: Box<dyn MessageEncrypter>,
    sequence: u64,
    session: Rc<Session>,
}

impl Sender {
    /// As [`runtime::Sender::send`].
    ///
    /// # Errors
    /// The connection is lost.
    pub async fn send(&mut self, slices: &mut [IoSlice<'_>]) -> io::Result<()> {
        let mut chunks: Vec<&[u8]> = slices.iter().map(|slice| &**slice).collect();
        chunks.retain(|chunk| !chunk.is_empty());
        let mut left = Left { chunks: &chunks, start: 0 };
        let mut records = Vec::with_capacity(RECORDS_AT_ONCE);
        while !left.chunks.is_empty() {
            while let Some(payload) = left.next_record() {
                self.renew(&mut records)?;
                records.push(self.seal(ContentType::ApplicationData, payload)?);
                if records.len() >= RECORDS_AT_ONCE {
                    break;
                }
            }
            let mut out: Vec<IoSlice<'_>> = records.iter().map(|it| IoSlice::new(it)).collect();
            self.inner.send(&mut out).await?;
            records.clear();
            // Encrypting megabytes takes its time, in which others wait.
            match left.chunks {
                [] => self.world.turn_if_needed().await,
                _ => self.world.give_way().await,
            }
        }
        Ok(())
    }

    /// Says that nothing will follow, if that can be said at once, and ends the connection.
    pub async fn end(&mut self) {
        let notice = OutboundChunks::Single(&[1, ALERT_CLOSE_NOTIFY]);
        if let Ok(record) = self.seal(ContentType::Alert, notice) {
            // A peer that does not read learns it from the connection's end.
            let _told = poll_once(self.inner.send_all(&record)).await;
        }
        self.inner.shutdown(Shutdown::Both);
    }

    /// As [`runtime::Sender::reset`].
    pub fn reset(&self) {
        self.inner.reset();
    }

    fn seal(&mut self, typ: ContentType, payload: OutboundChunks<'_>) -> io::Result<Vec<u8>> {
        let version = ProtocolVersion::TLSv1_2;
        let message = OutboundPlainMessage { typ, version, payload };
        let sealed = self.sealer.encrypt(message, self.sequence).map_err(broken)?;
        self.sequence += 1;
        Ok(sealed.encode())
    }

    /// Goes over to new keys if the peer asks for it, or if these have encrypted as much as they may.
    fn renew(&mut self, records: &mut Vec<Vec<u8>>) -> io::Result<()> {
        let limit = match self.session.suite {
            SupportedCipherSuite::Tls12(suite) => suite.common.confidentiality_limit,
            SupportedCipherSuite::Tls13(suite) => suite.common.confidentiality_limit,
        };
        // The last records say that new keys follow, or that this is the end.
        let is_worn = self.sequence >= limit.saturating_sub(2);
        if !is_worn && !self.session.update_owed.get() {
            return Ok(());
        }
        if matches!(self.session.suite, SupportedCipherSuite::Tls12(_)) {
            return Err(broken("TLS 1.2 has no new keys for so much data on one connection"));
        }
        let update = OutboundChunks::Single(&[KEY_UPDATE, 0, 0, 1, 0]);
        records.push(self.seal(ContentType::Handshake, update)?);
        let next = self.session.keys.borrow_mut().for_sending().map_err(broken)?;
        self.sealer = sealer(self.session.suite, next.1).map_err(broken)?;
        self.sequence = next.0;
        self.session.update_owed.set(false);
        Ok(())
    }
}

/// What is not sent yet: the first chunk from `start` on, and those behind it.
struct Left<'a> {
    chunks: &'a [&'a [u8]],
    start: usize,
}

impl<'a> Left<'a> {
    /// The bytes of the next record, wherever they lie.
    fn next_record(&mut self) -> Option<OutboundChunks<'a>> {
        let (chunks, start) = (self.chunks, self.start);
        // Bytes from the beginning of the first chunk on.
        let (mut end, mut count) = (0, 0);
        for chunk in chunks {
            count += 1;
            if end + chunk.len() >= start + PLAIN_BYTES_MAX {
                let whole = end + chunk.len() == start + PLAIN_BYTES_MAX;
                self.chunks = &chunks[if whole { count } else { count - 1 }..];
                self.start = if whole { 0 } else { start + PLAIN_BYTES_MAX - end };
                let end = start + PLAIN_BYTES_MAX;
                return Some(OutboundChunks::Multiple { chunks: &chunks[..count], start, end });
            }
            end += chunk.len();
        }
        self.chunks = &[];
        self.start = 0;
        (end > start).then_some(OutboundChunks::Multiple { chunks, start, end })
    }
}

/// What tests do without a network.
#[cfg(test)]
impl Receiver {
    pub(super) fn feed(&mut self, sealed: &[u8]) {
        self.buffer.extend_from_slice(sealed);
    }

    pub(super) fn opened(&mut self) -> io::Result<Vec<u8>> {
        let mut all = Vec::new();
        while self.open()? {
            let part = self.take(usize::MAX).to_vec();
            self.taken(part.len());
            all.extend(part);
        }
        Ok(all)
    }
}

#[cfg(test)]
impl Sender {
    pub(super) fn sealed(&mut self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let mut records = Vec::new();
        self.renew(&mut records)?;
        records.push(self.seal(ContentType::ApplicationData, OutboundChunks::Single(bytes))?);
        Ok(records.concat())
    }

    /// Renews the keys as if they were worn, and asks the peer for new ones.
    pub(super) fn sealed_with_new_keys(&mut self, bytes: &[u8]) -> io::Result<Vec<u8>> {
        let update = OutboundChunks::Single(&[KEY_UPDATE, 0, 0, 1, 1]);
        let mut sealed = self.seal(ContentType::Handshake, update)?;
        let next = self.session.keys.borrow_mut().for_sending().map_err(broken)?;
        self.sealer = sealer(self.session.suite, next.1).map_err(broken)?;
        self.sequence = next.0;
        sealed.extend(self.sealed(bytes)?);
        Ok(sealed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_full_and_lose_nothing() {
        let bytes: Vec<u8> = (0..100_000_u32).map(|it| it.to_le_bytes()[0] ^ 0x5a).collect();
        for sizes in [
            &[100_000][..],
            &[1, 16_383, 16_384, 5, 67_227],
            &[16_384, 16_384, 67_232],
            &[30, 40_000, 2, 59_968],
            &[7],
            &[],
        ] {
            let (mut chunks, mut rest) = (Vec::new(), &bytes[..]);
            for size in sizes {
                let (chunk, behind) = rest.split_at(*size);
                chunks.push(chunk);
                rest = behind;
            }
            let mut left = Left { chunks: &chunks, start: 0 };
            let mut records = Vec::new();
            while let Some(record) = left.next_record() {
                records.push(record.to_vec());
            }
            assert!(left.chunks.is_empty());
            assert_eq!(records.concat(), chunks.concat(), "{sizes:?}");
            let full = records.len().saturating_sub(1);
            assert!(records.iter().take(full).all(|it| it.len() == PLAIN_BYTES_MAX), "{sizes:?}");
            assert!(records.iter().all(|it| !it.is_empty()));
        }
    }
}
