//! OAUTHBEARER with a JWKS endpoint: key rotation, outages and invalid responses.

use serde_json::{Value, json};
use tests::certificates::CertificateAuthority;
use tests::paths;
use tests::seeded::SeededRng;
use tests::web::WebServer;
use tests::wire::Wire;

use crate::authentication::{sasl_authenticate, sasl_handshake};
use crate::fixture::{Fixture, is_apache_kafka, now_ms};
use crate::wait::eventually;

const STALE: &str = "corelog_listeners_stale";

/// Signs tokens with the key that has this id.
struct Issuer {
    id: &'static str,
    authority: CertificateAuthority,
}

impl Issuer {
    fn token(&self, user: &str) -> String {
        let expires = now_ms() / 1000 + 600;
        let claims = json!({ "sub": user, "iss": "tests", "aud": "corelog", "exp": expires });
        self.authority.token(self.id, &claims).unwrap()
    }
}

/// Returns a JWKS with these issuers' keys.
fn keys(issuers: &[&Issuer]) -> String {
    let keys: Vec<Value> = issuers.iter().map(|it| it.authority.public_key(it.id)).collect();
    json!({ "keys": keys }).to_string()
}

/// Authenticates with a token. Returns `None` if the token is rejected.
fn authenticate(port: u16, token: &str) -> Option<Wire> {
    let mut wire = Wire::connect(port).unwrap();
    assert_eq!(sasl_handshake(&mut wire, "OAUTHBEARER").0, 0);
    let message = format!("n,,\x01auth=Bearer {token}\x01\x01");
    let (code, response, lifetime) = sasl_authenticate(&mut wire, message.as_bytes());
    assert_eq!(code, 0, "OAUTHBEARER reports a rejection in its own challenge first");
    if response.is_empty() {
        assert!((1..=600_000).contains(&lifetime), "{lifetime}");
        return Some(wire);
    }
    assert_eq!(response, br#"{"status":"invalid_token"}"#);
    None
}

#[test]
fn jwks_rotation_and_outages_do_not_disrupt_clients() {
    if is_apache_kafka() {
        return;
    }
    let mut seeded = SeededRng::new(u64::from(std::process::id()) << 8 | 0x6a77);
    let (port, web_port) =
        (paths::free_port(&mut seeded).unwrap(), paths::free_port(&mut seeded).unwrap());
    let config = format!(
        "[[listeners]]\nname = \"TOKENS\"\naddress = \"127.0.0.1:{port}\"\nprotocol = \"SASL_PLAINTEXT\"\n\
         mechanisms = [\"OAUTHBEARER\"]\n\
         [listeners.oauth]\njwks = \"http://localhost:{web_port}/keys\"\nrefresh-ms = 1000\n\
         issuer = \"tests\"\naudience = [\"corelog\"]\n"
    );
    let mut fixture = Fixture::prepare("tokens", &config);
    let issuer =
        |id| Issuer { id, authority: CertificateAuthority::new(&fixture.dir, id).unwrap() };
    let (old, new) = (issuer("old"), issuer("new"));
    let web = WebServer::start(web_port, None, &keys(&[&old])).unwrap();
    fixture.launch();

    let mut first =
        authenticate(port, &old.token("alice")).expect("a key that was there from the start");
    let early = new.token("alice");
    assert!(authenticate(port, &early).is_none(), "the key is not in the JWKS yet");
    fixture.await_log("authentication failed");
    assert!(!fixture.log().contains(&early), "the token is in the log");
    web.set_body(&keys(&[&old, &new]));
    eventually("the new key is valid", || authenticate(port, &new.token("alice")).is_some());
    assert!(authenticate(port, &old.token("alice")).is_some(), "both keys are valid");
    web.set_body(&keys(&[&new]));
    eventually("the old key is invalid", || authenticate(port, &old.token("alice")).is_none());
    first.ping().expect("existing sessions last until their token expires");

    // Whatever the endpoint does, the previously loaded keys stay in use.
    let assert_keys_retained = |fixture: &Fixture, hint: &str| {
        fixture.await_log(hint);
        assert_eq!(fixture.plan.metric(STALE).unwrap(), 1.0, "{hint}");
        assert!(authenticate(port, &new.token("alice")).is_some(), "{hint}");
        assert!(authenticate(port, &old.token("alice")).is_none(), "{hint}");
    };
    drop(web);
    assert_keys_retained(&fixture, "keeping the previous keys");
    let web = WebServer::start(web_port, None, &keys(&[&new])).unwrap();
    eventually("fresh keys", || fixture.plan.metric(STALE).unwrap() == 0.0);
    let mut cut = keys(&[&old, &new]);
    cut.truncate(40);
    let head = "HTTP/1.1 200 OK\r\n\r\n";
    let rows = [
        (
            "localhost returned http status 503",
            "HTTP/1.1 503 Service Unavailable\r\n\r\n".to_owned(),
        ),
        ("localhost did not send a valid http response", "SSH-2.0-OpenSSH\r\n".to_owned()),
        ("localhost sent a response larger than 1 mib", format!("{head}{}", " ".repeat(3 << 20))),
        ("invalid jwks: expected", format!("{head}<html>")),
        ("invalid jwks: eof", format!("{head}{cut}")),
        ("the key set contains no usable key", format!("{head}{{\"keys\":[]}}")),
    ];
    for (hint, response) in rows {
        web.set_raw_response(response.into_bytes());
        assert_keys_retained(&fixture, hint);
    }
    // Chunked encoding, as used by servers that generate the response on the fly.
    let all = keys(&[&old, &new]);
    let (first_half, rest) = all.split_at(all.len() / 2);
    let chunk = |text: &str| format!("{:x}\r\n{text}\r\n", text.len());
    let (first_half, rest) = (chunk(first_half), chunk(rest));
    web.set_raw_response(
        format!("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n{first_half}{rest}0\r\n\r\n")
            .into_bytes(),
    );
    eventually("the old key is valid", || authenticate(port, &old.token("alice")).is_some());
    eventually("fresh keys", || fixture.plan.metric(STALE).unwrap() == 0.0);
    first.ping().expect("the first session survived throughout");
    fixture.finish();
}
