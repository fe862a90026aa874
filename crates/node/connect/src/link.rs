//! An MQTT client that connects again and again. `session` has its rules; this file moves the bytes and wakes who waits.

mod echoes;
mod failure;
mod inbound;
mod outbound;
mod renewal;
mod salvage;
mod session;
mod socket;
mod subscriptions;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::sync::{Mutex, Notify, watch};

use self::failure::Failure;
pub(crate) use self::failure::NO_ORIGIN;
pub(crate) use self::outbound::{Outcome, Outgoing};
pub(crate) use self::renewal::{Renewal, renew_session};
pub(crate) use self::session::Role;
use self::session::Session;
use self::socket::Socket;
use crate::backoff::Backoff;
use crate::config::Broker;
use crate::flow::Source;
use crate::message::Message;
use crate::status::Health;

/// Time between two looks at the deadlines.
const TICK: Duration = Duration::from_millis(250);

/// A connection that has lasted this long has worked, even without a message.
const STABLE_AFTER: Duration = Duration::from_secs(10);

/// Maximum time for the last acknowledgements and DISCONNECT.
const CLOSE_WITHIN: Duration = Duration::from_secs(1);

/// Maximum number of messages that are published at once. Their places are their packet identifiers.
pub(crate) const BATCH_MAX: usize = 10_000;

pub(crate) struct Link {
    broker: Broker,
    session: RefCell<Session>,
    health: Health,
    /// The number of the present connection; `None` while there is none that works.
    connection: watch::Sender<Option<u64>>,
    /// The session has something to write, or room to read.
    has_work: Notify,
    has_messages: Notify,
    has_outcomes: Notify,
    /// Held while a batch is published.
    publishing: Mutex<()>,
    is_closing: Cell<bool>,
    progress: Cell<Progress>,
}

/// How far the flow has got with the messages of a link. MQTT marks neither the end of a queue nor the last retained message.
#[derive(Clone, Copy, Default)]
pub(crate) struct Progress {
    /// Whether a SUBSCRIBE is under way.
    pub(crate) is_subscribing: bool,
    /// Whether the flow has acknowledged all that has arrived.
    pub(crate) is_idle: bool,
    /// When the flow last acknowledged a message.
    pub(crate) acknowledged: Option<Instant>,
    /// When the flow last got a retained message.
    pub(crate) retained: Option<Instant>,
    /// When the flow last got all waiting messages in less than a full batch.
    pub(crate) caught_up: Option<Instant>,
}

impl Link {
    pub(crate) fn new(broker: Broker, role: Role, health: Health) -> Rc<Self> {
        Rc::new(Self {
            session: RefCell::new(Session::new(&broker, role, Instant::now())),
            broker,
            health,
            connection: watch::Sender::new(None),
            has_work: Notify::new(),
            has_messages: Notify::new(),
            has_outcomes: Notify::new(),
            publishing: Mutex::new(()),
            is_closing: Cell::new(false),
            progress: Cell::default(),
        })
    }

    pub(crate) fn progress(&self) -> Progress {
        let (session, progress) = (self.session.borrow(), self.progress.get());
        Progress {
            is_subscribing: session.subscriptions.is_busy(),
            is_idle: session.inbound.is_finished(),
            ..progress
        }
    }

    /// Whether the present connection has found a session, and so may get queued messages.
    pub(crate) fn is_session_present(&self) -> bool {
        self.session.borrow().is_session_present()
    }

    pub(crate) fn connected_at(&self) -> Option<Instant> {
        self.session.borrow().connected_at()
    }

    /// When the present connection got all retained messages without being asked to, as a new session of MQTT 3 does.
    pub(crate) fn copied_at(&self) -> Option<Instant> {
        self.session.borrow().copied_at()
    }

    /// Makes the broker send the retained messages of these filters of the link.
    pub(crate) fn request_retained(&self, filters: &[String]) {
        self.session
            .borrow_mut()
            .subscriptions
            .request_retained(filters);
        self.has_work.notify_one();
    }

    /// Publishes up to [`BATCH_MAX`] messages in order, and waits for however long it takes until each has an outcome.
    pub(crate) async fn publish(&self, batch: Vec<Outgoing>) -> Vec<Outcome> {
        let _turn = self.publishing.lock().await;
        self.session.borrow_mut().publish(batch);
        self.has_work.notify_one();
        loop {
            if let Some(outcomes) = self.session.borrow_mut().outbound.finish() {
                return outcomes;
            }
            self.has_outcomes.notified().await;
        }
    }

    pub(crate) fn watch_connection(&self) -> watch::Receiver<Option<u64>> {
        self.connection.subscribe()
    }

    /// Makes the session end with the present connection.
    pub(crate) fn end_session(&self) {
        self.session.borrow_mut().ends_session = true;
    }

    /// Makes [`Self::run`] disconnect and return.
    pub(crate) fn close(&self) {
        self.is_closing.set(true);
        self.has_work.notify_one();
    }

    /// Keeps the link connected. After a failure it tries the broker's next address.
    pub(crate) async fn run(self: Rc<Self>) {
        let mut backoff = Backoff::default();
        for endpoint in self.broker.endpoints.iter().cycle() {
            while !self.session.borrow().is_needed() && !self.is_closing.get() {
                self.has_work.notified().await;
            }
            let opened = tokio::select! {
                opened = Socket::open(endpoint) => opened,
                () = self.closing() => return,
            };
            let (began, finished) = (Instant::now(), self.session.borrow().outbound.finished());
            let failure = match opened {
                Ok(socket) => match self.serve(socket).await {
                    Ok(()) => return,
                    Err(failure) => failure,
                },
                Err(failure) => failure,
            };
            self.session.borrow_mut().end(&failure, Instant::now());
            self.report_notices(&mut self.session.borrow_mut());
            self.has_outcomes.notify_one();
            self.connection.send_if_modified(|it| it.take().is_some());
            self.health
                .fail(format!("{}: {}", endpoint.url, failure.why));
            if began.elapsed() > STABLE_AFTER
                || self.session.borrow().outbound.finished() > finished
            {
                backoff = Backoff::default();
            }
            tokio::select! {
                () = backoff.wait() => {}
                () = self.closing() => return,
            }
        }
    }

    async fn closing(&self) {
        while !self.is_closing.get() {
            self.has_work.notified().await;
        }
    }

    async fn serve(&self, mut socket: Socket) -> Result<(), Failure> {
        self.session.borrow_mut().begin(Instant::now());
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Skip);
        while !self.is_closing.get() {
            let last = self.session.borrow_mut().renew();
            if let Some(last) = last {
                let _ = tokio::time::timeout(CLOSE_WITHIN, socket.finish(last)).await; // As below.
                return Err(Failure::new(
                    "incoming messages were skipped because their direction was blocked; a new connection gets them \
                     again, except those of QoS 0",
                ));
            }
            let now = Instant::now();
            let may_read = self.step(&mut socket, now)?;
            let paced_until = self.session.borrow().outbound.paced_until(now);
            tokio::select! {
                moved = socket.exchange(may_read) => {
                    let (moved, now) = (moved?, Instant::now());
                    let mut session = self.session.borrow_mut();
                    if moved.has_written {
                        session.note_written(now);
                    }
                    if moved.has_read {
                        session.read(&mut socket.input, now)?;
                    }
                }
                () = self.has_work.notified() => {}
                () = tokio::time::sleep_until(paced_until.unwrap_or(now).into()), if paced_until.is_some() => {}
                _ = ticks.tick() => {}
            }
        }
        let last = self.session.borrow_mut().disconnect();
        // The broker sends again what it gets no acknowledgement for.
        let _ = tokio::time::timeout(CLOSE_WITHIN, socket.finish(last)).await;
        Ok(())
    }

    /// Gives the socket what there is to write, and reports what has changed. Returns whether there is room to read.
    fn step(&self, socket: &mut Socket, now: Instant) -> Result<bool, Failure> {
        let mut session = self.session.borrow_mut();
        session.check_deadlines(now)?;
        if socket.is_flushed() {
            socket.send(session.output(now))?;
        }
        if !session.inbound.is_empty() {
            self.has_messages.notify_one();
        }
        if session.outbound.is_complete() {
            self.has_outcomes.notify_one();
        }
        self.report_notices(&mut session);
        if let Some(number) = session.working() {
            self.connection
                .send_if_modified(|it| it.replace(number) != Some(number));
            match session.refusal() {
                Some(why) => self.health.fail_once(&why),
                // A broker that cannot refuse a message leaves it unanswered on every connection.
                None if session.outbound.is_repeating() => {}
                None => self.health.recover(),
            }
        }
        Ok(session.may_read())
    }

    fn report_notices(&self, session: &mut Session) {
        for notice in session.notices.drain(..) {
            self.health.notice(notice);
        }
    }
}

impl Source for Link {
    async fn receive(&self, messages_max: usize, bytes_max: usize) -> Vec<Message> {
        while !self.has_waiting() {
            self.has_messages.notified().await;
        }
        let batch = self
            .session
            .borrow_mut()
            .inbound
            .take(messages_max, bytes_max);
        let (before, now) = (self.progress.get(), Some(Instant::now()));
        let is_caught_up = batch.len() < messages_max.max(2) && !self.has_waiting();
        self.progress.set(Progress {
            retained: now
                .filter(|_| batch.iter().any(|it| it.retain))
                .or(before.retained),
            caught_up: now.filter(|_| is_caught_up).or(before.caught_up),
            ..before
        });
        self.has_work.notify_one();
        batch
    }

    fn acknowledge<'a>(&self, batch: impl IntoIterator<Item = &'a Message>) {
        self.session.borrow_mut().acknowledge(batch);
        self.progress.set(Progress {
            acknowledged: Some(Instant::now()),
            ..self.progress.get()
        });
        self.has_work.notify_one();
    }

    fn has_waiting(&self) -> bool {
        !self.session.borrow().inbound.is_empty()
    }

    fn delivers_again(&self, message: &Message) -> bool {
        self.session.borrow().delivers_again(message)
    }
}
