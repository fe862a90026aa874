//! `bifrust-connect replay`: delivers the messages that wait in a session of the source to the target of a route.
//!
//! What it cannot deliver it does not acknowledge, so the session keeps that. A replay can be stopped and repeated at any time.

mod letters;
mod queue_end;

use std::collections::{BTreeMap, HashMap};
use std::io::Write as _;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bifrust_text::escape::printable;
use tokio::task::{JoinSet, LocalSet};

use self::letters::{Restored, Restorer};
use self::queue_end::QueueEnd;
use crate::backoff::Backoff;
use crate::config::{Broker, Config, Route, TargetConfig};
use crate::dead_letter::letter::has_reason;
use crate::flow::{Admission, Intake, Pending, Source as _};
use crate::link::{Link, Role};
use crate::message::Message;
use crate::sessions::letters_id;
use crate::status::{self, Health, Part};
use crate::targets::{Http, Kafka, Mqtt, Postgres, Retrying, Target, Verdict};

/// The replay fails if a broker or the target cannot be used for this long.
const GIVE_UP_AFTER: Duration = Duration::from_secs(15);

/// Maximum number of different reasons that are printed.
const REASONS_MAX: usize = 10;

/// BifRust sends no message that is this many places behind the oldest unacknowledged one.
const SPAN_MAX: usize = u16::MAX as usize - 1;

#[derive(clap::Args, Debug)]
pub(crate) struct Options {
    /// The name of the route
    route: String,
    /// Read this session of the connector's user, in place of the one with the route's dead letters. Messages that are no
    /// dead letters are delivered too
    #[arg(long, value_name = "CLIENT_ID")]
    session: Option<String>,
    /// Delete the route's messages that cannot be delivered
    #[arg(long)]
    discard_refused: bool,
    /// The client id at the other broker of a bridge [default: the route's, followed by .replay]
    #[arg(long, value_name = "CLIENT_ID")]
    target_client_id: Option<String>,
}

pub(crate) fn run(config: Config, options: &Options) -> anyhow::Result<()> {
    let names: Vec<_> = config.routes.iter().map(|it| &*it.name).collect();
    let route = config.routes.iter().find(|it| it.name == options.route);
    let route = route.with_context(|| {
        format!(
            "the config has no route {:?}; it has {}",
            options.route,
            names.join(", ")
        )
    })?;
    let session = options
        .session
        .clone()
        .unwrap_or_else(|| letters_id(route, &config.routes));
    anyhow::ensure!(
        config.routes.iter().all(|it| ![
            it.client_id.clone(),
            it.dead_letters_id(),
            it.state_id(),
            it.inward_id()
        ]
        .contains(&session)),
        "{session} is a client id that a route uses itself"
    );
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut replay = Replay {
        route,
        options,
        status: Arc::new(status::Route::without_troubles(route)),
        links: Vec::new(),
        running: JoinSet::new(),
        delivered: 0,
        skipped: 0,
        foreign: 0,
        left: BTreeMap::new(),
    };
    let result = LocalSet::new().block_on(&runtime, async {
        let status = replay.status.clone();
        let result = tokio::select! {
            result = Box::pin(replay.read(&config.source.broker, &session)) => result,
            trouble = lasting_trouble(status) => Err(anyhow::anyhow!("{trouble}")),
        };
        replay.links.iter().for_each(|link| link.close());
        std::mem::take(&mut replay.running).join_all().await;
        result
    });
    runtime.shutdown_background(); // A request or a name's look-up may still block a thread.
    replay.print()?;
    result?;
    let left: usize = replay.left.values().sum();
    anyhow::ensure!(
        left == 0 || options.discard_refused,
        "{left} messages stay in the session {session}; correct the target and replay again, or add --discard-refused"
    );
    Ok(())
}

/// Returns what has not worked for too long.
async fn lasting_trouble(status: Arc<status::Route>) -> String {
    let mut worked = Instant::now();
    loop {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let troubles = status::troubles(std::slice::from_ref(&status));
        if troubles.is_empty() {
            worked = Instant::now();
        } else if worked.elapsed() >= GIVE_UP_AFTER {
            return troubles.trim_end().replace('\n', "; ");
        }
    }
}

struct Replay<'a> {
    route: &'a Route,
    options: &'a Options,
    status: Arc<status::Route>,
    links: Vec<Rc<Link>>,
    /// The tasks of `links`.
    running: JoinSet<()>,
    delivered: usize,
    /// Messages that have expired, or that the route had published itself.
    skipped: usize,
    /// Dead letters of other routes, which stay in the session.
    foreign: usize,
    /// The number of undelivered messages, by reason.
    left: BTreeMap<String, usize>,
}

/// A message, and the packets of the session that it has come in.
struct Job {
    pending: Pending,
    packets: Vec<Message>,
}

impl Replay<'_> {
    fn link(&mut self, broker: &Broker, role: Role, part: Part) -> Rc<Link> {
        let link = Link::new(broker.clone(), role, Health::new(self.status.clone(), part));
        self.links.push(link.clone());
        self.running.spawn_local(link.clone().run());
        link
    }

    /// A broker as the target. It gets no RETAIN, because a newer message may have replaced this one.
    fn broker_target(&mut self, broker: &Broker, client_id: String, part: Part) -> Mqtt {
        let role = Role {
            client_id,
            is_lazy: true,
            is_clean: true,
            ..Role::default()
        };
        Mqtt::new(self.link(broker, role, part), &self.route.mark).keep_retain(false)
    }

    async fn read(&mut self, source: &Broker, session: &str) -> anyhow::Result<()> {
        let health = Health::new(self.status.clone(), Part::Target);
        match &self.route.target {
            TargetConfig::Http(config) => {
                self.read_for(source, session, Retrying::new(Http::new(config), health))
                    .await
            }
            TargetConfig::Postgres(config) => {
                self.read_for(
                    source,
                    session,
                    Retrying::new(Postgres::new(config), health),
                )
                .await
            }
            TargetConfig::Kafka(config) => {
                self.read_for(
                    source,
                    session,
                    Retrying::new(Kafka::new(config, self.route), health),
                )
                .await
            }
            TargetConfig::Mqtt(bridge) => {
                let client_id = self
                    .options
                    .target_client_id
                    .clone()
                    .unwrap_or_else(|| format!("{}.replay", bridge.group));
                let target = self.broker_target(&bridge.broker, client_id, Part::Target);
                self.read_for(source, session, target).await
            }
        }
    }

    async fn read_for(
        &mut self,
        source: &Broker,
        session: &str,
        mut target: impl Target,
    ) -> anyhow::Result<()> {
        let mut inward = self.broker_target(
            source,
            format!("{}.replay", self.route.common_id),
            Part::Inward,
        );
        let mut restorer = Restorer::new(self.route, source, self.options.session.is_some());
        let role = Role {
            client_id: session.to_owned(),
            receive_max: u16::MAX,
            reads_queue: true,
            ..Role::default()
        };
        let reader = Broker {
            bridge_users: None,
            ..source.clone()
        };
        let from = self.link(&reader, role, Part::Source);
        let mut connection = from.watch_connection();
        connection.wait_for(Option::is_some).await?;
        if !from.is_session_present() {
            from.end_session();
            anyhow::bail!(
                "the source has no session {session}; `bifrust-connect sessions` creates one for future dead letters"
            );
        }
        // A replay takes as long as it needs, and so keeps every message whatever the route does during an outage.
        let patient = Route {
            has_clean_session: false,
            ..self.route.clone()
        };
        let intakes = [&patient.outward[..], patient.inward()].map(|mappings| {
            let mut mappings = mappings.to_vec();
            mappings.iter_mut().for_each(|it| it.is_qos_0 = false);
            Intake::new(&patient, &mappings)
        });
        // The number of packets since the batch that has left the first one in the session.
        let mut span = 0;
        let mut end = QueueEnd::new();
        loop {
            let batch = tokio::select! {
                biased;
                _ = connection.changed() => anyhow::bail!(
                    "the source has ended the connection; replay again, because a running connector may have renewed the \
                     session. Otherwise, is another replay running, or does a topic rule forbid the session's subscription? {}",
                    status::troubles(std::slice::from_ref(&self.status)).trim_end()
                ),
                batch = end.receive(&from, self.route.batch_messages) => batch,
            };
            if batch.is_empty() {
                break;
            }
            let (mut jobs, mut finished) = ([Vec::new(), Vec::new()], Vec::new());
            let places: HashMap<_, _> = batch.iter().map(|it| it.receipt).zip(0..).collect();
            let received = batch.len();
            for packet in batch {
                let (message, packets, is_inward) = match restorer.restore(packet) {
                    Restored::Whole {
                        message,
                        packets,
                        is_inward,
                    } => (message, packets, is_inward),
                    Restored::Part => continue,
                    Restored::Foreign => {
                        self.foreign += 1;
                        continue;
                    }
                    Restored::Unusable(why, packet) => {
                        self.leave(why, vec![*packet], &mut finished);
                        continue;
                    }
                };
                match intakes[usize::from(is_inward)].admit(*message) {
                    (pending, Admission::Deliver) => {
                        jobs[usize::from(is_inward)].push(Job { pending, packets })
                    }
                    (_, Admission::Refuse(why)) => self.leave(&why, packets, &mut finished),
                    (_, Admission::Skip(_)) => {
                        self.skipped += 1;
                        finished.extend(packets);
                    }
                }
            }
            let [outward_jobs, inward_jobs] = jobs;
            self.deliver(outward_jobs, &mut target, &mut finished).await;
            self.deliver(inward_jobs, &mut inward, &mut finished).await;
            // In the order of their arrival (MQTT-4.6.0-2).
            finished.sort_by_key(|it| places.get(&it.receipt));
            from.acknowledge(&finished);
            if span > 0 || finished.len() < received {
                span += received;
            }
        }
        anyhow::ensure!(
            span < SPAN_MAX
                || self.foreign == 0 && (self.left.is_empty() || self.options.discard_refused),
            "the messages that stay hide those that are more than {SPAN_MAX} places behind them; replay the other routes of this \
             session, correct the target or add --discard-refused, and replay again"
        );
        let mut finished = Vec::new();
        for packets in restorer.into_incomplete() {
            self.leave(
                "a part of the dead letter is missing",
                packets,
                &mut finished,
            );
        }
        from.acknowledge(&finished);
        Ok(())
    }

    /// Halves a batch that the target refuses as a whole, until the messages at fault are found.
    async fn deliver(
        &mut self,
        jobs: Vec<Job>,
        target: &mut impl Target,
        finished: &mut Vec<Message>,
    ) {
        // The last part has the oldest messages.
        let (mut parts, mut backoff) = (vec![jobs], Backoff::default());
        while let Some(part) = parts.pop() {
            if part.is_empty() {
                continue;
            }
            let batch: Vec<_> = part.iter().map(|it| it.pending.mapped()).collect();
            let (verdicts, mut again) = (target.deliver(&batch).await, Vec::new());
            let is_alone = part.len() == 1;
            for (job, verdict) in part.into_iter().zip(verdicts) {
                match verdict {
                    Verdict::RefusedWithOthers => again.push(job),
                    Verdict::Failed(_) if !is_alone => again.push(job),
                    // Any other failure than the one that made it a dead letter counts as an outage, and deletes nothing.
                    Verdict::Failed(why) if !job.packets.iter().any(|it| has_reason(it, &why)) => {
                        again.push(job);
                        backoff.wait().await;
                    }
                    Verdict::Refused(why) | Verdict::Failed(why) => {
                        self.leave(&why, job.packets, finished)
                    }
                    Verdict::Accepted | Verdict::Sent => {
                        self.delivered += 1;
                        finished.extend(job.packets);
                    }
                    Verdict::Expired | Verdict::Dropped => {
                        self.skipped += 1;
                        finished.extend(job.packets);
                    }
                }
            }
            let second = again.split_off(again.len() / 2);
            parts.extend([second, again]);
        }
    }

    /// Leaves an undelivered message in the session, unless the operator has asked to discard it.
    fn leave(&mut self, why: &str, packets: Vec<Message>, finished: &mut Vec<Message>) {
        self.note_left(why);
        if self.options.discard_refused {
            finished.extend(packets);
        }
    }

    fn note_left(&mut self, why: &str) {
        let is_listed = self.left.len() < REASONS_MAX || self.left.contains_key(why);
        *self
            .left
            .entry(if is_listed { why } else { "other reasons" }.to_owned())
            .or_default() += 1;
    }

    fn print(&self) -> std::io::Result<()> {
        let mut out = std::io::stdout().lock();
        writeln!(out, "{} delivered", self.delivered)?;
        if self.skipped > 0 {
            writeln!(
                out,
                "{} skipped, because they have expired or came from the route itself",
                self.skipped
            )?;
        }
        if self.foreign > 0 {
            writeln!(out, "{} left for other routes", self.foreign)?;
        }
        let verb = if self.options.discard_refused {
            "discarded"
        } else {
            "not delivered"
        };
        for (why, count) in &self.left {
            writeln!(out, "{count} {verb}: {}", printable(why))?;
        }
        Ok(())
    }
}
