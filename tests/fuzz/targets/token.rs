//! Fuzzes untrusted OAuth tokens, with and without a valid signature, and JWKS documents. A token
//! must be rejected if it is unsigned, has expired or has no subject.
#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair};
use security::base64;
use security::secret::Secret;
use security::token::{ExpectedClaims, KeySet};

const NOW_MS: i64 = 1_000_000_000_000;

struct Issuer {
    key: EcdsaKeyPair,
    random: SystemRandom,
    keys: KeySet,
    expected: ExpectedClaims,
}

static ISSUER: LazyLock<Issuer> = LazyLock::new(|| {
    let (random, algorithm) = (SystemRandom::new(), &ECDSA_P256_SHA256_FIXED_SIGNING);
    let key = EcdsaKeyPair::generate_pkcs8(algorithm, &random).expect("random numbers");
    let key = EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref(), &random).expect("its own key");
    let (x, y) = key.public_key().as_ref()[1..].split_at(32);
    let set = format!(
        r#"{{"keys":[{{"kty":"EC","crv":"P-256","kid":"1","x":"{}","y":"{}"}}]}}"#,
        url(x),
        url(y)
    );
    let expected = ExpectedClaims {
        issuer: Some("us".into()),
        audience: vec!["kafka".into()],
        subject_claim: "sub".into(),
        skew_s: 30,
    };
    Issuer { key, random, keys: KeySet::parse(set.as_bytes()).expect("one key"), expected }
});

fn url(bytes: &[u8]) -> String {
    base64::encode(bytes).replace('+', "-").replace('/', "_").trim_end_matches('=').to_owned()
}

fuzz_target!(|input: &[u8]| {
    let Some((&choice, message)) = input.split_first() else { return };
    let issuer = &*ISSUER;
    match choice % 3 {
        // Arbitrary claims with a valid signature.
        0 => {
            let signed = format!("{}.{}", url(br#"{"alg":"ES256","kid":"1"}"#), url(message));
            let signature =
                issuer.key.sign(&issuer.random, signed.as_bytes()).expect("random numbers");
            let token = Secret::new(format!("{signed}.{}", url(signature.as_ref())));
            if let Ok(bearer) = issuer.keys.check(&token, &issuer.expected, NOW_MS) {
                assert!(!bearer.user.trim().is_empty());
                assert!(bearer.expires_ms.saturating_add(30_000) > NOW_MS);
            }
        }
        1 => {
            let Ok(text) = std::str::from_utf8(message) else { return };
            let token = Secret::new(text.to_owned());
            let _named = issuer.keys.lacks_key_of(&token);
            assert!(
                issuer.keys.check(&token, &issuer.expected, NOW_MS).is_err(),
                "an unsigned token must be rejected"
            );
        }
        _ => {
            if let Ok(keys) = KeySet::parse(message) {
                assert!(!keys.is_empty());
                let token = Secret::new("eyJhbGciOiJSUzI1NiJ9.e30.AAAA".into());
                assert!(keys.check(&token, &issuer.expected, NOW_MS).is_err());
            }
        }
    }
});
