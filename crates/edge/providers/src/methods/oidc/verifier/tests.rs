use jsonwebtoken::Algorithm;
use serde_json::json;

use super::*;

fn claims(value: &Value) -> &Claims {
    value.as_object().unwrap()
}

#[track_caller]
fn assert_answer<T: std::fmt::Debug>(result: Result<T, String>, refusal: &str, token: &Value) {
    match result {
        Ok(_) => assert_eq!(refusal, "", "{token}"),
        Err(why) => assert!(
            !refusal.is_empty() && why.contains(refusal),
            "{token}: {why}"
        ),
    }
}

#[test]
fn access_tokens_are_told_from_id_tokens_in_the_forms_of_known_issuers() {
    let audience = Audience {
        own: "api".to_owned(),
        of_clients: vec!["console".to_owned()],
        of_mqtt: vec!["mqtt".to_owned()],
    };
    for (media_type, token, refusal) in [
        ("at+jwt", json!({"aud": "api"}), ""),
        ("application/AT+JWT", json!({"aud": ["api"]}), ""),
        ("at+jwt", json!({"aud": "other"}), "(aud)"),
        ("at+jwt", json!({}), "(aud)"),
        ("at+jwt", json!({"aud": ["api", "mqtt"]}), "of MQTT clients"),
        (
            "at+jwt",
            json!({"aud": "api", "cnf": {"jkt": "x"}}),
            "(cnf)",
        ),
        // Keycloak.
        (
            "JWT",
            json!({"aud": ["api", "account"], "typ": "Bearer", "nonce": "n"}),
            "",
        ),
        (
            "JWT",
            json!({"aud": ["api"], "typ": "ID", "scope": "openid"}),
            "ID token",
        ),
        // Entra ID: for a person, for a program, and an ID token.
        (
            "JWT",
            json!({"aud": "api", "scp": "manage", "azp": "cli"}),
            "",
        ),
        (
            "JWT",
            json!({"aud": "api", "azpacr": "1", "roles": ["deploy"]}),
            "",
        ),
        (
            "JWT",
            json!({"aud": "api", "tid": "t", "roles": ["admin"]}),
            "ID token",
        ),
        // Auth0: for a program without scopes, and an ID token.
        (
            "JWT",
            json!({"aud": "api", "azp": "job", "gty": "client-credentials"}),
            "",
        ),
        (
            "JWT",
            json!({"aud": ["api", "console"], "gty": "password"}),
            "ID token",
        ),
        // Zitadel: an access token, and ID tokens with less and less that shows their kind.
        (
            "JWT",
            json!({"aud": ["console", "api"], "client_id": "console", "jti": "1", "nbf": 1}),
            "",
        ),
        (
            "JWT",
            json!({"aud": ["console", "api"], "client_id": "console", "jti": "1", "nbf": 1, "at_hash": "h"}),
            "ID token",
        ),
        (
            "JWT",
            json!({"aud": ["console", "api"], "client_id": "console", "jti": "1", "nbf": 1, "auth_time": 1}),
            "ID token",
        ),
        (
            "JWT",
            json!({"aud": ["console", "api"], "client_id": "console", "jti": "1"}),
            "ID token",
        ),
        (
            "JWT",
            json!({"aud": ["console", "api"], "client_id": "console", "azp": "console"}),
            "ID token",
        ),
        (
            "JWT",
            json!({"aud": "api", "client_id": "console", "auth_time": 1}),
            "ID token",
        ),
        // Cognito.
        (
            "JWT",
            json!({"aud": "api", "client_id": "job", "token_use": "access"}),
            "",
        ),
        (
            "JWT",
            json!({"aud": "api", "scope": "a", "token_use": "id"}),
            "ID token",
        ),
        // Google's service accounts choose the audience of their ID tokens.
        (
            "JWT",
            json!({"aud": "api", "azp": "1", "email": "job@example.com"}),
            "ID token",
        ),
        (
            "JWT",
            json!({"aud": "api", "scope": "a", "at_hash": "h"}),
            "ID token",
        ),
        (
            "JWT",
            json!({"aud": ["api", "console"], "scope": "a"}),
            "ID token",
        ),
    ] {
        let header = Header {
            algorithm: Algorithm::RS256,
            key_id: None,
            media_type: Some(media_type.to_owned()),
        };
        assert_answer(
            check_access_token(claims(&token), &header, &audience),
            refusal,
            &token,
        );
    }
}

#[test]
fn an_id_token_is_for_this_client_and_this_login() {
    for (token, nonce, refusal) in [
        (json!({"aud": "console", "nonce": "n"}), Some("n"), ""),
        (
            json!({"aud": ["console", "api"], "azp": "console"}),
            None,
            "",
        ),
        (json!({"aud": "other", "nonce": "n"}), Some("n"), "(aud)"),
        (
            json!({"aud": ["console", "other"], "azp": "other"}),
            None,
            "(azp)",
        ),
        (
            json!({"aud": "console", "nonce": "m"}),
            Some("n"),
            "(nonce)",
        ),
        (json!({"aud": "console"}), Some("n"), "(nonce)"),
    ] {
        assert_answer(
            check_id_token(claims(&token), "console", nonce),
            refusal,
            &token,
        );
    }
}

#[test]
fn a_token_works_until_it_expires_and_for_an_hour_at_most() {
    let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
    let end = |token: &Value| end_of(claims(token), at(10_000));
    assert_eq!(end(&json!({"iat": 10_060, "exp": 10_300})), Ok(at(10_300)));
    assert_eq!(end(&json!({"iat": 6401, "exp": 99_999})), Ok(at(10_001)));
    for (token, refusal) in [
        (json!({"iat": 6400, "exp": 99_999}), "over an hour ago"),
        (json!({"iat": 9000, "exp": 10_000}), "has expired"),
        (json!({"iat": 10_061, "exp": 99_999}), "not valid yet"),
        (
            json!({"iat": 9000, "nbf": 10_061, "exp": 99_999}),
            "not valid yet",
        ),
        (json!({"exp": 99_999}), "lacks the claim \"iat\""),
        (json!({"iat": 9000}), "lacks the claim \"exp\""),
    ] {
        assert_answer(end(&token), refusal, &token);
    }
}

#[test]
fn the_issuer_must_be_the_configured_one() {
    let entra = "https://login.microsoftonline.com/t/v2.0";
    for (named, issuer, refusal) in [
        (entra, entra, ""),
        ("accounts.google.com", "https://accounts.google.com", ""),
        ("id.test", "https://id.test", "(iss)"),
        ("https://id.test/", "https://id.test", "(iss)"),
        (
            "https://sts.windows.net/t/",
            entra,
            "requestedAccessTokenVersion",
        ),
    ] {
        let token = json!({"iss": named});
        assert_answer(check_issuer(claims(&token), issuer), refusal, &token);
    }
}
