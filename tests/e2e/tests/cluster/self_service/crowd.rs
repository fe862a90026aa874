//! Many tenants whose authorities and devices all have the same names. `BIFRUST_AUTHORITIES=10000` also checks the cost of a
//! handshake and the memory of a tenant.

use std::sync::Arc;
use std::time::Duration;

use bifrust_e2e::Connect;
use bifrust_e2e::authority::{Authority, Issued, Subject};
use bifrust_e2e::secure::{Options, Secure};
use rustls::NamedGroup;
use rustls::client::{
    ClientSessionMemoryCache, ClientSessionStore, Resumption, Tls12ClientSessionValue,
    Tls13ClientSessionValue,
};
use rustls::pki_types::ServerName;
use serde_json::{Map, json};

use super::{NO_HOST, Service, greet, proved};
use crate::registry::WRONG_PASSWORD;
use crate::registry::scale::memory;

const NAME: &str = "devices";

fn host(number: usize) -> String {
    format!("t{number}.mqtt.test")
}

/// Creates the tenants `t0`, `t1` and so on. Each device's subject names `t0`.
fn populate(service: &Service, count: usize) -> Vec<(Authority, Issued)> {
    let subject = Subject {
        common_name: "t0/pump",
        organization: Some("t0"),
        serial: 1,
        ..Subject::default()
    };
    let (mut all, mut tenants) = (Vec::new(), Map::new());
    for number in 0..count {
        let (authority, name) = (Authority::new(NAME), format!("t{number}"));
        tenants.insert(
            name.clone(),
            json!({"authorities": {NAME: proved(&service.operator, &name, &authority)}}),
        );
        let device = authority.issue(&subject);
        all.push((authority, device));
        // On a busy machine, a larger request can outlast the wait for its answer.
        if tenants.len() == (count / 20).max(40) || number + 1 == count {
            (service.operator.post(
                "/v1/state/apply",
                &json!({"tenants": std::mem::take(&mut tenants)}),
            ))
            .ok();
        }
    }
    all
}

#[test]
fn no_certificate_opens_another_tenant() {
    let asked = std::env::var("BIFRUST_AUTHORITIES")
        .ok()
        .map(|it| it.parse().unwrap());
    let (mut service, count) = (Service::start(1), asked.unwrap_or(200));
    let empty = memory(&service.broker);
    let all = populate(&service, count);
    let entered = memory(&service.broker);
    assert!(service.broker.terminate().success());
    service.broker.restart();
    service.operator = bifrust_e2e::Api::of(&service.broker);
    let [entered, idle] =
        [entered, memory(&service.broker)].map(|it| it.saturating_sub(empty) / count as u64);
    imitate(&service, &all[1]);
    resume(&service, &all[1].1);
    for (number, (_, device)) in all.iter().enumerate() {
        for host in [host(number).as_str(), NO_HOST] {
            let id = format!("{number}-{host}");
            let _client = service
                .connect(0, host, Some(device), &Connect::v5(&id))
                .unwrap();
            service
                .operator
                .get(&format!("/v1/tenants/t{number}/clients/{id}"))
                .ok();
        }
        let next = (number + 1) % count;
        assert_eq!(
            service.device(&host(next), device).err(),
            Some(WRONG_PASSWORD)
        );
        assert!(
            service
                .connect(
                    0,
                    NO_HOST,
                    Some(device),
                    &Connect::v5("").user(format!("t{next}/pump"))
                )
                .is_err()
        );
    }
    if asked.is_some() {
        let ratios = [true, false].map(|has_host| handshake_ratio(&service, &all, has_host));
        eprintln!(
            "{count} tenants take {entered} bytes each, and {idle} after a start; handshakes cost {ratios:.2?}"
        );
        assert!(idle <= 8 << 10 && ratios.iter().all(|it| *it <= 1.2));
    }
}

/// Another tenant offers all that it can know of the authority of `t1`.
fn imitate(service: &Service, (authority, device): &(Authority, Issued)) {
    let (thief, lookalike) = (service.tenant("thief"), authority.lookalike(NAME));
    let (original, own) = (
        proved(&service.operator, "t1", authority),
        proved(&thief.api, "thief", &lookalike),
    );
    for proof in [
        &json!(null),
        &original["proof"],
        &json!(device.cert),
        &original["certificate"],
        &own["proof"],
    ] {
        thief.is_refused(
            "authorities/stolen",
            json!({"certificate": authority.pem(), "proof": proof}),
            400,
            "proof: ",
        );
    }
    for number in 0..10 {
        thief.put(&format!("authorities/a{number}"), own.clone());
    }
    // Text that the check of the proof skips must not become part of what is stored.
    let stolen: String = authority
        .pem()
        .lines()
        .filter(|it| !it.starts_with('-'))
        .collect();
    let hiding = lookalike
        .pem()
        .replacen('\n', &format!("\nComment: {stolen}\n"), 1)
        + "PRIVATE KEY";
    assert_eq!(
        thief.put("authorities/a1", json!({"certificate": hiding}))["fields"]["certificate"],
        lookalike.pem()
    );
    thief.is_refused(
        "authorities/a0",
        json!({"certificate": authority.pem()}),
        400,
        "proof: ",
    );
    thief.put(
        "authorities/a0",
        json!({"revocation_list": lookalike.revoke(&[1])}),
    );
    let forged = super::issue(&lookalike, "t0/pump", 2)
        .followed_by(&lookalike)
        .followed_by(authority);
    assert!(
        service.device(&host(1), &forged).is_err() && service.device(NO_HOST, &forged).is_err()
    );
}

/// A device of `t1` offers each session that it has to the next host. The tenant `plain` has no authority.
fn resume(service: &Service, device: &Issued) {
    for is_old in [false, true] {
        let mut config = Secure::config(&Options {
            identity: Some(device),
            is_old,
            ..Options::default()
        })
        .expect("a config");
        config.resumption =
            Resumption::store(Arc::new(OneStore(ClientSessionMemoryCache::new(64))));
        let config = Arc::new(config);
        let visit = |host: &str| {
            let secure =
                Secure::with_config(service.socket(0), config.clone(), host).expect("a handshake");
            (secure.is_resumed(), greet(secure, &Connect::v5("")).is_ok())
        };
        let plain = "plain.mqtt.test";
        assert_eq!([plain, plain].map(visit), [(false, false), (true, false)]);
        assert_eq!(
            ["other.mqtt.test", &host(2), plain]
                .map(visit)
                .map(|it| it.0),
            [false; 3]
        );
        for first in [host(1).as_str(), NO_HOST] {
            assert_eq!(
                [first, first, &host(2)].map(visit),
                [(false, true), (false, true), (false, false)]
            );
        }
    }
}

/// The node's processor time for handshakes with CONNECT, relative to a node with one tenant. The two take turns.
fn handshake_ratio(service: &Service, all: &[(Authority, Issued)], has_host: bool) -> f64 {
    let alone = Service::start(1);
    let one = populate(&alone, 1);
    let mut times = [Duration::ZERO; 2];
    for round in 0..10 {
        for (time, (service, all)) in times.iter_mut().zip([(service, all), (&alone, &one)]) {
            let before = service.broker.processor_time();
            for number in (0..1000).map(|it| (round * 1000 + it) % all.len()) {
                let host = if has_host {
                    host(number)
                } else {
                    NO_HOST.to_owned()
                };
                service
                    .device(&host, &all[number].1)
                    .expect("its own tenant")
                    .disconnect();
            }
            *time += service.broker.processor_time() - before;
        }
    }
    eprintln!("10,000 handshakes took {times:?}");
    times[0].div_duration_f64(times[1])
}

/// Offers a session to any host.
#[derive(Debug)]
struct OneStore(ClientSessionMemoryCache);

fn any() -> ServerName<'static> {
    ServerName::try_from("any").expect("a name")
}

impl ClientSessionStore for OneStore {
    fn set_kx_hint(&self, _: ServerName<'static>, _: NamedGroup) {}

    fn kx_hint(&self, _: &ServerName<'_>) -> Option<NamedGroup> {
        None
    }

    fn set_tls12_session(&self, _: ServerName<'static>, value: Tls12ClientSessionValue) {
        self.0.set_tls12_session(any(), value);
    }

    fn tls12_session(&self, _: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        self.0.tls12_session(&any())
    }

    fn remove_tls12_session(&self, _: &ServerName<'static>) {
        self.0.remove_tls12_session(&any());
    }

    fn insert_tls13_ticket(&self, _: ServerName<'static>, value: Tls13ClientSessionValue) {
        self.0.insert_tls13_ticket(any(), value);
    }

    fn take_tls13_ticket(&self, _: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.0.take_tls13_ticket(&any())
    }
}
