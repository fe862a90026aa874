//! Operators list, inspect and steer clients through the API and the command line, from any node.

mod actions;
mod bifromq;
mod lists;
mod nodes;
mod subscriptions;

use std::thread;
use std::time::{Duration, Instant};

use bifrust_e2e::api::encoded;
use bifrust_e2e::client::PATIENCE;
use bifrust_e2e::{Api, Broker, Client, Connect, Version};
use serde_json::Value;

/// Each scenario has a tenant of its own.
const SCENARIOS: &[fn(&Site<'_>)] = &[
    lists::filters_select_clients,
    lists::any_client_id_can_be_named,
    lists::paging_under_change_neither_skips_nor_repeats,
    lists::a_client_is_shown_with_its_session,
    lists::slow_subscribers_come_longest_queue_first,
    lists::bad_requests_are_explained,
    actions::a_kicked_client_is_told_why_and_its_will_is_sent,
    actions::an_ended_session_is_gone,
    actions::only_idle_sessions_end,
    actions::commands_use_the_api,
    subscriptions::a_connected_client_is_subscribed_and_unsubscribed,
    subscriptions::a_stored_session_is_subscribed_and_unsubscribed,
    subscriptions::changes_race_with_the_client,
    subscriptions::those_of_a_tenant_are_listed_in_pages,
    bifromq::sessions_are_shown,
    bifromq::clients_are_killed_and_sessions_expired,
    bifromq::connected_clients_are_subscribed,
];

#[test]
fn on_one_node() {
    run_scenarios(1);
}

#[test]
fn on_three_nodes() {
    run_scenarios(3);
}

fn run_scenarios(nodes: usize) {
    let broker = Broker::builder().nodes(nodes).start();
    for (number, scenario) in SCENARIOS.iter().enumerate() {
        scenario(&Site {
            broker: &broker,
            api: Api::at(broker.api_of(number % nodes)),
            tenant: format!("t{number}"),
        });
    }
}

/// A tenant of a broker, and the API of one of its nodes. Clients connect to any node.
struct Site<'a> {
    broker: &'a Broker,
    api: Api,
    tenant: String,
}

impl Site<'_> {
    /// Connects as the user `ada`.
    fn connect(&self, connect: &Connect) -> Client {
        self.connect_as("ada", connect)
    }

    fn connect_as(&self, user: &str, connect: &Connect) -> Client {
        let connect = connect.clone().user(format!("{}/{user}", self.tenant));
        self.broker.connect(&connect)
    }

    /// Leaves a stored session with these subscriptions.
    fn store(&self, id: &str, filters: &[&str]) {
        let mut client = self.connect(&kept(id));
        (filters.iter()).for_each(|filter| client.subscribe(filter, 1));
        client.disconnect();
        self.wait_away(id);
    }

    /// The broker closes a connection before it has stored its end.
    fn wait_away(&self, id: &str) {
        wait_for("the end of a connection", || {
            self.show(id)["connected"] == false
        });
    }

    fn path(&self, rest: &str) -> String {
        format!("/v1/tenants/{}/{rest}", self.tenant)
    }

    fn path_of(&self, id: &str, rest: &str) -> String {
        self.path(&format!("clients/{}{rest}", encoded(id)))
    }

    fn show(&self, id: &str) -> Value {
        self.api.get(&self.path_of(id, "")).ok()
    }

    /// The client ids in all pages of a list.
    fn ids(&self, rest: &str) -> Vec<String> {
        members(&self.api.list(&self.path(rest)), "client_id")
    }
}

fn kept(id: &str) -> Connect {
    Connect::persistent(Version::V5, id)
}

fn members(items: &[Value], name: &str) -> Vec<String> {
    let text = |item: &Value| item[name].as_str().expect("a text").to_owned();
    items.iter().map(text).collect()
}

#[track_caller]
fn wait_for(what: &str, mut is_so: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !is_so() {
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        thread::sleep(Duration::from_millis(10));
    }
}

/// Checks the members of `actual` that `expected` has.
#[track_caller]
fn assert_has(actual: &Value, expected: &Value) {
    for (name, value) in expected.as_object().expect("an object") {
        assert_eq!(&actual[name], value, "{name} in {actual:#}");
    }
}
