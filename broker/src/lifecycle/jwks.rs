//! Loads the JWKS that validates OAUTHBEARER tokens from a file or URL, and reloads it when it
//! changes.

use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use httparse::Status;
use runtime::{ShardId, Stream, TaskClass, World};
use security::stream::{Receiver, Sender};
use security::tls::{self, Trust};
use security::token::KeySet;

use super::listeners::Prepared;
use crate::config::{JwksSource, OauthConfig};
use crate::shard::Shard;
use crate::shard::listener::Renewed;

/// Interval between checks for a changed file or a token with an unknown key id.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Minimum time between fetches of a URL after a failure or a token with an unknown key id.
const ASK_AT_MOST_EVERY: Duration = Duration::from_secs(10);
/// Timeout for one complete fetch of the URL.
const ANSWER_WITHIN: Duration = Duration::from_secs(10);
/// Maximum size of a JWKS file or HTTP response.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Connect timeout per resolved address, which leaves time to try the host's other addresses.
const CONNECT_WITHIN: Duration = Duration::from_secs(3);
const HEADERS_MAX: usize = 64;
/// Usual locations of the system trust store.
const SYSTEM_AUTHORITIES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// The JWKS refresh state of one listener.
struct Watched {
    listener: String,
    oauth: OauthConfig,
    /// The JWKS document that the current keys were parsed from.
    seen: Vec<u8>,
    /// Why the last refresh failed, if it did.
    complaint: Option<String>,
}

/// Loads the keys of every listener once, then keeps refreshing them in the background. Runs on
/// shard 0, which distributes the keys to the other shards.
pub(super) async fn watch(shard: &Rc<Shard>, listeners: &[Prepared]) {
    for listener in listeners {
        let Some(oauth) = listener.config.oauth.clone() else { continue };
        let listener = listener.config.name.clone();
        let mut watched = Watched { listener, oauth, seen: Vec::new(), complaint: None };
        watched.refresh(shard).await;
        let shard = Rc::clone(shard);
        shard.world.clone().spawn(TaskClass::Background, async move {
            let mut asked = shard.world.now();
            while !shard.is_stopping() {
                shard.world.sleep(LOOK_EVERY).await;
                if watched.is_due(&shard, shard.world.now().since(asked)) {
                    watched.refresh(&shard).await;
                    asked = shard.world.now();
                }
            }
        });
    }
}

impl Watched {
    /// Returns true if a refresh is due, given the time `since` the last one.
    fn is_due(&self, shard: &Shard, since: Duration) -> bool {
        let every = self.oauth.refresh_every;
        match self.oauth.jwks {
            JwksSource::File(_) => true,
            JwksSource::Http { .. } if since >= every => true,
            JwksSource::Http { .. } => {
                since >= ASK_AT_MOST_EVERY
                    && (self.complaint.is_some() || shard.lacks_token_key(&self.listener))
            }
        }
    }

    /// Loads the keys and, if they changed, sends them to every shard.
    async fn refresh(&mut self, shard: &Rc<Shard>) {
        let listener = &self.listener;
        let keys = match self.find(&shard.world).await {
            Ok(text) if text == self.seen => Ok(None),
            Ok(text) => match KeySet::parse(&text) {
                Ok(keys) => Ok(Some((keys, text))),
                Err(error) => Err(format!("invalid JWKS: {error}")),
            },
            Err(error) => Err(error),
        };
        let complaint = match keys {
            Ok(None) => None,
            Ok(Some((keys, text))) => {
                let count = keys.len();
                let keys = Arc::new(keys);
                for id in ShardId::all(shard.count()) {
                    let (name, keys) = (listener.clone(), Arc::clone(&keys));
                    let tell = move |there: Rc<Shard>| async move { there.learn_keys(&name, keys) };
                    // A stopped shard does not need the keys.
                    let _gone = shard.on(id, tell).await;
                }
                tracing::info!(listener, count, "loaded new JWKS keys");
                self.seen = text;
                None
            }
            Err(error) => Some(error),
        };
        shard.note_stale(listener, Renewed::Keys, complaint.is_some());
        if let Some(error) = complaint.as_ref().filter(|_| complaint != self.complaint) {
            tracing::warn!(listener, error, "failed to refresh JWKS; keeping the previous keys");
        }
        self.complaint = complaint;
    }

    async fn find(&self, world: &World) -> Result<Vec<u8>, String> {
        match &self.oauth.jwks {
            JwksSource::File(path) => read(world, path).await,
            JwksSource::Http { is_secure, host, port, path } => {
                let asked = fetch(world, &self.oauth, (*is_secure, host, *port, path));
                let answered = world.timeout(ANSWER_WITHIN, asked).await;
                answered.unwrap_or_else(|_elapsed| Err(format!("{host} did not respond in time")))
            }
        }
    }
}

async fn read(world: &World, path: &Path) -> Result<Vec<u8>, String> {
    let read = world.disk().read_to_end(path, ANSWER_BYTES_MAX).await;
    read.map_err(|error| format!("{}: {error}", path.display()))
}

/// Reads the CAs trusted for the JWKS URL: the configured file, or else the system trust store.
async fn authorities(world: &World, oauth: &OauthConfig) -> Result<Vec<u8>, String> {
    if let Some(path) = &oauth.ca {
        return read(world, path).await;
    }
    for path in SYSTEM_AUTHORITIES.map(Path::new) {
        if world.disk().exists(path).await.is_ok_and(|exists| exists) {
            return read(world, path).await;
        }
    }
    Err("`ca` is missing: this system has no CA bundle in a known location".to_owned())
}

/// Connects to the first of the host's addresses that accepts the connection.
async fn connect(world: &World, host: &str, at: &[SocketAddr]) -> Result<Stream, String> {
    let mut refused = format!("{host} has no address");
    for address in at {
        match world.timeout(CONNECT_WITHIN, world.connect(*address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => refused = format!("{host} ({address}): {error}"),
            Err(_elapsed) => refused = format!("{host} ({address}) did not respond in time"),
        }
    }
    Err(refused)
}

/// Returns the status code and body of an HTTP response once it is complete. A response that
/// declares no length ends when the connection closes (`is_eof`).
fn take_apart(answer: &[u8], is_over: bool) -> Option<(u16, Vec<u8>)> {
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut head = httparse::Response::new(&mut headers);
    let Ok(Status::Complete(body_at)) = head.parse(answer) else { return None };
    let (code, body) = (head.code?, &answer[body_at..]);
    let header = |name: &str| {
        let named = head.headers.iter().find(|it| it.name.eq_ignore_ascii_case(name));
        named.and_then(|it| std::str::from_utf8(it.value).ok()).map(str::trim)
    };
    if header("transfer-encoding").is_some_and(|it| it.eq_ignore_ascii_case("chunked")) {
        return Some((code, join_chunks(body)?));
    }
    let length: Option<usize> = header("content-length").and_then(|it| it.parse().ok());
    let is_whole = is_over || length.is_some_and(|length| body.len() >= length);
    is_whole.then(|| (code, body.to_vec()))
}

/// Decodes a body in chunked transfer encoding. Returns `None` if it is incomplete or malformed.
fn join_chunks(mut chunks: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let Ok(Status::Complete((from, bytes))) = httparse::parse_chunk_size(chunks) else {
            return None;
        };
        if bytes == 0 {
            return Some(body);
        }
        let to = from.checked_add(usize::try_from(bytes).ok()?)?;
        body.extend_from_slice(chunks.get(from..to)?);
        chunks = chunks[to..].strip_prefix(b"\r\n")?;
    }
}

/// Performs one HTTP/1.1 GET on a new connection.
async fn fetch(
    world: &World,
    oauth: &OauthConfig,
    (is_secure, host, port, path): (bool, &str, u16, &str),
) -> Result<Vec<u8>, String> {
    let name = (host.to_owned(), port);
    let found = world.blocking(move || name.to_socket_addrs().map(Iterator::collect::<Vec<_>>));
    let found = found.await.map_err(|panicked| panicked.to_string())?;
    let found = found.map_err(|error| format!("{host}: {error}"))?;
    let stream = connect(world, host, &found).await?;
    let (mut receiver, mut sender) = if is_secure {
        let trust = Trust::new(&authorities(world, oauth).await?, None)?;
        let opened = Box::pin(tls::connect(world, stream, &trust, host)).await;
        let opened = opened.map_err(|error| format!("{host}: {error}"))?;
        (Receiver::Tls(Box::new(opened.receiver)), Sender::Tls(Box::new(opened.sender)))
    } else {
        let (receiver, sender) = stream.split();
        (Receiver::Plain(receiver), Sender::Plain(sender))
    };
    let lost = |error: std::io::Error| format!("{host}: {error}");
    let authority = match (is_secure, port) {
        (true, 443) | (false, 80) => host.to_owned(),
        _ => format!("{host}:{port}"),
    };
    let question = format!(
        "GET {path} HTTP/1.1\r\nHost: {authority}\r\nAccept: application/json\r\nConnection: close\r\n\r\n"
    );
    sender.send(&mut [std::io::IoSlice::new(question.as_bytes())]).await.map_err(lost)?;
    let mut answer = BytesMut::new();
    loop {
        answer.reserve(8 * 1024);
        let is_over = receiver.read_buf(&mut answer).await.map_err(lost)? == 0;
        if answer.len() > ANSWER_BYTES_MAX {
            return Err(format!("{host} sent a response larger than 1 MiB"));
        }
        match take_apart(&answer, is_over) {
            Some((200, body)) => return Ok(body),
            Some((code, _)) => return Err(format!("{host} returned HTTP status {code}")),
            None if is_over => return Err(format!("{host} did not send a valid HTTP response")),
            None => {}
        }
    }
}

impl Shard {
    fn learn_keys(&self, listener: &str, keys: Arc<KeySet>) {
        let doors = self.network.doors.borrow();
        if let Some(tokens) =
            doors.iter().find(|it| it.name == listener).and_then(|it| it.tokens.as_ref())
        {
            *tokens.keys.borrow_mut() = keys;
        }
    }

    /// Returns true if a token has referred to an unknown key since the last call.
    fn lacks_token_key(&self, listener: &str) -> bool {
        let doors = self.network.doors.borrow();
        let door = doors.iter().find(|it| it.name == listener);
        door.and_then(|it| it.tokens.as_ref()).is_some_and(|tokens| tokens.lacks_key.take())
    }
}

#[cfg(test)]
mod tests {
    use runtime::ListenOptions;
    use runtime::sim::{NodeId, Sim};

    use super::*;

    #[test]
    fn an_address_that_is_silent_leaves_time_for_the_next() {
        let (silent, there) = (SocketAddr::from(([10, 0, 0, 1], 80)), ([10, 0, 0, 2], 80).into());
        let sim = Sim::new(1);
        let nodes = [NodeId(0), NodeId(1), NodeId(2)];
        let others = [(sim.world(nodes[1]), silent), (sim.world(nodes[2]), there)];
        sim.net().set_cut(nodes[0], nodes[1], true);
        let connected = sim.run(|world| async move {
            let mut listeners = Vec::new();
            for (other, at) in others {
                listeners.push(other.listen(at, ListenOptions::default()).await.unwrap());
            }
            let addresses = [silent, there];
            let connected = connect(&world, "keys", &addresses);
            world.timeout(ANSWER_WITHIN, connected).await.map(|it| it.map(|_stream| ()))
        });
        assert!(matches!(connected, Ok(Ok(Ok(())))), "{connected:?}");
    }

    #[test]
    fn an_answer_may_come_in_chunks() {
        let head = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        let whole = format!("{head}4;some=more\r\n{{\"ke\r\nA\r\nys\":[1,2]}}\r\n0\r\n\r\n");
        let body = br#"{"keys":[1,2]}"#.to_vec();
        assert_eq!(take_apart(whole.as_bytes(), false), Some((200, body)));
        // Every prefix that ends before the final chunk's size is incomplete.
        for cut in 0..whole.len() - 5 {
            assert_eq!(take_apart(&whole.as_bytes()[..cut], true), None, "cut at {cut}");
        }
        for wrong in ["ffffffffffffffff\r\n1", "-1\r\n1", "1\r\n12\r\n0\r\n\r\n"] {
            assert_eq!(take_apart(format!("{head}{wrong}").as_bytes(), true), None, "{wrong}");
        }
    }
}
