//! The texts of `/metrics` and `/readyz`. Names of routes have no character that needs an escape.

use std::fmt::{Display, Write as _};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bifrust_text::escape::printable;

use super::{Fate, Flow, Part, Route};

/// A line for each part that does not work, with the cause.
pub(crate) fn troubles(routes: &[Arc<Route>]) -> String {
    lines_of_troubles(routes, true)
}

/// A cause may name topic filters, users and servers, so only this machine gets it.
pub(super) fn lines_of_troubles(routes: &[Arc<Route>], has_causes: bool) -> String {
    let mut text = String::new();
    for route in routes {
        for (part, why) in route.troubles.lock().iter() {
            let why = if has_causes {
                why.as_str()
            } else {
                "does not work; the log says why"
            };
            let _ = writeln!(
                text,
                "route {}, {}: {}",
                route.name,
                part.name(),
                printable(why)
            );
        }
    }
    text
}

/// All metrics in Prometheus' text format.
pub(super) fn metrics(routes: &[Arc<Route>]) -> String {
    let of_routes = || {
        routes
            .iter()
            .map(|route| (format!("route=\"{}\"", route.name), route))
    };
    let of_flows = || {
        of_routes().flat_map(|(labels, route)| {
            let all: [(_, &Flow); 2] = [("out", &route.outward), ("in", &route.inward)];
            let present = all
                .into_iter()
                .zip(route.directions)
                .filter(|(_, is_there)| *is_there);
            present.map(move |((name, flow), _)| (format!("{labels},direction=\"{name}\""), flow))
        })
    };
    let mut text = Text::default();
    let version = concat!("version=\"", env!("CARGO_PKG_VERSION"), "\"");
    text.add("build_info", "Always 1.", [(version.to_owned(), 1)]);
    text.add(
        "route_up",
        "1 while all parts of the route work.",
        of_routes().map(|(labels, route)| (labels, u8::from(route.troubles.lock().is_empty()))),
    );
    text.add(
        "messages_total",
        "Messages that were acknowledged, by what became of them.",
        of_flows().flat_map(|(labels, flow)| {
            let counts = Fate::NAMES.into_iter().zip(&flow.messages);
            counts.map(move |(fate, count)| {
                (format!("{labels},result=\"{fate}\""), count.load(Relaxed))
            })
        }),
    );
    let age = |flow: &Flow| {
        flow.oldest
            .lock()
            .and_then(|it| it.elapsed().ok())
            .unwrap_or_default()
    };
    text.add(
        "backlog_seconds",
        "Age of the oldest message that the target has not acknowledged.",
        of_flows().map(|(labels, flow)| (labels, age(flow).as_secs_f32())),
    );
    text.add(
        "backlog_messages",
        "Messages in the queue of the route's session at the source.",
        of_routes().filter_map(|(labels, route)| Some((labels, (*route.backlog.lock())?))),
    );
    text.add(
        "failures_total",
        "Connections that ended, and attempts that failed.",
        of_routes().flat_map(|(labels, route)| {
            let counts = Part::ALL.into_iter().zip(&route.failures);
            counts.map(move |(part, count)| {
                (
                    format!("{labels},part=\"{}\"", part.name()),
                    count.load(Relaxed),
                )
            })
        }),
    );
    text.add(
        "sessions_lost_total",
        "Times that a broker no longer had the route's session.",
        of_routes().map(|(labels, route)| (labels, route.sessions_lost.load(Relaxed))),
    );
    text.add(
        "sessions_missing_at_start",
        "Sessions of the route that a broker did not have when this process first connected.",
        of_routes().map(|(labels, route)| (labels, route.sessions_missing.load(Relaxed))),
    );
    text.add(
        "origin",
        "1 if the source adds the origin to the route's messages.",
        of_routes().map(|(labels, route)| (labels, u8::from(route.has_origin.load(Relaxed)))),
    );
    text.0
}

#[derive(Default)]
struct Text(String);

impl Text {
    fn add(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (String, impl Display)>,
    ) {
        let kind = if name.ends_with("_total") {
            "counter"
        } else {
            "gauge"
        };
        let name = format!("bifrust_connect_{name}");
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
        for (labels, value) in series {
            let _ = writeln!(self.0, "{name}{{{labels}}} {value}");
        }
    }
}
