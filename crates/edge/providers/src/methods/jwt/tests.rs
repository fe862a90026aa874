use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE, URL_SAFE_NO_PAD};
use bifrust_model::{ClientId, ClientInfo, Protocol, Qos, TenantName};
use bifrust_plugin_api::Action;
use proptest::prelude::*;
use ring::hmac;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use serde_json::json;

use super::*;
use crate::methods::Identity;

const SECRET: &str = "a secret of at least thirty-two bytes";

/// The beginning of a public key of Ed25519 in DER.
const ED25519_INFO: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00";

fn signed(header: &str, claims: &str) -> Vec<u8> {
    let parts = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part));
    let (message, key) = (parts.join("."), SECRET.as_bytes());
    let signature = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), message.as_bytes());
    format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)).into_bytes()
}

fn token(claims: &str) -> Vec<u8> {
    signed(r#"{"alg":"HS256"}"#, claims)
}

/// A token of `bob` with further claims.
fn with(claims: &str) -> Vec<u8> {
    token(&format!(r#"{{"sub":"bob","exp":1,{claims}}}"#))
}

fn config() -> TokenRules {
    TokenRules {
        issuer: None,
        audience: None,
        leeway: Duration::from_secs(3600),
        required: vec!["exp".to_owned()],
        claims: ClaimNames {
            tenant: Some("tenant".to_owned()),
            user: "sub".to_owned(),
            client_id: "clientid".to_owned(),
            publish: None,
            subscribe: None,
        },
        default_rules: DefaultRules::default(),
    }
}

fn accepted_by(config: &TokenRules, keys: &[Key], token: &[u8]) -> Option<Arc<Identity>> {
    crypto::install();
    match verify(config, keys, token, &Notices::of_method("t")) {
        Verified::Done(Outcome::Allow(identity)) => Some(identity),
        _ => None,
    }
}

fn accepted(config: &TokenRules, token: &[u8]) -> Option<Arc<Identity>> {
    accepted_by(config, &keys::of_secret(SECRET).unwrap().keys, token)
}

fn is_allowed(token: &[u8]) -> bool {
    accepted(&config(), token).is_some()
}

#[test]
fn a_password_with_dots_is_not_taken_for_a_token() {
    assert!(JwtAuth::is_token(&token("{}")));
    for password in ["eyes.wide.shut", "..", "e30.e30"] {
        assert!(!JwtAuth::is_token(password.as_bytes()), "{password}");
    }
}

#[test]
fn a_claim_of_the_wrong_type_refuses_the_token() {
    assert!(is_allowed(&token(r#"{"sub":"bob","exp":1e300}"#)));
    for claim in [
        r#""publish":"a/b""#,
        r##""subscribe":["#/a"]"##,
        r#""tenant":"no tenant""#,
        r#""clientid":7.5"#,
        r#""sub":18446744073709551617"#,
        r#""exp":"never""#,
        r#""exp":null"#,
        r#""nbf":"now""#,
        r#""nbf":1e10"#,
        r#""aud":[7]"#,
        r#""aud":"other""#,
        r#""sub":"""#,
    ] {
        assert!(!is_allowed(&with(claim)), "{claim}");
    }
}

#[test]
fn claims_are_read_as_issuers_write_them() {
    for claim in [
        r#""nbf":1698300000.55"#,
        r#""nbf":null"#,
        r#""tenant":null"#,
        r#""tenant":"","clientid":"""#,
        r#""aud":[]"#,
        r#""aud":null"#,
    ] {
        let identity = accepted(&config(), &with(claim)).expect(claim);
        assert!(identity.tenant.is_none() && identity.client_id.is_none());
    }
    let identity = accepted(&config(), &with(r#""sub":4711,"tenant":7"#)).unwrap();
    assert_eq!(identity.user.as_deref(), Some("4711"));
    assert_eq!(identity.tenant, TenantName::new("7").ok());
    let audience = Some("mqtt".to_owned());
    assert!(
        accepted(
            &TokenRules {
                audience,
                ..config()
            },
            &with(r#""aud":[]"#)
        )
        .is_none()
    );
}

#[test]
fn default_rules_apply_only_to_tokens_without_rules() {
    let mut config = config();
    config.default_rules.publish = vec!["users/%u".to_owned()];
    let client = ClientInfo::new(
        TenantName::new("acme").unwrap(),
        Some("bob".into()),
        ClientId::new("c").unwrap(),
        None,
        Protocol::V5,
    );
    for (claims, expected) in [
        (r#""other":1"#, [true, false]),
        (r#""publish":["own"]"#, [false, true]),
        (r#""publish":null"#, [false, false]),
        (r#""acl":{}"#, [false, false]),
    ] {
        let rules = accepted(&config, &with(claims)).unwrap().rules.clone();
        let (qos, retain) = (Qos::AtMostOnce, false);
        let allows = |topic| rules.allow(&client, Action::Publish { topic, qos, retain });
        assert_eq!(["users/bob", "own"].map(allows), expected, "{claims}");
    }
}

#[test]
fn a_header_that_needs_an_unknown_extension_refuses_the_token() {
    for (more, expected) in [
        (r#""exp":5,"kid":7"#, true),
        (r#""crit":["exp"],"exp":5"#, false),
        (r#""crit":["b64"],"b64":false"#, false),
    ] {
        let token = signed(
            &format!(r#"{{"alg":"HS256",{more}}}"#),
            r#"{"sub":"a","exp":1}"#,
        );
        assert_eq!(is_allowed(&token), expected, "{more}");
    }
}

#[test]
fn a_padded_token_of_ed25519_is_verified_with_each_form_of_its_key() {
    let pair = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
    let parts = [r#"{"alg":"Ed25519"}"#, r#"{"sub":"a","exp":1}"#];
    let message = parts.map(|part| URL_SAFE.encode(part)).join(".");
    let token = format!(
        "{message}.{}",
        URL_SAFE.encode(pair.sign(message.as_bytes()))
    );
    assert!(token.matches('=').count() > 3 && JwtAuth::is_token(token.as_bytes()));
    let jwk = json!({"kty": "OKP", "crv": "Ed25519", "alg": "Ed25519", "x": STANDARD.encode(pair.public_key())});
    let bare = STANDARD.encode([ED25519_INFO, pair.public_key().as_ref()].concat());
    for file in [json!({"keys": [jwk]}).to_string(), bare + "\r\n"] {
        let found = keys::of_file(file.clone().into()).unwrap();
        assert!(accepted_by(&config(), &found.keys, token.as_bytes()).is_some());
        let error = keys::of_secret(&file).err().unwrap();
        assert!(error.contains("use key_file"), "{error}");
    }
    let error = keys::of_file(SECRET.into()).err().unwrap();
    assert!(!error.contains("secret_file"), "{error}");
}

#[test]
fn a_key_for_encryption_is_reported_only_if_there_is_no_other() {
    let n = URL_SAFE.encode([0xC5; 256]);
    let usable = json!({"kty": "RSA", "e": "AQAB", "n": n});
    for (member, value) in [
        ("use", json!("enc")),
        ("alg", json!("RSA-OAEP")),
        ("key_ops", json!(["wrapKey"])),
    ] {
        let mut key = usable.clone();
        key[member] = value;
        let found = keys::of_jwks(&json!({"keys": [key, usable]}).to_string(), false).unwrap();
        assert_eq!((found.keys.len(), found.warnings.len()), (1, 0), "{member}");
        let error = keys::of_jwks(&json!({"keys": [key]}).to_string(), false).err();
        assert!(error.unwrap().contains(&format!("its {member:?}")));
    }
}

#[test]
fn a_skipped_key_is_reported_with_the_member_at_fault() {
    let n = URL_SAFE.encode([0xC5; 256]);
    let usable = json!({"kty": "RSA", "e": "AQAB", "n": n});
    for (member, key) in [
        (
            "use",
            json!({"kty": "RSA", "e": "AQAB", "n": n, "use": "tls"}),
        ),
        ("e", json!({"kty": "RSA", "n": n})),
        ("n", json!({"kty": "RSA", "e": "AQAB", "n": "AQAB"})),
        (
            "alg",
            json!({"kty": "RSA", "e": "AQAB", "n": n, "alg": "ES256"}),
        ),
        ("crv", json!({"kty": "EC", "crv": "P-521", "x": "AA"})),
        ("x5c", json!({"kty": "RSA", "x5c": ["AQAB"]})),
        ("kty", json!({"kty": "oct", "k": n})),
    ] {
        let found = keys::of_jwks(&json!({"keys": [usable, key]}).to_string(), false).unwrap();
        assert_eq!(found.keys.len(), 1, "{member}");
        let expected = format!("key 2 is skipped: its {member:?}");
        assert!(
            found.warnings[0].starts_with(&expected),
            "{:?}",
            found.warnings
        );
    }
}

/// With the feature `raw_value`, `serde_json` would parse the member's string with a new limit of depth, before the
/// signature is checked.
#[test]
fn a_member_that_serde_json_reserves_is_refused_in_tokens_and_keys() {
    for (name, is_accepted) in [("plain", true), ("$serde_json::private::RawValue", false)] {
        let member = format!(r#""a":{{"{name}":"[]"}}"#);
        let in_claims = token(&format!("{{{member}}}"));
        assert_eq!(Token::parse(&in_claims).is_some(), is_accepted);
        let in_header = signed(&format!(r#"{{"alg":"HS256",{member}}}"#), "{}");
        let header = Token::parse(&in_header).unwrap().header();
        assert_eq!(header.is_some(), is_accepted);
        let error = keys::of_jwks(&format!(r#"{{"keys":[],{member}}}"#), false).err();
        assert_eq!(error.is_none_or(|it| !it.contains("private")), is_accepted);
    }
}

proptest! {
    #[test]
    fn only_the_spelling_of_its_signature_can_change_in_a_token(
        at: prop::sample::Index,
        bytes in prop::collection::vec(any::<u8>(), 0..4),
    ) {
        let right = token(r#"{"sub":"bob","exp":1}"#);
        let (mut changed, at) = (right.clone(), at.index(right.len()));
        changed.splice(at..=at, bytes);
        let meaning = |token: &[u8]| {
            let dot = token.iter().rposition(|byte| *byte == b'.')?;
            Some((token[..dot].to_vec(), token::decode(&token[dot + 1..])))
        };
        prop_assert_eq!(is_allowed(&changed), meaning(&changed) == meaning(&right));
    }

    #[test]
    fn only_a_comment_is_a_key_file_without_keys(text in "(\\{\"keys\":\\[|-----BEGIN PUBLIC KEY-----\n)?\\PC*") {
        // Editors leave the remains of byte-order marks before a comment.
        let is_blank = |it: char| it.is_whitespace() || "\u{fffd}ï»¿ÿþ".contains(it);
        let is_comment = text.trim_start_matches(is_blank).starts_with('#');
        let count = keys::of_file(text.into()).map(|found| found.keys.len());
        prop_assert!(count.is_err() || is_comment && count == Ok(0));
    }
}

#[test]
fn a_comment_may_follow_the_remains_of_a_byte_order_mark() {
    let count = |text: &str| keys::of_file(text.into()).map(|found| found.keys.len());
    for mark in ["\u{feff}", "\u{fffd}", "ï»¿", "ÿþ"] {
        assert_eq!(count(&format!("{mark}# no keys")), Ok(0), "{mark:?}");
    }
    assert!(count("é# no keys").is_err());
}
