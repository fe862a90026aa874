//! A model of how EMQX decides, which shares no code with the import. It works on the parts that a file is generated from.

use bifrust_model::{ClientId, ClientInfo, Protocol, Qos, TenantName};
use bifrust_plugin_api::Action;
use bifrust_providers::{Decision, TopicRole};
use proptest::prelude::*;
use proptest::sample::select;

use super::{Effect, Version, import};

#[derive(Clone, Debug)]
struct Request {
    user: &'static str,
    id: &'static str,
    is_inside: bool,
    publishes: bool,
    qos: u8,
    retain: bool,
    topic: String,
}

/// A part of a rule: its text, and the requests for which it holds.
type Part = (&'static str, fn(&Request) -> bool);

const CLIENTS: &[Part] = &[
    ("all", |_| true),
    ("all", |_| true),
    (r#"{user, "a"}"#, |it| it.user == "a"),
    (r#"{username, <<"ab">>}"#, |it| it.user == "ab"),
    (r#"{client, "b"}"#, |it| it.id == "b"),
    (r#"{clientid, {re, "^a"}}"#, |it| it.id.starts_with('a')),
    (r#"{username, {re, "^a$"}}"#, |it| {
        matches!(it.user, "a" | "a\n")
    }),
    (r#"{username, {re, "b$"}}"#, |it| it.user.ends_with('b')),
    (r#"{username, {re, "^(a|b)$"}}"#, |it| {
        matches!(it.user, "a" | "a\n" | "b")
    }),
    (r#"{username, {re, "^a.*$"}}"#, |it| {
        it.user.starts_with('a')
    }),
    (r#"{ipaddr, "10.0.0.0/8"}"#, |it| it.is_inside),
    (r#"{ipaddrs, ["192.0.2.1", "192.0.2.2"]}"#, |it| {
        !it.is_inside
    }),
    (r#"{client_attr, "site", "a"}"#, |it| it.id == "a"),
];

const ACTIONS: &[Part] = &[
    ("publish", |it| it.publishes),
    ("subscribe", |it| !it.publishes),
    ("all", |_| true),
    ("pubsub", |_| true),
    ("{publish, [{retain, true}]}", |it| {
        it.publishes && it.retain
    }),
    ("{subscribe, [{qos, [0, 2]}]}", |it| {
        !it.publishes && it.qos != 1
    }),
    ("{all, [{qos, 1}, {retain, false}]}", |it| {
        it.qos == 1 && !(it.publishes && it.retain)
    }),
];

#[derive(Clone, Debug)]
struct Rule {
    allows: bool,
    /// Indices into `CLIENTS`.
    clients: Vec<usize>,
    needs_all: bool,
    action: usize,
    /// Each with whether it is `{eq, …}`.
    topics: Vec<(String, bool)>,
}

impl Rule {
    fn text(&self) -> String {
        let clients = Vec::from_iter(self.clients.iter().map(|at| CLIENTS[*at].0)).join(", ");
        let who = match (self.clients.len(), self.needs_all) {
            (1, _) => clients,
            (_, true) => format!("{{'and', [{clients}]}}"),
            (_, false) => format!("{{'or', [{clients}]}}"),
        };
        let topic = |(text, is_eq): &(String, bool)| {
            if *is_eq {
                format!("{{eq, {text:?}}}")
            } else {
                format!("{text:?}")
            }
        };
        let topics = Vec::from_iter(self.topics.iter().map(topic)).join(", ");
        let effect = if self.allows { "allow" } else { "deny" };
        format!(
            "{{{effect}, {who}, {}, [{topics}]}}.\n",
            ACTIONS[self.action].0
        )
    }

    fn matches(&self, version: Version, request: &Request) -> bool {
        let mut clients = self.clients.iter().map(|at| CLIENTS[*at].1(request));
        let asked = Vec::from_iter(request.topic.split('/'));
        (if self.needs_all {
            clients.all(|it| it)
        } else {
            clients.any(|it| it)
        }) && ACTIONS[self.action].1(request)
            && self.topics.iter().any(|(text, is_eq)| {
                if *is_eq {
                    *text == request.topic
                } else {
                    levels_match(&asked, &levels(text, version, request))
                }
            })
    }
}

/// Version 4 replaces whole levels, and its values are never wildcards. Version 5 replaces text, and splits the result.
fn levels(filter: &str, version: Version, request: &Request) -> Vec<String> {
    if version == Version::V5 {
        let text = filter
            .replace("${clientid}", request.id)
            .replace("${username}", request.user);
        return text
            .replace("${zone}", "a/b")
            .split('/')
            .map(str::to_owned)
            .collect();
    }
    let value = |text: &str| {
        if matches!(text, "+" | "#") {
            "no level".to_owned()
        } else {
            text.to_owned()
        }
    };
    let level = |level: &str| match level {
        "%c" => value(request.id),
        "%u" => value(request.user),
        _ => level.to_owned(),
    };
    filter.split('/').map(level).collect()
}

/// EMQX treats the wildcards of a subscription as ordinary levels, and makes no exception for `$`.
fn levels_match(asked: &[&str], filter: &[String]) -> bool {
    match (asked, filter) {
        (_, [last]) if last == "#" => true,
        ([one, asked @ ..], [other, filter @ ..]) => {
            (other == one || other == "+") && levels_match(asked, filter)
        }
        _ => asked.is_empty() && filter.is_empty(),
    }
}

fn rules() -> impl Strategy<Value = Rule> {
    let filter = r"#|(a|b|\+|\$SYS|%c|\$\{clientid\})(/(a|b|\+|%u|\$\{username\}|a\$\{clientid\}|\$\{zone\})){0,2}(/#)?";
    let topics = prop::collection::vec((filter, prop::bool::weighted(0.15)), 1..4);
    let clients = prop::collection::vec(0..CLIENTS.len(), 1..3);
    (
        any::<bool>(),
        clients,
        any::<bool>(),
        0..ACTIONS.len(),
        topics,
    )
        .prop_map(|(allows, clients, needs_all, action, topics)| Rule {
            allows,
            clients,
            needs_all,
            action,
            topics,
        })
}

/// Topics and filters of up to three levels.
fn topics() -> Vec<String> {
    let mut all = Vec::from(["a", "b", "+", "$SYS", "%c", "#"].map(str::to_owned));
    for _ in 0..2 {
        let open = all.iter().filter(|it| !it.ends_with('#'));
        let longer = Vec::from_iter(
            open.flat_map(|it| ["a", "b", "ab", "+", "#"].map(|level| format!("{it}/{level}"))),
        );
        all.extend(longer);
    }
    all
}

fn requests() -> impl Strategy<Value = Request> {
    let names = || select(&["a", "a", "b", "b", "ab", "a/b", "+", "#", "$SYS"][..]);
    let user = prop_oneof![9 => names(), 1 => Just("a\n")];
    (user, names(), any::<[bool; 3]>(), 0..3u8, select(topics())).prop_map(
        |(user, id, [is_inside, publishes, retain], qos, topic)| {
            let publishes = publishes && !topic.contains(['+', '#']);
            Request {
                user,
                id,
                is_inside,
                publishes,
                qos,
                retain,
                topic,
            }
        },
    )
}

fn role_allows(role: &TopicRole, request: &Request) -> bool {
    let address = if request.is_inside {
        [10, 0, 0, 1]
    } else {
        [192, 0, 2, 2]
    };
    let client = ClientInfo::new(
        TenantName::new("t").unwrap(),
        Some(request.user.into()),
        ClientId::new(request.id).unwrap(),
        Some((address, 1).into()),
        Protocol::V5,
    );
    let (topic, qos, retain) = (
        request.topic.as_str(),
        Qos::from_level(request.qos).unwrap(),
        request.retain,
    );
    let action = if request.publishes {
        Action::Publish { topic, qos, retain }
    } else {
        Action::Subscribe { filter: topic, qos }
    };
    role.decide("emqx", &client, action)
        .is_some_and(Decision::is_allowed)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn the_role_allows_no_more_than_emqx_and_no_less_unless_the_report_says_so(
        rules in prop::collection::vec(rules(), 1..6),
        last in prop::option::of(any::<bool>()),
        version in select(&[Version::V4, Version::V5][..]),
        no_match in select(&[Effect::Allow, Effect::Deny][..]),
        requests in prop::collection::vec(requests(), 100),
    ) {
        let end = last.map_or("", |allows| if allows { "{allow, all}." } else { "{deny, all}." });
        let text = rules.iter().map(Rule::text).collect::<String>() + end;
        let (converted, report) = import(&text, Some(version), no_match).unwrap();
        let role = TopicRole::new(&converted, &[], &[], true).unwrap();
        for request in &requests {
            let first = rules.iter().find(|it| it.matches(version, request));
            let by_emqx = first.map(|it| it.allows).or(last).unwrap_or(no_match == Effect::Allow);
            let by_role = role_allows(&role, request);
            prop_assert!(by_emqx || !by_role, "{:?} gains with {:?} from\n{}", request, converted, text);
            let is_plain = !format!("{}{}", request.user, request.id).contains(['/', '+', '#', '\n'])
                && !request.topic.contains(['$', '+', '#']);
            let is_exact = is_plain && !report.contains("counterpart");
            prop_assert!(by_role == by_emqx || !is_exact, "{:?} loses with {:?} from\n{}", request, converted, text);
        }
    }
}
