//! Decides when a publisher gets its acknowledgement for a live message to another node, so that no connected client
//! misses an acknowledged message of QoS 1 or 2 unawares (guarantee C1).
//!
//! | The other node | The publisher gets its acknowledgement when |
//! |---|---|
//! | handles the message | it has done so |
//! | answers, but the message was dropped | it has a notice, and so ends the sessions that may have missed the message |
//! | is away | a third node, the witness, knows that this node owes it messages of that topic |
//!
//! A node that returns gets the messages that have waited for it, or a notice. If the node that owes them has ended by
//! then, the witness sends the notice. A node that is cut off itself finds no witness, and acknowledges nothing.
//!
//! This is a deterministic core. Its driver performs the [`Effect`]s, and calls [`Debts::look`] about every 100 ms
//! once its node has the cluster's time.

mod message;
mod patterns;
#[cfg(test)]
mod tests;
mod topics;

use std::collections::BTreeMap;

use bifrust_model::{Hlc, NodeRef};
use bytes::Bytes;

use self::message::Message;
pub use self::message::Missed;
use self::topics::{Content, Topics};
use crate::publishes::Packed;
use crate::wire::Malformed;

/// Milliseconds after its last dropped message for which a node that is gone may still get a notice. It has closed its
/// clients long before; only those of a node that has just returned need one.
const REMEMBERED_MS: u64 = 600_000;

/// Milliseconds for which the publishers of a dropped parcel wait for the notice or a witness. Then they get no answer,
/// and repeat their messages. If a later parcel has arrived, they wait on: the repeated messages would be out of order.
const DOUBTED_MS: u64 = 4_000;

/// What this node knows of another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeStatus {
    /// It takes part in the cluster, or this node cannot tell which of the two does not.
    Present,
    /// It is down, or does not reach the majority.
    Away,
    /// It has been away for so long that it has closed its clients.
    Gone,
    /// Its process has stopped in order, or was followed by another one.
    Ended,
}

/// The cluster at one moment.
pub struct View<'a> {
    /// A stamp of this node's clock.
    pub now: Hlc,
    /// The status of a node.
    pub status: &'a dyn Fn(NodeRef) -> NodeStatus,
    /// The other nodes that are present.
    pub witnesses: &'a [NodeRef],
    /// False in a cluster of two nodes, which has none.
    pub needs_witness: bool,
    /// False while this node is cut off. Its publishers have left, and repeat their messages elsewhere.
    pub serves_clients: bool,
}

/// What the driver has to do.
#[derive(Debug, PartialEq, Eq)]
pub enum Effect<A> {
    /// Answer those who wait for a parcel: with an acknowledgement if true, else with none.
    Answer(A, bool),
    /// Send this control message, and pass the outcome to [`Debts::handle_told`]. The other node passes it to
    /// [`Debts::handle_message`].
    Tell(Telling, Bytes),
    /// End the transient sessions of this node that may have missed messages.
    EndSessions(Missed),
}

/// A control message under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Telling {
    /// Its receiver.
    pub to: NodeRef,
    /// The version of the list of debts that it has; `None` for a notice.
    version: Option<u64>,
}

/// A parcel under way.
#[derive(Debug)]
pub struct Ticket {
    to: NodeRef,
    number: u64,
    /// `None` if all its messages have QoS 0.
    content: Option<Content>,
}

/// What this node owes to others, and what it has witnessed. `A` stands for those who wait for a parcel.
pub struct Debts<A> {
    own: NodeRef,
    accounts: BTreeMap<NodeRef, Account<A>>,
    tickets: u64,
    /// Rises with each change of the nodes that are owed messages, or of their topics.
    version: u64,
    witnesses: BTreeMap<NodeRef, Witness>,
    debtors: BTreeMap<NodeRef, Debtor>,
    effects: Vec<Effect<A>>,
}

/// The messages for one node.
struct Account<A> {
    /// Parcels under way whose publishers have no answer yet.
    unanswered: BTreeMap<u64, (Option<Content>, A)>,
    /// Parcels under way with QoS 1 or 2, answered or not.
    under_way: usize,
    /// Those of them that are acknowledged.
    acknowledged: usize,
    /// The number of the latest parcel with QoS 1 or 2 that has arrived.
    arrived: u64,
    /// Dropped parcels that the node has no notice of.
    dropped: Dropped<A>,
    /// Those whose notice is under way.
    told: Option<Dropped<A>>,
    /// The topics that the list of debts names for the node. They only grow until the debt is paid.
    listed: Topics,
    /// The first version of the list of debts that names the node with these topics.
    owed_since: Option<u64>,
    is_away: bool,
    /// Whether the node is away and a witness has that version.
    is_excused: bool,
}

struct Dropped<A> {
    /// Of the acknowledged parcels. Publishers repeat the others, so these end no session once they are given up.
    missed: Missed,
    /// The oldest first.
    unanswered: Vec<Unanswered<A>>,
}

/// A dropped parcel whose publishers still wait.
struct Unanswered<A> {
    /// That of its ticket.
    number: u64,
    /// Its topics, and when it was dropped.
    missed: Missed,
    waiting: A,
}

/// A node that this one tells its debts.
#[derive(Default)]
struct Witness {
    /// The version of the list that it has.
    version: u64,
    is_being_told: bool,
}

/// A node that has told this one its debts.
struct Debtor {
    version: u64,
    owed: Vec<(NodeRef, Topics)>,
    /// When it was last present. It has acknowledged nothing long after that. `None` until the next look: its message may
    /// come before this node has the cluster's time, and a stamp that is too early would spare sessions.
    seen: Option<Hlc>,
}

impl<A> Debts<A> {
    /// The debts of a node that has just started.
    pub fn new(own: NodeRef) -> Self {
        Self {
            own,
            accounts: BTreeMap::new(),
            tickets: 0,
            version: 0,
            witnesses: BTreeMap::new(),
            debtors: BTreeMap::new(),
            effects: Vec::new(),
        }
    }

    /// What is to be done after the calls so far.
    pub fn take_effects(&mut self) -> Vec<Effect<A>> {
        std::mem::take(&mut self.effects)
    }

    /// Records a parcel before it is sent.
    pub fn send(&mut self, to: NodeRef, packed: &Packed, waiting: A) -> Ticket {
        self.record(to, Content::of(packed), waiting)
    }

    fn record(&mut self, to: NodeRef, content: Option<Content>, waiting: A) -> Ticket {
        self.tickets += 1;
        let number = self.tickets;
        let account = self.accounts.entry(to).or_default();
        account.under_way += usize::from(content.is_some());
        let is_witnessed = |it: &Content| account.is_excused && account.listed.covers_parcel(it);
        if content.as_ref().map_or(account.is_away, is_witnessed) {
            account.acknowledged += usize::from(content.is_some());
            self.effects.push(Effect::Answer(waiting, true));
        } else {
            account
                .unanswered
                .insert(number, (content.clone(), waiting));
        }
        Ticket {
            to,
            number,
            content,
        }
    }

    /// The other node has handled a parcel.
    pub fn handle_arrived(&mut self, ticket: &Ticket) {
        let Some(account) = self.accounts.get_mut(&ticket.to) else {
            return;
        };
        if ticket.content.is_some() {
            account.arrived = account.arrived.max(ticket.number);
        }
        let waiting = account.end(ticket);
        self.effects
            .extend(waiting.map(|it| Effect::Answer(it, true)));
    }

    /// A parcel was dropped.
    pub fn handle_dropped(&mut self, ticket: &Ticket, now: Hlc) {
        let Some(account) = self.accounts.get_mut(&ticket.to) else {
            return; // The node has ended.
        };
        match (&ticket.content, account.end(ticket)) {
            (Some(content), Some(waiting)) => {
                let mut missed = Missed::default();
                missed.add_parcel(content, now);
                account.dropped.unanswered.push(Unanswered {
                    number: ticket.number,
                    missed,
                    waiting,
                });
            }
            (Some(content), None) => account.dropped.missed.add_parcel(content, now),
            (None, waiting) => (self.effects).extend(waiting.map(|it| Effect::Answer(it, true))),
        }
    }

    /// A message for a member of a group was dropped. It may go to another member if the answer is true. Otherwise this
    /// node may be cut off itself, and would reach no member.
    pub fn handle_returned(&mut self, to: NodeRef, waiting: A, now: Hlc) {
        // Without topics, the notice ends no session.
        let ticket = self.record(to, Some(Content::default()), waiting);
        self.handle_dropped(&ticket, now);
    }

    /// Handles the outcome of [`Effect::Tell`].
    pub fn handle_told(&mut self, telling: Telling, is_handled: bool) {
        let Some(version) = telling.version else {
            return self.handle_noticed(telling.to, is_handled);
        };
        if let Some(witness) = self.witnesses.get_mut(&telling.to) {
            witness.is_being_told = false;
            if is_handled {
                witness.version = version;
            }
        }
        for account in self.accounts.values_mut().filter(|_| is_handled) {
            if account.is_away && account.owed_since.is_some_and(|since| since <= version) {
                account.excuse(&mut self.effects);
            }
        }
    }

    fn handle_noticed(&mut self, node: NodeRef, is_handled: bool) {
        let Some(account) = self.accounts.get_mut(&node) else {
            return;
        };
        let Some(mut told) = account.told.take() else {
            return;
        };
        if is_handled {
            told.acknowledge(&Topics::all(), &mut self.effects);
        } else {
            account.dropped.missed.merge(&told.missed);
            account.dropped.unanswered.splice(..0, told.unanswered);
        }
    }

    /// Handles a control message of another node's [`Debts`].
    pub fn handle_message(&mut self, from: NodeRef, bytes: &[u8]) -> Result<(), Malformed> {
        match Message::decode(bytes)? {
            Message::Notice(missed) => self.effects.push(Effect::EndSessions(missed)),
            Message::Owed(version, owed) => {
                if self
                    .debtors
                    .get(&from)
                    .is_none_or(|known| known.version < version)
                {
                    let debtor = Debtor {
                        version,
                        owed,
                        seen: None,
                    };
                    self.debtors.insert(from, debtor);
                }
            }
        }
        Ok(())
    }

    /// Acts on the state of the cluster.
    pub fn look(&mut self, view: &View<'_>) {
        self.inherit(view);
        let (next, effects) = (self.version + 1, &mut self.effects);
        let mut has_changed = false;
        self.accounts.retain(|node, account| {
            let before = account.owed_since;
            let is_kept = account.look(*node, view, next, effects);
            has_changed |= before != account.owed_since.filter(|_| is_kept);
            is_kept
        });
        self.version += u64::from(has_changed);
        self.tell_witnesses(view);
    }

    /// Takes over the debts of nodes that have ended.
    fn inherit(&mut self, view: &View<'_>) {
        let mut inherited = Vec::new();
        self.debtors.retain(|node, debtor| {
            let seen = debtor.seen.get_or_insert(view.now);
            match (view.status)(*node) {
                NodeStatus::Present => *seen = view.now,
                NodeStatus::Away => {}
                NodeStatus::Gone | NodeStatus::Ended => {
                    inherited.extend(debtor.owed.drain(..).map(|debt| (debt, *seen)));
                    return false;
                }
            }
            true
        });
        for ((to, topics), before) in inherited {
            let missed = Missed { topics, before };
            if to == self.own {
                self.effects.push(Effect::EndSessions(missed));
            } else if to.id != self.own.id {
                self.accounts
                    .entry(to)
                    .or_default()
                    .dropped
                    .missed
                    .merge(&missed);
            }
        }
    }

    fn tell_witnesses(&mut self, view: &View<'_>) {
        // One that is away keeps its list, and has to learn later that the debts are paid.
        self.witnesses.retain(|node, _| {
            matches!((view.status)(*node), NodeStatus::Present | NodeStatus::Away)
        });
        let owed = self
            .accounts
            .iter()
            .filter(|(_, it)| it.owed_since.is_some());
        let owed = owed.map(|(node, it)| (*node, it.listed.clone()));
        let mut list = None;
        for to in view.witnesses {
            let witness = self.witnesses.entry(*to).or_default();
            if witness.version < self.version && !witness.is_being_told {
                witness.is_being_told = true;
                let encode = || Message::Owed(self.version, owed.clone().collect()).encode();
                let message = list.get_or_insert_with(encode).clone();
                let (to, version) = (*to, Some(self.version));
                self.effects
                    .push(Effect::Tell(Telling { to, version }, message));
            }
        }
    }
}

impl<A> Account<A> {
    /// Returns those who still wait for the parcel.
    fn end(&mut self, ticket: &Ticket) -> Option<A> {
        let waiting = self.unanswered.remove(&ticket.number).map(|it| it.1);
        if ticket.content.is_some() {
            self.under_way = self.under_way.saturating_sub(1);
            self.acknowledged = self.acknowledged.saturating_sub(waiting.is_none().into());
        }
        waiting
    }

    /// Acknowledges the messages of the listed topics, and further ones for as long as the node is away.
    fn excuse(&mut self, effects: &mut Vec<Effect<A>>) {
        self.is_excused = true;
        self.answer_listed(effects);
    }

    fn answer_listed(&mut self, effects: &mut Vec<Effect<A>>) {
        let listed = &self.listed;
        for dropped in self.told.iter_mut().chain([&mut self.dropped]) {
            dropped.acknowledge(listed, effects);
        }
        let covered = self.unanswered.extract_if(.., |_, (content, _)| {
            content.as_ref().is_none_or(|it| listed.covers_parcel(it))
        });
        for (_, (content, waiting)) in covered {
            self.acknowledged += usize::from(content.is_some());
            effects.push(Effect::Answer(waiting, true));
        }
    }

    /// Lists the topics of all owed messages. Returns whether any was missing.
    fn list_topics(&mut self) -> bool {
        let mut has_grown = false;
        let dropped = self.told.iter().chain([&self.dropped]);
        for missed in dropped.flat_map(Dropped::all_missed) {
            if !self.listed.covers(&missed.topics) {
                self.listed.merge(&missed.topics);
                has_grown = true;
            }
        }
        for content in self.unanswered.values().filter_map(|it| it.0.as_ref()) {
            if !self.listed.covers_parcel(content) {
                self.listed.add_parcel(content);
                has_grown = true;
            }
        }
        has_grown
    }

    /// Returns whether the account is still needed. `version` is that of the next list of debts.
    fn look(
        &mut self,
        node: NodeRef,
        view: &View<'_>,
        version: u64,
        effects: &mut Vec<Effect<A>>,
    ) -> bool {
        let status = (view.status)(node);
        let is_forgotten = status == NodeStatus::Gone
            && self.under_way == 0
            && self.dropped.unanswered.is_empty()
            && self.dropped.missed.before.millis() + REMEMBERED_MS < view.now.millis();
        if status == NodeStatus::Ended || is_forgotten {
            self.listed = Topics::all();
            self.answer_listed(effects);
            return false;
        }
        let was_away = std::mem::replace(&mut self.is_away, status != NodeStatus::Present);
        if self.is_away && !was_away {
            self.owed_since = None; // Announced anew, so that a witness confirms that it still hears this node.
        }
        self.is_excused &= self.is_away;
        let has_dropped = !self.dropped.is_empty() || self.told.is_some();
        // A debt that is announced stays so until it is paid.
        let is_owed = if self.is_away {
            self.under_way > 0 || has_dropped || self.is_excused
        } else {
            self.owed_since.is_some() && (self.acknowledged > 0 || has_dropped)
        };
        // An unconfirmed list stays as it is. Otherwise new topics could outdate each list before a witness confirms it.
        let may_list = self.is_away && (self.is_excused || self.owed_since.is_none());
        if !is_owed {
            self.listed = Topics::default();
        } else if !view.needs_witness && !self.listed.is_all {
            (self.listed, self.owed_since) = (Topics::all(), None);
        } else if may_list && self.list_topics() {
            (self.owed_since, self.is_excused) = (None, false);
        }
        self.owed_since = is_owed.then(|| self.owed_since.unwrap_or(version));
        self.give_up_overdue(view, effects);
        if !self.is_away {
            self.give_notice(node, effects);
        } else if !is_owed {
            self.answer_listed(effects); // Only messages of QoS 0 are under way.
        } else if !view.needs_witness || self.is_excused {
            self.excuse(effects);
        }
        true
    }

    /// Leaves dropped parcels to their publishers. One that was overtaken needs its notice even so, because its repetition
    /// would reach the sessions after newer messages (guarantee C6).
    fn give_up_overdue(&mut self, view: &View<'_>, effects: &mut Vec<Effect<A>>) {
        let arrived = self.arrived;
        let overdue = self.dropped.unanswered.extract_if(.., |it| {
            !view.serves_clients
                || it.number > arrived && it.missed.before.millis() + DOUBTED_MS < view.now.millis()
        });
        for parcel in overdue {
            if parcel.number < arrived {
                self.dropped.missed.merge(&parcel.missed);
            }
            effects.push(Effect::Answer(parcel.waiting, false));
        }
    }

    fn give_notice(&mut self, to: NodeRef, effects: &mut Vec<Effect<A>>) {
        if self.told.is_none() && !self.dropped.is_empty() {
            let told = std::mem::take(&mut self.dropped);
            let mut missed = Missed::default();
            told.all_missed().for_each(|it| missed.merge(it));
            let notice = Message::Notice(missed).encode();
            effects.push(Effect::Tell(Telling { to, version: None }, notice));
            self.told = Some(told);
        }
    }
}

impl<A> Dropped<A> {
    fn is_empty(&self) -> bool {
        self.missed.topics.is_empty() && self.unanswered.is_empty()
    }

    fn all_missed(&self) -> impl Iterator<Item = &Missed> {
        std::iter::once(&self.missed).chain(self.unanswered.iter().map(|it| &it.missed))
    }

    /// Acknowledges the parcels that have only these topics.
    fn acknowledge(&mut self, topics: &Topics, effects: &mut Vec<Effect<A>>) {
        let is_covered = |it: &mut Unanswered<A>| topics.covers(&it.missed.topics);
        for parcel in self.unanswered.extract_if(.., is_covered) {
            self.missed.merge(&parcel.missed);
            effects.push(Effect::Answer(parcel.waiting, true));
        }
    }
}

impl<A> Default for Account<A> {
    fn default() -> Self {
        Self {
            unanswered: BTreeMap::new(),
            under_way: 0,
            acknowledged: 0,
            arrived: 0,
            dropped: Dropped::default(),
            told: None,
            listed: Topics::default(),
            owed_since: None,
            is_away: false,
            is_excused: false,
        }
    }
}

impl<A> Default for Dropped<A> {
    fn default() -> Self {
        Self {
            missed: Missed::default(),
            unanswered: Vec::new(),
        }
    }
}
