//! `bifrust-connect sessions`: creates the sessions that a config needs, and reports those that it no longer uses.

mod api;
mod upkeep;

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use bifrust_mqtt_codec::{Qos, Subscription, SubscriptionOptions};
use bifrust_text::escape::printable;
use serde_json::{Value, json};

use self::api::Api;
pub(crate) use self::upkeep::start_upkeep;
use crate::config::{Config, Route};
use crate::link::NO_ORIGIN;
use crate::route::subscriptions;

/// The API adds at most this many subscriptions in one request.
const SUBSCRIPTIONS_MAX: usize = 100;

#[derive(clap::Args, Debug)]
pub(crate) struct Options {
    /// A file with a key of BifRust's API, in place of source.api_key_file. Limits above those of the tenant need an admin
    /// key for all tenants
    #[arg(long, value_name = "FILE")]
    api_key_file: Option<PathBuf>,
    /// The user that the sessions belong to, if it is not source.user: for example, the one in the connector's certificate
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// The most messages in each session [default: as many as the tenant and the broker's disk allow]
    #[arg(long, value_name = "N")]
    max_messages: Option<u32>,
    /// The most bytes in each session [default: as many as the tenant and the broker's disk allow]
    #[arg(long, value_name = "N")]
    max_bytes: Option<u64>,
}

/// The subscriptions of each session that the routes need, by client id.
type Wanted = BTreeMap<String, Vec<Subscription>>;

/// The client id of the session that keeps the dead letters of `route`. Routes with the same topic for them share one.
pub(crate) fn letters_id(route: &Route, all: &[Route]) -> String {
    let sharing = all
        .iter()
        .filter(|it| it.dead_letter_topic == route.dead_letter_topic);
    sharing
        .map(Route::letters_id)
        .min()
        .unwrap_or_else(|| route.letters_id())
}

fn add_wanted(routes: &[Route], wanted: &mut Wanted) {
    for route in routes {
        if !route.outward.is_empty() && !route.has_clean_session {
            wanted.insert(
                route.client_id.clone(),
                subscriptions(route, &route.outward, &route.name, false),
            );
        }
        if !route.may_discard {
            let subscription = Subscription {
                filter: route.dead_letter_topic.as_str().into(),
                options: SubscriptionOptions::with_qos(Qos::AtLeastOnce),
            };
            wanted.insert(letters_id(route, routes), vec![subscription]);
        }
    }
}

pub(crate) fn run(file: &Path, instances: &[String], options: &Options) -> anyhow::Result<()> {
    let config = Config::load(file, instances.first().map(String::as_str))?;
    let mut wanted = Wanted::new();
    add_wanted(&config.routes, &mut wanted);
    for instance in instances.iter().skip(1) {
        add_wanted(&Config::load(file, Some(instance))?.routes, &mut wanted);
    }
    let user = options
        .user
        .as_deref()
        .or_else(|| config.source.broker.user_name());
    anyhow::ensure!(
        user.is_some() || !config.source.has_certificate,
        "the connector logs in with a certificate; name its user with --user, because only that user can open the sessions"
    );
    let mut command = Command {
        api: Api::new(&config.source, options.api_key_file.as_deref())?,
        user,
        options,
        out: std::io::stdout().lock(),
    };
    // Every session is attempted, so that one wrong rule does not leave the other routes without theirs.
    let mut failed = 0;
    for (id, subscriptions) in &wanted {
        if let Err(error) = command.create(id, subscriptions, &config.routes) {
            eprintln!("error: {}", printable(&format!("{id}: {error:#}")));
            failed += 1;
        }
    }
    anyhow::ensure!(
        failed == 0,
        "{failed} of {} sessions could not be set up",
        wanted.len()
    );
    command.report_left_over(file, &config.routes, &wanted)
}

struct Command<'a, W> {
    api: Api,
    user: Option<&'a str>,
    options: &'a Options,
    out: W,
}

impl<W: Write> Command<'_, W> {
    fn say(&mut self, line: &str) -> anyhow::Result<()> {
        Ok(writeln!(self.out, "{}", printable(line))?)
    }

    fn create(
        &mut self,
        id: &str,
        subscriptions: &[Subscription],
        routes: &[Route],
    ) -> anyhow::Result<()> {
        let before = self.api.client(id)?;
        // A bridge gets the retained messages only for a subscription that it makes itself.
        let is_left_to_route = before.is_none()
            && routes.iter().any(|it| {
                it.client_id == id
                    && it.bridge().is_some()
                    && it.share.is_none()
                    && !it.copies_retained()
            });
        let needs_origin = (routes.iter()).any(|it| it.client_id == id && it.needs_origin());
        for part in subscriptions.chunks(SUBSCRIPTIONS_MAX) {
            // The API refuses origins unless the tenant records them.
            match self.api.put_session(id, &self.session(part, true)) {
                Err(error) if error.to_string().contains("MessageOrigin") => {
                    anyhow::ensure!(!needs_origin, NO_ORIGIN);
                    self.api.put_session(id, &self.session(part, false))
                }
                result => result,
            }?;
        }
        let done = if before.is_some() {
            "updated"
        } else {
            "created"
        };
        self.say(&format!(
            "{id}: {done}; it refuses publishers while it is full"
        ))?;
        if is_left_to_route {
            self.say(&format!("{id}: with resend_retained = false, the route does not copy the retained messages that exist now"))?;
        }
        for filter in before.iter().flat_map(filters) {
            if subscriptions.iter().all(|it| it.filter != filter) {
                self.api.remove_subscription(id, filter)?;
                self.say(&format!(
                    "{id}: removed the subscription {filter}, which the config no longer has"
                ))?;
            }
        }
        Ok(())
    }

    fn session(&self, subscriptions: &[Subscription], has_origin: bool) -> Value {
        let subscription = |Subscription { filter, options }: &Subscription| {
            json!({
                "filter": &**filter, "qos": options.qos as u8, "retain_as_published": options.retain_as_published,
                "retain_handling": 2, "origin": has_origin,
            })
        };
        json!({
            "user": self.user,
            "subscriptions": Vec::from_iter(subscriptions.iter().map(subscription)),
            "limits": {
                "queued_messages": self.options.max_messages, "queued_bytes": self.options.max_bytes, "refuse_publishers": true,
            },
        })
    }

    fn report_left_over(
        &mut self,
        file: &Path,
        routes: &[Route],
        wanted: &Wanted,
    ) -> anyhow::Result<()> {
        let is_own = |user: Option<&str>| user == self.user;
        for (id, client) in unwanted(&self.api, is_own, routes, wanted)? {
            let (is_connected, queued) = (client["connected"] == true, queued(&client));
            let has_filters = filters(&client).next().is_some();
            // Turning `share` on or off gives a route new sessions. Those that it had before would fill up.
            let is_replaced_by = |route: &&Route| match route.share {
                Some(_) => route.common_id == id,
                None => {
                    id.starts_with(&format!("{}-", route.common_id))
                        && filters(&client).any(|it| group_of(it) == Some(&route.name))
                }
            };
            let replaced = routes.iter().find(is_replaced_by);
            match replaced {
                Some(_) if is_connected => {
                    self.say(&format!("{id}: a process with the earlier config still uses this session; stop it, and run this command again"))?;
                    continue;
                }
                Some(_) => {
                    filters(&client)
                        .try_for_each(|filter| self.api.remove_subscription(&id, filter))?;
                    self.say(&format!("{id}: left over, with {queued} messages; it gets no new ones, because the route has other sessions now"))?;
                }
                None if is_connected || queued == 0 && !has_filters => continue,
                None => {
                    let danger = if has_filters {
                        "; it still gets messages, and may refuse publishers when it is full"
                    } else {
                        ""
                    };
                    self.say(&format!("{id}: left over, with {queued} messages, unless another config or --instance uses it{danger}"))?;
                }
            }
            if queued > 0 {
                let owner =
                    replaced.or_else(|| routes.iter().rfind(|it| id.starts_with(&it.common_id)));
                let (route, file) = (owner.map_or("ROUTE", |it| &it.name), file.display());
                self.say(&format!("    deliver its messages: bifrust-connect replay {route} --session {id} --config {file}"))?;
            }
            let tenant = self.api.tenant().to_owned();
            self.say(&format!("    end it, which deletes the messages that it still has: bifrust client kick {id} --tenant {tenant} --end-session"))?;
        }
        Ok(())
    }
}

/// The details of the sessions that look like the connector's and that no route needs, by client id.
fn unwanted(
    api: &Api,
    is_own_user: impl Fn(Option<&str>) -> bool,
    routes: &[Route],
    wanted: &Wanted,
) -> anyhow::Result<BTreeMap<String, Value>> {
    let own = routes
        .iter()
        .map(|it| &*it.common_id)
        .filter(|it| !it.starts_with("connect-"));
    let mut found = BTreeMap::new();
    for prefix in own.chain(["connect-"]) {
        for client in api.clients(prefix)? {
            let id = client["client_id"]
                .as_str()
                .context("the API has listed a client without an id")?;
            if client["persistent"] == true
                && is_own_user(client["user"].as_str())
                && !wanted.contains_key(id)
                && !id.ends_with(".dead")
                && let Some(details) = api.client(id)?
            {
                found.insert(id.to_owned(), details);
            }
        }
    }
    Ok(found)
}

fn queued(client: &Value) -> u64 {
    ["queued_messages", "in_flight_messages"]
        .iter()
        .filter_map(|key| client[key].as_u64())
        .sum()
}

/// The filters of a client's first 100 subscriptions.
fn filters(client: &Value) -> impl Iterator<Item = &str> {
    let all = client["subscriptions"].as_array().into_iter().flatten();
    all.filter_map(|it| it["filter"].as_str())
}

/// The group of a shared subscription.
fn group_of(filter: &str) -> Option<&str> {
    let rest = ["$share/", "$oshare/"]
        .iter()
        .find_map(|it| filter.strip_prefix(it))?;
    rest.split('/').next()
}
