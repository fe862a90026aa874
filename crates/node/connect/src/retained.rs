//! Makes the retained messages of a bridge's two brokers agree after each connect.
//!
//! Queued messages come first, because they are changes whose order is known. Then a link subscribes again, and gets all
//! retained messages. Topics that go both ways take turns, so that two values never cross:
//!
//! 1. The winner's queue is passed on.
//! 2. The loser's queue is passed on, without RETAIN for the topics that the winner has changed too.
//! 3. The winner's retained messages replace those of the loser.
//! 4. The loser's retained messages are copied. By now they differ only where the winner has none, or has got its value
//!    from the loser: such a value has the route's mark, and is not sent back.
//!
//! A new session of MQTT 3 gets all retained messages with its first SUBSCRIBE, and has no queue. If it is the loser's, step 3
//! comes before step 2.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64;

use crate::flow::Pending;
use crate::link::Link;
use crate::message::Message;
use crate::status::Health;
use crate::topics::{Mapping, overlap};

/// A link that has delivered nothing for this long has no more queued or retained messages.
const QUIET_FOR: Duration = Duration::from_millis(500);

/// A link with steady traffic is never quiet. It counts as caught up after this time if no retained messages arrive, and
/// otherwise after the longer one.
const BUSY_FOR: (Duration, Duration) = (Duration::from_secs(3), Duration::from_secs(15));

/// The loser stops waiting for the winner's queue when that has stood still for this long. It may in turn be waiting for
/// room in a full session.
const STALLED_AFTER: Duration = Duration::from_secs(30);

/// After this time the route is ready although it still copies: it works, and only has a long backlog.
const READY_WITHIN: Duration = Duration::from_secs(10);

const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Maximum number of the winner's topics that are remembered.
const TOPICS_MAX: usize = 400_000;

/// One direction of a bridge.
#[derive(Clone)]
pub(crate) struct Direction {
    pub(crate) from: Rc<Link>,
    pub(crate) to: Rc<Link>,
    pub(crate) mappings: Vec<Mapping>,
}

impl Direction {
    /// Whether a mapping of this direction can produce a topic that `back` brings back.
    fn returns(mapping: &Mapping, back: &[Mapping]) -> bool {
        back.iter()
            .any(|it| overlap(&mapping.produced(), it.filter.as_str()))
    }

    /// Passes the retained messages of these filters on, unless the link has just got them with a new session.
    async fn copy(&self, filters: &[String]) {
        // A route that keeps nothing during an outage has dropped what came before the receiving link was connected.
        let is_done = self
            .from
            .copied_at()
            .is_some_and(|at| Some(at) >= self.to.connected_at());
        if !is_done {
            self.copy_again(filters).await;
        }
    }

    async fn copy_again(&self, filters: &[String]) {
        self.from.request_retained(filters);
        catch_up(&self.from, BUSY_FOR.0).await;
    }

    /// The filters whose topics also go the other way, and the rest.
    fn filters(&self, back: &[Mapping]) -> [Vec<String>; 2] {
        let (both, one_way): (Vec<_>, Vec<_>) =
            self.mappings.iter().partition(|it| Self::returns(it, back));
        [both, one_way].map(|all| all.iter().map(|it| it.filter.as_str().to_owned()).collect())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    WinnersQueue,
    LosersQueue,
    /// In place of the queue of a new session.
    LosersFirstCopies,
    Copies,
    Done,
}

/// What the two flows of a bridge know of each other while its brokers come to agree.
pub(crate) struct Agreement {
    step: watch::Sender<Step>,
    /// The hashes of the retained topics, as the loser names them, and payloads that the winner has sent since step 1.
    of_winner: RefCell<HashMap<u64, u64>>,
    /// Whether a message of the loser has lost its RETAIN flag.
    has_overruled: Cell<bool>,
    /// The loser's mappings whose topics also go the other way.
    contested: Vec<Mapping>,
}

/// The part of one flow in an [`Agreement`].
pub(crate) struct Side {
    pub(crate) agreement: Rc<Agreement>,
    pub(crate) is_winner: bool,
}

impl Agreement {
    /// `None` if no topic goes both ways.
    pub(crate) fn between(winner: &[Mapping], loser: &[Mapping]) -> Option<Rc<Self>> {
        let contested = loser.iter().filter(|it| Direction::returns(it, winner));
        let agreement = Self {
            step: watch::Sender::new(Step::WinnersQueue),
            of_winner: RefCell::default(),
            has_overruled: Cell::new(false),
            contested: contested.cloned().collect(),
        };
        (!agreement.contested.is_empty()).then(|| Rc::new(agreement))
    }

    async fn reach(&self, winner: &Direction, loser: &Direction) {
        let [[of_winner, _], [of_loser, _]] = [
            winner.filters(&loser.mappings),
            loser.filters(&winner.mappings),
        ];
        let is_new = loser.from.copied_at().is_some();
        let first = async {
            catch_up(&winner.from, BUSY_FOR.0).await;
            if is_new {
                winner.copy(&of_winner).await;
            }
        };
        tokio::select! {
            () = first => {}
            () = stand_still(&winner.from) => {}
        }
        self.step.send_replace(if is_new {
            Step::LosersFirstCopies
        } else {
            Step::LosersQueue
        });
        // A broker that sends few messages ahead makes a backlog look like steady traffic.
        catch_up(&loser.from, BUSY_FOR.1).await;
        self.step.send_replace(Step::Copies);
        if !is_new {
            winner.copy(&of_winner).await;
        }
        if self.has_overruled.take() {
            loser.copy_again(&of_loser).await;
        } else {
            loser.copy(&of_loser).await;
        }
        self.step.send_replace(Step::Done);
        self.of_winner.take();
    }
}

impl Side {
    /// Clears RETAIN in a message that must not replace the winner's. Returns whether the message is a copy of the winner's,
    /// and need not be passed on. A retained message of the loser waits for the winner's queue.
    pub(crate) async fn screen(&self, message: &mut Message) -> bool {
        let Some((step, payload)) = self.rival_of(message).await else {
            return false;
        };
        // MQTT 3 has no marks.
        let is_copy = step != Step::LosersQueue && payload == xxh3_64(&message.payload);
        if !is_copy && step != Step::Copies {
            message.retain = false;
            self.agreement.has_overruled.set(true);
        }
        is_copy
    }

    /// The present step, and the hash of what the winner has sent for the topic of a retained message of the loser.
    async fn rival_of(&self, message: &Message) -> Option<(Step, u64)> {
        let Agreement {
            step,
            of_winner,
            contested,
            ..
        } = &*self.agreement;
        if self.is_winner || !message.retain || *step.borrow() == Step::Done {
            return None;
        }
        contested
            .iter()
            .find(|it| it.filter.matches(&message.topic))?;
        let step = *step
            .subscribe()
            .wait_for(|it| *it != Step::WinnersQueue)
            .await
            .ok()?;
        let payload = *of_winner.borrow().get(&xxh3_64(message.topic.as_bytes()))?;
        Some((step, payload))
    }

    /// A retained message of this side has reached the other broker.
    pub(crate) fn note_delivered(&self, pending: &Pending) {
        let mut of_winner = self.agreement.of_winner.borrow_mut();
        if !self.is_winner {
            // The winner's value is gone, so an equal message of the loser is a new change.
            of_winner.remove(&xxh3_64(pending.message.topic.as_bytes()));
        } else if *self.agreement.step.borrow() != Step::Done && of_winner.len() < TOPICS_MAX {
            of_winner.insert(
                xxh3_64(pending.topic.as_bytes()),
                xxh3_64(&pending.message.payload),
            );
        }
    }
}

/// Copies retained messages whenever a link of the bridge has connected. The first direction is the winner's.
pub(crate) async fn copy(
    directions: Vec<Direction>,
    agreement: Option<Rc<Agreement>>,
    health: Health,
) {
    let unfinished = Cell::new(0);
    let readiness = Readiness { unfinished, health };
    let one_way = async |at: usize| {
        let Some(direction) = directions.get(at) else {
            return;
        };
        let back = directions.get(1 - at).map_or(&[][..], |it| &it.mappings);
        let [_, filters] = direction.filters(back);
        if filters.is_empty() {
            return;
        }
        let copy = async || {
            catch_up(&direction.from, BUSY_FOR.0).await;
            direction.copy(&filters).await;
        };
        after_each_connect([direction; 2], &readiness, || {}, copy).await;
    };
    let both_ways = async {
        if let (Some(agreement), [winner, loser]) = (agreement, &directions[..]) {
            let begin = || {
                // The winner's copies are no changes, and must not overrule what the loser queues next.
                if matches!(
                    agreement.step.send_replace(Step::WinnersQueue),
                    Step::LosersFirstCopies | Step::Copies
                ) {
                    agreement.of_winner.take();
                }
            };
            let reach = async || agreement.reach(winner, loser).await;
            after_each_connect([winner, loser], &readiness, begin, reach).await;
        }
    };
    tokio::join!(one_way(0), one_way(1), both_ways);
}

/// Keeps the route from being ready while it copies retained messages.
struct Readiness {
    unfinished: Cell<usize>,
    health: Health,
}

/// Counts a copy as unfinished until it is dropped.
struct Unfinished<'a>(&'a Readiness);

impl Readiness {
    fn begin(&self) -> Unfinished<'_> {
        self.unfinished.update(|count| count + 1);
        self.health
            .prepare("the retained messages are not copied yet");
        Unfinished(self)
    }
}

impl Drop for Unfinished<'_> {
    fn drop(&mut self) {
        self.0.unfinished.update(|count| count - 1);
        if self.0.unfinished.get() == 0 {
            self.0.health.recover();
        }
    }
}

/// Calls `begin` when a connection of these directions is missing or new, and runs `copy` as soon as all work.
async fn after_each_connect(
    [one, other]: [&Direction; 2],
    readiness: &Readiness,
    begin: impl Fn(),
    copy: impl AsyncFn(),
) {
    let mut connections =
        [&one.from, &one.to, &other.from, &other.to].map(|link| link.watch_connection());
    let mut unfinished = Some(readiness.begin());
    loop {
        begin();
        unfinished.get_or_insert_with(|| readiness.begin());
        let [a, b, c, d] = &mut connections;
        let are_connected =
            [&mut *a, b, c, d].map(|it| it.borrow_and_update().is_some()) == [true; 4];
        let work = async {
            if are_connected {
                let mut copying = std::pin::pin!(copy());
                let is_late = tokio::time::timeout(READY_WITHIN, &mut copying)
                    .await
                    .is_err();
                unfinished = None;
                if is_late {
                    copying.await;
                }
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            _ = a.changed() => {}
            _ = b.changed() => {}
            _ = c.changed() => {}
            _ = d.changed() => {}
            () = work => {}
        }
    }
}

/// Returns when the flow has acknowledged no message of the link for a long time.
async fn stand_still(link: &Link) {
    loop {
        let before = link.progress().acknowledged;
        tokio::time::sleep(STALLED_AFTER).await;
        if link.progress().acknowledged == before {
            return;
        }
    }
}

/// Returns when the flow has passed on what the broker had for the link, as far as the traffic shows that.
async fn catch_up(link: &Link, busy_for: Duration) {
    while link.progress().is_subscribing {
        tokio::time::sleep(LOOK_EVERY).await;
    }
    let start = Instant::now();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let progress = link.progress();
        let since = |time: Option<Instant>| time.map_or(start, |time| time.max(start)).elapsed();
        let is_quiet = progress.is_idle && since(progress.acknowledged) >= QUIET_FOR;
        let keeps_up =
            since(progress.caught_up) < QUIET_FOR * 2 && progress.acknowledged > Some(start);
        let patience = if since(progress.retained) < BUSY_FOR.0 / 2 {
            BUSY_FOR.1
        } else {
            busy_for
        };
        if is_quiet || keeps_up && start.elapsed() >= patience {
            return;
        }
    }
}
