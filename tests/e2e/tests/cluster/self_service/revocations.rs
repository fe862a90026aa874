//! Revocations outlive changes of authorities, and end sessions on request.

use bifrust_e2e::authority::{Authority, Issued};
use bifrust_e2e::{Connect, Publish, Version};
use serde_json::json;

use super::{Service, issue, proved};
use crate::registry::{NOT_AUTHORIZED, fails, run, until};

const HOST: &str = "acme.mqtt.test";

#[test]
fn put_delete_and_apply_keep_revocations() {
    let (service, root) = (Service::start(1), Authority::new("root"));
    let (acme, factory) = (service.tenant("acme"), root.below("factory", 200));
    let api = &service.operator;
    acme.register(&factory);
    acme.put("authorities/root", proved(api, "acme", &root));
    let devices = [1, 2].map(|serial| issue(&factory, "pump", serial).followed_by(&factory));
    let codes = || devices.each_ref().map(|it| service.device(HOST, it).err());
    for serial in [1, 2] {
        let list = json!({"revocation_list": factory.revoke(&[serial])});
        acme.put("authorities/devices", list);
    }
    assert_eq!(codes(), [Some(NOT_AUTHORIZED); 2]);
    let both = "ca set root --tenant acme --publish a --unset publish";
    fails(api, both, "", "both given and removed");
    let typo = "ca set rot --tenant acme --publish a";
    fails(api, typo, "", "no authority named rot");
    acme.put(
        "authorities/root",
        json!({"bind_client_id": true, "publish": ["a"]}),
    );
    let warning = acme.put("authorities/devices", json!({}))["warning"].to_string();
    assert!(
        warning.contains("devices of the authority root"),
        "{warning}"
    );
    let alone = issue(&factory, "pump", 3);
    for device in [issue(&factory, "pump", 4).followed_by(&factory), alone] {
        let refused = service.connect(0, HOST, Some(&device), &Connect::v5("other"));
        assert_eq!(refused.err(), Some(0x85));
    }
    let opened = json!({"bind_client_id": false, "publish": null, "subscribe": null});
    let warning = acme.put("authorities/root", opened)["warning"].to_string();
    assert!(warning.contains("no topic rules any more"), "{warning}");
    acme.delete("authorities/devices");
    assert_eq!(codes(), [Some(NOT_AUTHORIZED); 2]);
    let authorities = json!({"renamed": proved(api, "acme", &root)});
    let document = json!({"tenants": {"acme": {"authorities": authorities}}}).to_string();
    run(api, "apply --prune -f -", &document);
    run(api, "diff --exit-code --prune -f -", &document);
    assert_eq!(codes(), [Some(NOT_AUTHORIZED); 2]);
    run(
        api,
        "ca set renamed --tenant acme --unset kept_revocations",
        "",
    );
    assert_eq!(codes(), [None; 2]);
    let list = json!({"revocation_list": root.revoke(&[1, 2])});
    // Pruning has deleted the first key.
    service.tenant("acme").put("authorities/renamed", list);
    let document = json!({"tenants": {"acme": {"authorities": {}}}}).to_string();
    let changes = run(api, "diff -o json --prune --delete-data -f -", &document);
    assert!(changes.contains("its revocations end: 2"), "{changes}");

    run(api, "ca delete renamed --tenant acme", "");
    service.tenant("acme").register(&root);
    let codes = [1, 3].map(|serial| service.device(HOST, &issue(&root, "pump", serial)).err());
    assert_eq!(codes, [Some(NOT_AUTHORIZED), None]);
}

#[test]
fn a_revocation_or_ban_ends_sessions_on_request_but_not_that_of_a_renewed_certificate() {
    let (service, root) = (Service::start(3), Authority::new("root"));
    let (acme, api) = (service.tenant("acme"), &service.operator);
    acme.register(&root);
    let [stolen, renewed, banned] =
        [("pump", 1), ("pump", 2), ("valve", 3)].map(|(name, serial)| issue(&root, name, serial));
    let connect = |node, device: &Issued, id: &str| {
        service.connect(
            node,
            HOST,
            Some(device),
            &Connect::persistent(Version::V5, id),
        )
    };
    for node in 1..3 {
        until("the node has the authority", || {
            (service.connect(node, HOST, Some(&stolen), &Connect::v5(""))).is_ok()
        });
    }
    let mut own = connect(0, &stolen, "pump").unwrap();
    own.subscribe("jobs", 1);
    own.disconnect();
    connect(1, &renewed, "pump").unwrap().disconnect();
    connect(1, &stolen, "a").unwrap().disconnect();
    let mut thief = connect(2, &stolen, "b").unwrap();
    thief.publish(&Publish::new("jobs", "waits").qos(1));
    let _valve = connect(1, &banned, "c").unwrap();
    assert_eq!(connect(0, &banned, "a").err(), Some(NOT_AUTHORIZED));

    let list = json!({"revocation_list": root.revoke(&[1])});
    let shown = acme.put("authorities/devices?end_sessions=true", list);
    assert_eq!(shown["ended_sessions"], 2);
    connect(0, &banned, "a").unwrap().disconnect();
    let mut own = connect(2, &renewed, "pump").unwrap();
    assert_eq!(own.receive_texts(1), ["waits"]);

    let ban = "ban set b --all-tenants --end-sessions";
    fails(api, &format!("{ban} --network 10.0.0.1"), "", "no address");
    let told = run(api, &format!("{ban} --user valve"), "");
    assert!(told.contains("sessions ended: 2"), "{told}");
    own.ping();
    assert_eq!(api.list(&acme.path("clients")).len(), 1);
}
