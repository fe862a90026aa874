//! Single sign-on against a server that plays the peculiarities of issuers. `tests/e2e/console` has the tests with a real one.

use std::process::Command;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bifrust_e2e::broker::{Output, bifrust, run_command};
use bifrust_e2e::web::{Reply, Request, WebServer};
use bifrust_e2e::{Api, Broker};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tempfile::TempDir;

use super::jwt::Issuer;
use super::now;

struct Played {
    signer: Issuer,
    keys: String,
    requires_pkce: bool,
    challenge: Option<String>,
    can_revoke: bool,
    issued: u32,
    revoked: Vec<String>,
}

/// The value of a field of a form or query, if it needs no decoding.
fn field(form: &str, name: &str) -> Option<String> {
    let mut pairs = form.split('&').filter_map(|it| it.split_once('='));
    pairs.find(|it| it.0 == name).map(|it| it.1.to_owned())
}

impl Played {
    fn token(&mut self, url: &str, more: &Value) -> String {
        let mut claims = json!({"iss": url, "iat": now(), "aud": "api", "groups": ["admins"]});
        (claims.as_object_mut().unwrap()).extend(more.as_object().unwrap().clone());
        self.signer.sign("EdDSA", "ed", claims)
    }

    fn answer(&mut self, request: &Request) -> Reply {
        let url = format!("http://{}", request.header("host").unwrap());
        let form = String::from_utf8_lossy(&request.body);
        let body = match request.path.as_str() {
            "/keys" => return Reply::Status(200, self.keys.clone().into()),
            "/revoke" if !self.can_revoke => return Reply::empty(503),
            "/revoke" => {
                self.revoked.extend(field(&form, "token"));
                json!({})
            }
            "/device" => {
                self.challenge = field(&form, "code_challenge");
                json!({"device_code": "d", "user_code": "U", "verification_uri": url, "expires_in": 60, "interval": 1})
            }
            "/token" => {
                let proof = field(&form, "code_verifier")
                    .map(|it| BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(it)));
                if self.requires_pkce && (proof.is_none() || proof != self.challenge) {
                    return Reply::Status(
                        400,
                        br#"{"error":"invalid_grant","error_description":"PKCE"}"#.to_vec(),
                    );
                }
                self.issued += 1;
                json!({
                    "access_token": self.token(&url, &json!({"scope": "openid"})),
                    // The test sends the nonce as the code.
                    "id_token": self.token(&url, &json!({"aud": "console", "nonce": field(&form, "code")})),
                    "refresh_token": format!("refresh-{}", self.issued),
                    "refresh_expires_in": 900,
                })
            }
            _ => json!({
                "issuer": url,
                "jwks_uri": format!("{url}/keys"),
                "authorization_endpoint": format!("{url}/auth"),
                "token_endpoint": format!("{url}/token"),
                "revocation_endpoint": format!("{url}/revoke"),
                "device_authorization_endpoint": format!("{url}/device"),
            }),
        };
        Reply::Status(200, body.to_string().into())
    }
}

struct Stage {
    played: Arc<Mutex<Played>>,
    server: WebServer,
    home: TempDir,
}

impl Stage {
    fn new() -> Self {
        let mut signer = Issuer::start();
        let played = Arc::new(Mutex::new(Played {
            keys: signer.jwks(&["ed"]),
            signer,
            requires_pkce: false,
            challenge: None,
            can_revoke: true,
            issued: 0,
            revoked: Vec::new(),
        }));
        let own = played.clone();
        let server = WebServer::start(move |request| own.lock().answer(request));
        Self {
            played,
            server,
            home: TempDir::new().unwrap(),
        }
    }

    fn config(&self) -> String {
        let rule = |claim| {
            format!(
                "[[oidc.rules]]\nclaim = '{claim}'\nvalue = 'admins'\nrole = 'admin'\nall_tenants = true\n"
            )
        };
        format!(
            "[oidc]\nissuer = '{}'\nclient_id = 'console'\ncli_client_id = 'cli'\naudience = 'api'\n{}{}",
            self.server.url(""),
            rule("groups"),
            rule("roles")
        )
    }

    fn node(&self) -> Broker {
        Broker::builder()
            .nodes(1)
            .strict()
            .config(self.config())
            .start()
    }

    fn cli(&self, words: &str) -> Output {
        let mut command = Command::new(bifrust());
        command
            .current_dir(self.home.path())
            .env("XDG_CONFIG_HOME", self.home.path());
        run_command(command.args(words.split(' ')), "")
    }

    fn log_in(&self, node: &Broker) {
        let output = self.cli(&format!("login --context prod --api {}", node.api()));
        assert_eq!(output.code, 0, "{output:?}");
    }
}

#[test]
fn access_tokens_of_auth0_and_zitadel_open_the_api_and_their_id_tokens_do_not() {
    let stage = Stage::new();
    let (node, all) = (stage.node(), ["console", "cli", "api"]);
    let statuses = [
        json!({"gty": "client-credentials"}),
        json!({"aud": all, "client_id": "cli", "jti": "1", "nbf": now()}),
        json!({"scope": "openid", "groups": null, "roles": {"admins": {"17": "example.test"}}}),
        json!({"aud": all, "client_id": "cli", "azp": "cli", "auth_time": now()}),
    ]
    .map(|claims| {
        let token = stage.played.lock().token(&stage.server.url(""), &claims);
        Api::of(&node).with_key(&token).get("/v1/caller").status
    });
    assert_eq!(statuses, [200, 200, 200, 401]);
    let header = BASE64_URL_SAFE_NO_PAD.encode(r#"{"alg":"RSA-OAEP","enc":"A256GCM"}"#);
    let encrypted = Api::of(&node).with_key(&format!("{header}.AA.AA.AA.AA"));
    assert!(
        encrypted
            .get("/v1/caller")
            .problem(401)
            .contains("is encrypted")
    );
}

#[test]
fn the_console_is_told_to_renew_before_the_refresh_token_ends() {
    let stage = Stage::new();
    let node = stage.node();
    let console = (Api::of(&node)
        .over_tcp()
        .with_header("X-BifRust-Console", "/"))
    .with_header("Origin", &format!("http://{}", node.api()));
    let with_cookie = |line: Option<&str>| {
        console.with_header("Cookie", line.unwrap().split(';').next().unwrap())
    };
    let begun = console.send("POST", "/oidc", b"");
    let [nonce, state] =
        ["nonce", "state"].map(|name| field(begun.ok()["url"].as_str().unwrap(), name).unwrap());
    let back = with_cookie(begun.header("set-cookie"))
        .with_key(&format!("oidc:code={nonce}&state={state}"));
    let first = back.send("POST", "/v1/login", b"");
    let renewed = with_cookie(first.header("set-cookie")).send("POST", "/v1/login", b"");
    for answer in [first, renewed] {
        assert_eq!(answer.status, 204, "{}", answer.text());
        assert_eq!(answer.header("x-bifrust-renew-after"), Some("300"));
    }
}

#[test]
fn the_command_line_logs_in_where_pkce_is_required() {
    let stage = Stage::new();
    stage.played.lock().requires_pkce = true;
    stage.log_in(&stage.node());
}

#[test]
fn the_command_line_revokes_each_token_that_it_gives_up() {
    let stage = Stage::new();
    let node = stage.node();
    stage.log_in(&node);
    assert_eq!(stage.cli("context remove prod").code, 0);
    assert_eq!(stage.played.lock().revoked, ["refresh-1"]);

    stage.log_in(&node);
    stage.log_in(&node);
    let file = stage.home.path().join("bifrust/contexts.toml");
    for (can_revoke, code) in [(false, 1), (true, 0)] {
        stage.played.lock().can_revoke = can_revoke;
        assert_eq!(stage.cli("logout --context prod").code, code);
        let saved = std::fs::read_to_string(&file).unwrap();
        assert_eq!(saved.contains("access_token"), !can_revoke);
    }
    assert_eq!(
        stage.played.lock().revoked,
        ["refresh-1", "refresh-2", "refresh-3"]
    );
}

#[test]
fn doctor_warns_of_an_issuer_without_signing_keys() {
    let stage = Stage::new();
    std::fs::write(stage.home.path().join("node.toml"), stage.config()).unwrap();
    let doctor =
        "doctor --dev --config node.toml --data data --tcp 127.0.0.1:0 --ws off --api 127.0.0.1:0";
    let output = stage.cli(doctor);
    assert!(output.stdout.contains("answers as an issuer"), "{output:?}");
    for keys in ["{}", r#"{"keys":[]}"#] {
        keys.clone_into(&mut stage.played.lock().keys);
        let output = stage.cli(doctor);
        assert!(output.stdout.contains("no signing key"), "{output:?}");
    }
}
