//! Each setting works in the config, the API and the commands.

use bifrust_e2e::Api;
use bifrust_model::{SettingRow, SettingTakes, Settings};
use serde_json::{Value, json};

use super::*;

fn has_origin(client: &Client) -> bool {
    let property = Property::User("bifrust-origin".to_owned(), "true".to_owned());
    client.connack.has(&property)
}

pub(super) fn origin(tenant: &Tenant<'_>) {
    assert!(has_origin(&tenant.client(Version::V5)));
}

pub(super) fn bound_ids(tenant: &Tenant<'_>) {
    assert_eq!(tenant.refuse(Connect::v5("other")), 0x85);
    tenant.connect(Connect::v5("user"));
}

pub(super) fn user_connections(tenant: &Tenant<'_>) {
    let _first = tenant.client(Version::V5);
    assert_eq!(tenant.refuse(Connect::v5("second")), 0x97);
}

fn expect_an_hour(client: &mut Client) {
    let publish = client.receive();
    let has = |seconds| publish.properties.has(&Property::MessageExpiry(seconds));
    assert!((3000..=3600).any(has), "{publish:?}");
}

pub(super) fn queued_expiry(tenant: &Tenant<'_>) {
    let connect = Connect::persistent(Version::V5, "away");
    let mut away = tenant.connect(connect.clone());
    away.subscribe("a", 1);
    away.disconnect();
    let publish = Publish::new("a", "b").qos(1);
    tenant.client(Version::V5).publish(&publish);
    expect_an_hour(&mut tenant.connect(connect));
}

pub(super) fn retained_expiry(tenant: &Tenant<'_>) {
    let mut client = tenant.client(Version::V5);
    client.publish(&Publish::new("a", "b").qos(1).retain());
    client.subscribe("a", 1);
    expect_an_hour(&mut client);
}

fn default_of(row: &SettingRow) -> Value {
    json!((row.get)(&Settings::default()))
}

/// A valid value other than the default. Together, these values do not contradict each other.
fn other_value(row: &SettingRow) -> Value {
    let default = default_of(row);
    match &row.known.takes {
        SettingTakes::Switch => json!(default == false),
        SettingTakes::Number(range) if default == *range.end() => json!(range.end() - 1),
        SettingTakes::Number(_) => json!(default.as_u64().expect("a number") + 1),
        SettingTakes::Limit(range) => json!(range.end()),
        SettingTakes::Word(words) => json!(words.iter().find(|it| default != **it)),
    }
}

#[track_caller]
fn expect_all(api: &Api, layer: &str, value: fn(&SettingRow) -> Value) {
    let shown = api.list("/v1/tenants/acme/settings");
    assert_eq!(shown.len(), SettingRow::all().len());
    for (shown, row) in shown.iter().zip(SettingRow::all()) {
        assert_eq!(
            [&shown["name"], &shown["value"], &shown["layer"]],
            [&json!(row.known.name), &value(row), &json!(layer)]
        );
    }
}

#[test]
fn the_config_sets_each_setting_and_a_command_overrides_it() {
    let builder = (SettingRow::all().iter()).fold(Broker::builder(), |builder, row| {
        builder.setting(row.known.name, other_value(row))
    });
    let broker = builder.start();
    let api = Api::of(&broker);
    assert_eq!(api.cli(&["tenant", "create", "acme"], "").code, 0);
    expect_all(&api, "config", other_value);

    let flag = |row: &SettingRow| format!("--setting={}={}", row.known.name, default_of(row));
    let flags: Vec<_> = SettingRow::all().iter().map(flag).collect();
    let mut command = vec!["tenant", "set", "acme"];
    command.extend(flags.iter().map(String::as_str));
    let output = api.cli(&command, "");
    assert_eq!(output.code, 0, "{output:?}");
    expect_all(&api, "registry", default_of);
}

#[test]
fn a_command_takes_none_for_a_duration() {
    let broker = Broker::start();
    let setting = "--setting=MaxQueuedExpirySeconds=none";
    let output = Api::of(&broker).cli(&["tenant", "create", "acme", setting], "");
    assert_eq!(output.code, 0, "{output:?}");
}
