//! One direction of a route: takes messages from a source, and acknowledges each when the target has it or a session has
//! kept its dead letter. `window` decides what to do after a refusal.

mod intake;
mod window;

use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use bifrust_mqtt_codec::Qos;
use tokio::sync::watch;

pub(crate) use self::intake::{Admission, Intake, Pending};
use self::window::Window;
use crate::backoff::Backoff;
use crate::dead_letter::DeadLetters;
use crate::message::Message;
use crate::retained::Side;
use crate::status::{self, Fate, Health};
use crate::targets::{Target, Verdict};

/// A route that has held refused messages for this long is not ready. Until then, the next message may well get through.
const PATIENCE: Duration = Duration::from_secs(2);

/// No further messages are taken from the source while the unacknowledged ones have this size, or fill two batches.
const WINDOW_BYTES: usize = 8 << 20;

/// With this many unacknowledged messages, the source may send no further one that could get through: Mosquitto stops at 20. So the
/// flow then tries a message again that the target has accepted before, although that can leave a duplicate.
pub(crate) const REHEARSE_FROM: usize = 20;

/// A rehearsal that has left a duplicate counts for this long, so that a flood of bad messages causes few duplicates.
const REHEARSAL_LASTS: Duration = Duration::from_secs(60);

/// Where the messages of a flow come from.
pub(crate) trait Source {
    /// Waits for messages, and takes as many as the limits allow, but at least one. Cancelling it takes none.
    async fn receive(&self, messages_max: usize, bytes_max: usize) -> Vec<Message>;

    /// Lets the source forget these messages. The flow acknowledges messages in the order in which it has received them.
    fn acknowledge<'a>(&self, batch: impl IntoIterator<Item = &'a Message>);

    /// Whether `receive` would return at once.
    fn has_waiting(&self) -> bool;

    /// Whether the source has delivered this unacknowledged message again, or is about to. The flow then gives up its copy,
    /// and passes it to `acknowledge`, which must not tell the source.
    fn delivers_again(&self, _: &Message) -> bool {
        false
    }
}

pub(crate) struct Flow<S> {
    pub(crate) from: Rc<S>,
    pub(crate) intake: Intake,
    pub(crate) batch_messages: usize,
    /// Held messages become dead letters after this time, even if nothing gets through.
    pub(crate) hold_max: Option<Duration>,
    pub(crate) dead_letters: DeadLetters,
    /// Set if both directions of a bridge carry the same retained topics.
    pub(crate) retained: Option<Side>,
    /// Reports a target that refuses everything.
    pub(crate) health: Health,
    pub(crate) status: Arc<status::Flow>,
}

impl<S: Source> Flow<S> {
    /// Returns after `stopping` has become true, as soon as no attempt is under way.
    pub(crate) async fn run<T: Target>(self, target: T, mut stopping: watch::Receiver<bool>) {
        let mut running = Running {
            flow: self,
            target,
            window: Window::default(),
            accepted: None,
            rehearsed: None,
            has_sent: false,
            held_since: None,
        };
        let (mut backoff, mut retry_at) = (Backoff::default(), None);
        loop {
            let (flow, window) = (&running.flow, &running.window);
            let has_room = window.len() < 2 * flow.batch_messages.max(REHEARSE_FROM)
                && window.bytes() < WINDOW_BYTES;
            let is_failing = window.failing_retries().is_some();
            let retry =
                tokio::time::sleep_until(retry_at.unwrap_or_else(tokio::time::Instant::now));
            let batch = tokio::select! {
                biased;
                _ = stopping.wait_for(|is| *is) => return,
                batch = flow.from.receive(flow.batch_messages, T::BATCH_BYTES), if has_room => Some(batch),
                () = retry, if retry_at.is_some() => None,
                // A connection alone would make the route ready.
                never = running.target.stay_ready(), if !is_failing => match never {},
            };
            match batch {
                Some(batch) => running.admit(batch).await,
                None => {
                    retry_at = None;
                    running.retry().await;
                }
            }
            running.work().await;
            if running.window.len() == 0 {
                (backoff, retry_at) = (Backoff::default(), None);
            } else {
                if running.window.failing_retries() == Some(0) {
                    backoff = Backoff::default();
                }
                retry_at.get_or_insert_with(|| tokio::time::Instant::now() + backoff.next());
            }
        }
    }
}

struct Running<S, T> {
    flow: Flow<S>,
    target: T,
    window: Window<Pending>,
    /// The message that the target has accepted last.
    accepted: Option<Pending>,
    /// When the target accepted that message a second time.
    rehearsed: Option<Instant>,
    /// Whether a message has gone out with QoS 0 since this was last taken for a sign that the target works.
    has_sent: bool,
    /// Since when the target has refused messages without accepting one.
    held_since: Option<Instant>,
}

impl<S: Source, T: Target> Running<S, T> {
    async fn admit(&mut self, batch: Vec<Message>) {
        let Flow {
            from,
            intake,
            retained,
            status,
            ..
        } = &self.flow;
        for copy in self.window.forget(|it| from.delivers_again(&it.message)) {
            from.acknowledge([&copy.message]);
        }
        for message in batch {
            let (mut pending, mut admission) = intake.admit(message);
            if let (Admission::Deliver, Some(side)) = (&admission, retained)
                && side.screen(&mut pending.message).await
            {
                admission = Admission::Skip(Fate::Own);
            }
            let weight = pending.message.weight();
            let at = self.window.push(pending, weight);
            match admission {
                Admission::Deliver => {}
                Admission::Skip(fate) => {
                    status.count(fate, 1);
                    self.window.finish(at);
                }
                Admission::Refuse(why) => self.window.condemn(at, why.into()),
            }
        }
        self.report_oldest();
    }

    /// Looks for a sign that the target works, after a pause in which no new message has given one.
    async fn retry(&mut self) {
        if self.window.needs_rehearsal()
            && let Some(accepted) = &self.accepted
            && self.target.rehearse(accepted.mapped()).await
        {
            self.window.note_acceptance();
        }
        self.window.retry();
        self.deliver_open().await;
        if self.window.held().is_none() {
            return;
        }
        let is_source_stalled =
            self.window.len() >= REHEARSE_FROM || self.window.bytes() >= WINDOW_BYTES;
        if (T::HAS_ROLLBACK || is_source_stalled) && self.does_target_work().await {
            self.window.note_acceptance();
        } else if self.has_held_for(PATIENCE) && !(T::HAS_ROLLBACK && self.accepted.is_some()) {
            self.window.condemn_lone();
        }
    }

    async fn does_target_work(&mut self) -> bool {
        let Some(accepted) = &mut self.accepted else {
            // A broker that has only got messages of QoS 0 will never give a better sign.
            let is_qos_0 = self.window.item(0).message.qos == Qos::AtMostOnce;
            return std::mem::take(&mut self.has_sent) && is_qos_0;
        };
        if self
            .rehearsed
            .is_some_and(|at| at.elapsed() < REHEARSAL_LASTS)
        {
            return true;
        }
        // A bridge must not set a retained topic back.
        accepted.message.retain &= T::HAS_ROLLBACK;
        let works = self.target.rehearse(accepted.mapped()).await;
        self.rehearsed = (works && !T::HAS_ROLLBACK).then(Instant::now);
        works
    }

    fn has_held_for(&self, time: Duration) -> bool {
        self.held_since.is_some_and(|since| since.elapsed() >= time)
    }

    /// Does all that can be done without a pause or a new message.
    async fn work(&mut self) {
        self.deliver_open().await;
        if self
            .flow
            .hold_max
            .is_some_and(|time| self.has_held_for(time))
        {
            self.window.condemn_held();
        }
        self.send_dead_letters().await;
        self.acknowledge_done();
        self.report_health();
        self.report_oldest();
    }

    async fn deliver_open(&mut self) {
        loop {
            let mut part = self.window.next(self.flow.batch_messages, T::BATCH_BYTES);
            if part.is_empty() {
                return;
            }
            let is_too_old =
                |at: &mut usize| self.flow.intake.is_too_old(&self.window.item(*at).message);
            for at in part.extract_if(.., is_too_old).collect::<Vec<_>>() {
                self.flow.status.count(Fate::Expired, 1);
                self.window.finish(at);
            }
            if part.is_empty() {
                continue;
            }
            let batch: Vec<_> = part
                .iter()
                .map(|at| self.window.item(*at).mapped())
                .collect();
            let verdicts = self.target.deliver(&batch).await;
            self.window.record(&part, &verdicts);
            self.note_verdicts(&part, &verdicts);
            self.acknowledge_done();
            self.report_health();
        }
    }

    fn note_verdicts(&mut self, part: &[usize], verdicts: &[Verdict]) {
        let mut last_accepted = None;
        let mut counts = [(Fate::Delivered, 0), (Fate::Expired, 0), (Fate::Dropped, 0)];
        for (at, verdict) in part.iter().copied().zip(verdicts) {
            match verdict {
                Verdict::Accepted | Verdict::Sent => {
                    counts[0].1 += 1;
                    self.has_sent |= *verdict == Verdict::Sent;
                    if *verdict == Verdict::Accepted {
                        (last_accepted, self.held_since) = (Some(at), None);
                    }
                    if self.window.item(at).message.retain {
                        // Usually all messages before this one were delivered with it.
                        self.note_retained(at, at >= counts[0].1);
                    }
                }
                Verdict::Expired => counts[1].1 += 1,
                Verdict::Dropped => counts[2].1 += 1,
                Verdict::Failed(_) => {}
                Verdict::Refused(_) | Verdict::RefusedWithOthers => {
                    self.held_since.get_or_insert_with(Instant::now);
                }
            }
        }
        for (fate, count) in counts {
            self.flow.status.count(fate, count);
        }
        if let Some(at) = last_accepted {
            (self.accepted, self.rehearsed) = (Some(self.window.item(at).clone()), None);
        }
    }

    /// A retained message has reached the target. An older one of its topic must not replace it when that gets through.
    fn note_retained(&mut self, at: usize, may_overtake: bool) {
        let pending = self.window.item(at);
        if let Some(side) = &self.flow.retained {
            side.note_delivered(pending);
        }
        if may_overtake {
            let topic = pending.topic.clone();
            self.window
                .for_overtaken(at, |older| older.message.retain &= older.topic != topic);
        }
    }

    async fn send_dead_letters(&mut self) {
        let mut unkept = None;
        for condemned in self.window.condemned().chunks(self.flow.batch_messages) {
            let letters = condemned
                .iter()
                .map(|(at, why)| (&self.window.item(*at).message, &**why));
            let results = self
                .flow
                .dead_letters
                .send(&letters.collect::<Vec<_>>())
                .await;
            for ((at, _), result) in condemned.iter().zip(results) {
                match result {
                    Ok(fate) => {
                        self.flow.status.count(fate, 1);
                        self.window.finish(*at);
                    }
                    Err(why) => unkept = unkept.or(Some(why)),
                }
            }
        }
        match unkept {
            Some(why) => self.flow.dead_letters.health.fail_once(&why),
            None => self.flow.dead_letters.health.recover(),
        }
    }

    fn acknowledge_done(&mut self) {
        if self.window.done().next().is_some() {
            let done = self.window.done().map(|it| &it.message);
            self.flow.from.acknowledge(done);
            self.window.remove_done();
        }
        if self.window.len() == 0 {
            self.held_since = None;
        }
    }

    fn report_health(&self) {
        let held = self.has_held_for(PATIENCE).then(|| self.window.held());
        match held {
            Some(Some((_, why))) => self.flow.health.fail_once(&format!(
                "the target accepts no message, so they wait in the session: {why}"
            )),
            // While the only held message is tried again, nothing is known.
            Some(None) if !self.window.next(1, 0).is_empty() => {}
            _ => self.flow.health.recover(),
        }
    }

    fn report_oldest(&self) {
        if self.window.len() > 0 {
            let message = &self.window.item(0).message;
            let received = || SystemTime::now() - message.received.elapsed();
            let published = message.origin().system_time().unwrap_or_else(received);
            self.flow.status.set_oldest(Some(published));
        } else if !self.flow.from.has_waiting() {
            self.flow.status.set_oldest(None);
        }
    }
}
