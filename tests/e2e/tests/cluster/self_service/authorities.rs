//! Which tenant a certificate opens, and for how long.

use std::fs;
use std::sync::Arc;

use bifrust_e2e::authority::{Authority, Subject};
use bifrust_e2e::rules::{open_user, with_all_topics};
use bifrust_e2e::secure::{Options, Secure};
use bifrust_e2e::{Api, Client, Connect, Filter, Property, Publish, Version};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use serde_json::json;
use tempfile::NamedTempFile;

use super::{Admin, KEY, NO_HOST, SECRET, Service, issue, token};
use crate::registry::{NOT_AUTHORIZED, WRONG_PASSWORD, login, until};

#[test]
fn two_tenants_have_one_authority_only_while_the_operator_lists_it() {
    let (authority, listed) = (Authority::new("devices"), NamedTempFile::new().unwrap());
    fs::write(&listed, authority.pem()).unwrap();
    let mut service = Service::with(1, KEY, &format!("shared_ca_file = {:?}", listed.path()));
    let ([acme, other], device) = (
        ["acme", "other"].map(|it| service.tenant(it)),
        issue(&authority, "pump", 1),
    );
    acme.register(&authority);
    assert_eq!(service.device(NO_HOST, &device).err(), Some(WRONG_PASSWORD));
    other.register(&authority);
    assert_eq!(service.device(NO_HOST, &device).err(), Some(WRONG_PASSWORD));
    let _named = service
        .connect(
            0,
            NO_HOST,
            Some(&device),
            &Connect::v5("c").user("other/any"),
        )
        .unwrap();
    assert_eq!(other.get("clients/c")["user"], "pump");
    // Only its own list counts for a tenant.
    other.put(
        "authorities/devices",
        json!({"revocation_list": authority.revoke(&[1])}),
    );
    assert!(service.device("acme.mqtt.test", &device).is_ok());

    fs::write(&listed, Authority::new("another").pem()).unwrap();
    service.broker.kill_and_restart(0, |_| {});
    service.operator = Api::of(&service.broker);
    let acme = service.tenant("acme");
    assert_eq!(
        service.device("acme.mqtt.test", &device).err(),
        Some(WRONG_PASSWORD)
    );
    acme.expect_error(
        "authorities/devices",
        "another tenant has registered this CA too",
    );
    acme.put(
        "authorities/devices",
        json!({"revocation_list": authority.revoke(&[2])}),
    );
    service.operator.delete("/v1/tenants/other").ok();
    service.tenant("other");
    assert!(service.device("other.mqtt.test", &device).is_err());
    assert!(service.device(NO_HOST, &device).is_ok());
}

#[test]
fn an_intermediate_authority_and_its_root_do_not_share_devices_between_tenants() {
    let (service, root) = (Service::start(1), Authority::new("root"));
    let [acme, other] = ["acme", "other"].map(|it| service.tenant(it));
    let (early, late) = (root.below("early", 200), root.below("late", 201));
    acme.register(&early);
    other.register(&root);
    let words = "another tenant has registered the CA that has signed this one";
    acme.is_refused(
        "authorities/late",
        super::proved(&acme.api, "acme", &late),
        400,
        words,
    );
    acme.put(
        "authorities/renamed",
        super::proved(&acme.api, "acme", &early),
    );

    let [of_acme, of_other] = [&early, &late].map(|it| issue(it, "pump", 1).followed_by(it));
    for (device, own, foreign) in [(&of_acme, &acme, &other), (&of_other, &other, &acme)] {
        let at = |admin: &Admin| {
            service
                .device(&format!("{}.mqtt.test", admin.name), device)
                .err()
        };
        assert_eq!([at(own), at(foreign)], [None, Some(WRONG_PASSWORD)]);
        let _unnamed = service
            .connect(0, NO_HOST, Some(device), &Connect::v5("c"))
            .unwrap();
        assert_eq!(own.get("clients/c")["user"], "pump");
    }
}

#[test]
fn a_certificate_without_its_key_ends_the_handshake() {
    let (service, authority) = (Service::start(1), Authority::new("devices"));
    service.tenant("acme").register(&authority);
    let (chain, _) = issue(&authority, "pump", 1).identity();
    for is_old in [false, true] {
        let mut config = Secure::config(&Options {
            is_old,
            ..Options::default()
        })
        .unwrap();
        let (_, other) = issue(&authority, "pump", 2).identity();
        let key = config
            .crypto_provider()
            .key_provider
            .load_private_key(other)
            .unwrap();
        config.client_auth_cert_resolver = Arc::new(SingleCertAndKey::from(CertifiedKey::new(
            chain.clone(),
            key,
        )));
        // A client of TLS 1.3 learns it only with its next read.
        if let Ok(secure) = Secure::with_config(service.socket(0), config.into(), "acme.mqtt.test")
        {
            let mut client = Client::over(Box::new(secure), Version::V5);
            let _ = client.try_send(&Connect::v5("c").encode());
            assert_eq!(client.expect_refusal(), None);
        }
    }
}

#[test]
fn a_certificate_that_no_authority_has_verified_names_no_user_to_the_operators_chain() {
    let service = Service::with(
        1,
        KEY,
        "[tenants.pinned]\nauth = [\"certificate\", \"password\"]",
    );
    let (pinned, authority) = (service.tenant("pinned"), Authority::new("devices"));
    pinned.put("users/pump", open_user("secret"));
    pinned.register(&authority);
    for (host, name) in [("pinned.mqtt.test", "pump"), (NO_HOST, "pinned/pump")] {
        let device = issue(&authority, name, 1);
        assert_eq!(service.device(host, &device).err(), Some(WRONG_PASSWORD));
        assert!(
            service
                .connect(0, host, Some(&device), &login("", name, "secret"))
                .is_ok()
        );
    }
}

#[test]
fn a_list_revokes_a_device_or_all_below_an_intermediate_authority() {
    let (service, root) = (Service::start(1), Authority::new("root"));
    let (acme, factory) = (service.tenant("acme"), root.below("factory", 200));
    acme.register(&root);
    acme.put("users/bob", open_user("secret"));
    acme.put("chain", json!({"methods": ["password", "certificate"]}));
    let devices = [
        issue(&factory, "a", 1),
        issue(&factory, "b", 2),
        issue(&root, "c", 1),
    ]
    .map(|it| it.followed_by(&factory));
    let [mut a, mut b, mut c] = devices
        .each_ref()
        .map(|it| service.device(NO_HOST, it).unwrap());
    acme.put(
        "authorities/devices",
        json!({"revocation_list": factory.revoke(&[1])}),
    );
    a.expect_disconnect(NOT_AUTHORIZED);
    b.ping();
    let both = acme.put(
        "authorities/devices",
        json!({"revocation_list": factory.revoke(&[1]) + &root.revoke(&[200])}),
    );
    assert_eq!(both["facts"]["revoked"], 2);
    b.expect_disconnect(NOT_AUTHORIZED);
    c.ping();
    let with_password = service.connect(
        0,
        NO_HOST,
        Some(&devices[1]),
        &login("", "acme/bob", "secret"),
    );
    assert_eq!(with_password.err(), Some(NOT_AUTHORIZED));
    acme.expect_error("authorities/devices", "is revoked");
    acme.is_refused(
        "authorities/devices",
        json!({"certificate": root.pem().replace('\n', "\r\n"), "revocation_list": factory.revoke(&[1])}),
        400,
        "lacks the list of CN=root",
    );
    acme.put(
        "authorities/factory",
        super::proved(&acme.api, "acme", &factory),
    );
    assert_eq!(
        service.device(NO_HOST, &issue(&factory, "alone", 3)).err(),
        Some(NOT_AUTHORIZED)
    );
    let expired = root.issue(&Subject {
        common_name: "old",
        is_expired: true,
        ..Subject::default()
    });
    assert!(service.device("acme.mqtt.test", &expired).is_err());
    acme.expect_error("authorities/devices", "expired");
    acme.register(&Authority::new("root"));
    c.expect_disconnect(NOT_AUTHORIZED);
}

#[test]
fn an_intermediate_authority_with_the_name_of_its_root_can_be_revoked() {
    let (service, root) = (Service::start(1), Authority::new("devices"));
    let (acme, next) = (service.tenant("acme"), root.below("devices", 200));
    acme.register(&root);
    let device = issue(&next, "pump", 1).followed_by(&next);
    let mut client = service.device(NO_HOST, &device).unwrap();
    acme.put(
        "authorities/devices",
        json!({"revocation_list": root.revoke(&[200])}),
    );
    client.expect_disconnect(NOT_AUTHORIZED);
    assert_eq!(service.device(NO_HOST, &device).err(), Some(NOT_AUTHORIZED));
    until("the refusal is among the problems of its tenant", || {
        service
            .operator
            .get(&acme.path("problems"))
            .text()
            .contains("is revoked")
    });
}

#[test]
fn changed_rules_apply_to_connected_devices() {
    let (service, authority) = (Service::start(1), Authority::new("devices"));
    let acme = service.tenant("acme");
    acme.register(&authority);
    acme.put("authorities/devices", json!({"publish": ["$other"]}));
    let mut device = service
        .device(NO_HOST, &issue(&authority, "pump", 1))
        .unwrap();
    device.subscribe("#", 1);
    // The connection remembers the permission for its last topic.
    let publish = |device: &mut Client, topic| device.publish(&Publish::new(topic, "").qos(1));
    for _ in 0..3 {
        assert_ne!(publish(&mut device, "$other"), NOT_AUTHORIZED);
    }
    acme.put(
        "authorities/devices",
        json!({"publish": ["own/%u"], "subscribe": []}),
    );
    until("the rules apply", || {
        publish(&mut device, "$other") == NOT_AUTHORIZED
    });
    assert_ne!(publish(&mut device, "own/pump"), NOT_AUTHORIZED);
    device.expect_silence();
    assert_eq!(
        device.subscribe_all(&[Filter::new("own/pump", 1)]),
        [NOT_AUTHORIZED]
    );
}

#[test]
fn a_revoked_certificate_also_fails_enhanced_authentication() {
    let (service, authority) = (Service::start(1), Authority::new("devices"));
    let acme = service.tenant("acme");
    acme.register(&authority);
    acme.put(
        "authorities/devices",
        json!({"revocation_list": authority.revoke(&[1])}),
    );
    acme.put(
        "methods/tokens",
        with_all_topics(json!({"kind": "jwt", "secret": SECRET})),
    );
    let connect = Connect::v5("")
        .property(Property::AuthMethod("JWT".into()))
        .property(Property::AuthData(token(SECRET, json!({})).into()));
    let codes = [1, 2].map(|serial| {
        service
            .connect(
                0,
                "acme.mqtt.test",
                Some(&issue(&authority, "pump", serial)),
                &connect,
            )
            .err()
    });
    assert_eq!(codes, [Some(NOT_AUTHORIZED), None]);
}
