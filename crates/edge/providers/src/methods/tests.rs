use std::task::{Context, Poll, Waker};

use bifrust_plugin_api::AuthError;

use super::pool::tests::{limits, with_surroundings};
use super::*;
use crate::password::tests::request;

const ID_BYTES: usize = 60_000;

fn with_long_id() -> Applicant {
    Applicant {
        request: {
            let mut request = request(Some("bob"), Some("x"));
            request.client_id = "c".repeat(ID_BYTES);
            request
        },
        tenant: TenantName::new("acme").unwrap(),
        user: Some("bob".to_owned()),
        lane: None,
        listener: "tcp://127.0.0.1:1883".into(),
        user_properties: UserProperties::new(),
        deletions_version: 0,
    }
}

/// The bytes of client ids that wait when the first check is refused.
fn bytes_until_busy<F: Future<Output = Result<Outcome, AuthError>>>(ask: impl Fn() -> F) -> usize {
    let mut waiting = Vec::new();
    loop {
        let mut check = Box::pin(ask());
        match check.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Pending => waiting.push(check),
            Poll::Ready(answer) => {
                assert_eq!(answer.err(), Some(AuthError::Busy));
                return waiting.len() * ID_BYTES;
            }
        }
    }
}

#[test]
fn a_waiting_token_is_charged_for_its_client_id() {
    let config = JwtConfig {
        keys: KeySource::Secret(Secret::Text("s".repeat(32))),
        rules: TokenRules {
            issuer: None,
            audience: None,
            leeway: Duration::ZERO,
            required: Vec::new(),
            claims: ClaimNames {
                tenant: None,
                user: "sub".to_owned(),
                client_id: "clientid".to_owned(),
                publish: None,
                subscribe: None,
            },
            default_rules: DefaultRules::default(),
        },
        // Without threads, all checks stay in the queue.
        threads: 0,
        queue_max: 20_000,
    };
    let jwt = with_surroundings(|around| JwtAuth::open(&config, around)).unwrap();
    let applicant = with_long_id();
    assert!(bytes_until_busy(|| jwt.authenticate(&applicant, b"e30.e30.x")) <= 64 << 20);
}

#[test]
fn a_waiting_bind_is_charged_for_its_client_id() {
    let directory = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let config = LdapConfig {
        url: format!("ldap://{}", directory.local_addr().unwrap()),
        uses_starttls: false,
        ca_file: None,
        entry: LdapEntry::Named("uid=%u".to_owned()),
        name_attribute: None,
        rules: Arc::default(),
        limits: ServerLimits {
            // Without threads, all checks stay in the queue.
            concurrency: 0,
            queue_max: 20_000,
            ..limits()
        },
    };
    let ldap = with_surroundings(|around| LdapAuth::open(&config, around)).unwrap();
    let applicant = with_long_id();
    assert!(bytes_until_busy(|| ldap.authenticate(&applicant)) <= 64 << 20);
}
