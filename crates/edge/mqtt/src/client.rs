//! The rules of MQTT for one connection.
//!
//! A [`Client`] borrows one connection and the shard's [`Context`], so it cannot reach another connection. A handler that
//! needs more returns it: an [`Ending`](crate::connection::ending::Ending) closes the connection, and a [`Next`] routes its
//! publishes. The caller acts on these after the borrow has ended, so a client can also receive its own messages.
//!
//! The type parameter says in which phase a handler runs, and so what it may touch:
//!
//! | `P` | `state` | Handlers |
//! |---|---|---|
//! | [`Phase`] | the phase itself | read, find the handler of a packet, answer or timer, and change the phase |
//! | [`Connecting`] | the CONNECT | authenticate, and claim the session |
//! | [`Connected`] | the session | all packets after CONNACK, and deliveries |
//! | any [`WithSession`] | the session | route accepted publishes, which goes on after the connection has ended |
//! | [`Closing`] | what is left to do | send the last bytes, and give the session back |
//! | any [`PhaseType`] | not accessible | write, pause and resume |
//!
//! [`late`] handles the answers that arrive after their phase is over, and the results of QoS 0 publishes.

mod ack;
mod acl;
mod beat;
mod buffers;
mod close;
pub(crate) mod connect;
pub(crate) mod deliver;
mod delivery_events;
mod dispatch;
mod events;
mod explain;
pub(crate) mod input;
pub(crate) mod late;
mod leave;
mod loss_mark;
mod member_waits;
pub(crate) mod memory;
mod observe;
mod output;
mod patience;
mod pressure;
pub(crate) mod publish;
mod quotas;
mod rates;
mod seats;
pub(crate) mod subscribe;
mod telling;
mod timers;

use crate::connection::closing::{Closing, Leaving};
use crate::connection::connecting::Connecting;
use crate::connection::{Connection, Pause, Phase};
use crate::context::Context;
use crate::id::ConnectionId;
use crate::session::Session;
use publish::route::Route;

/// One connection in the phase `P`, while the shard works on it.
pub(crate) struct Client<'a, P: PhaseType> {
    pub(crate) id: ConnectionId,
    pub(crate) connection: &'a mut Connection,
    pub(crate) state: &'a mut P::State,
    pub(crate) cx: &'a mut Context,
}

/// A type that stands for a phase of a connection.
pub(crate) trait PhaseType {
    type State;

    /// `None` if the connection is in another phase.
    fn state_in(phase: &mut Phase) -> Option<&mut Self::State>;
}

/// The phases in which a client has a session: [`Connected`] and [`Leaving`].
pub(crate) trait WithSession: PhaseType<State = Session> {
    const IS_CONNECTED: bool;
}

/// The phase from CONNACK to the end of the connection.
pub(crate) enum Connected {}

impl PhaseType for Phase {
    type State = Self;

    fn state_in(phase: &mut Phase) -> Option<&mut Self> {
        Some(phase)
    }
}

impl PhaseType for Connecting {
    type State = Self;

    fn state_in(phase: &mut Phase) -> Option<&mut Self> {
        phase.connecting()
    }
}

impl PhaseType for Connected {
    type State = Session;

    fn state_in(phase: &mut Phase) -> Option<&mut Session> {
        phase.session()
    }
}

impl PhaseType for Leaving {
    type State = Session;

    fn state_in(phase: &mut Phase) -> Option<&mut Session> {
        Some(&mut phase.closing()?.leaving.as_mut()?.session)
    }
}

impl PhaseType for Closing {
    type State = Self;

    fn state_in(phase: &mut Phase) -> Option<&mut Self> {
        phase.closing()
    }
}

impl WithSession for Connected {
    const IS_CONNECTED: bool = true;
}

impl WithSession for Leaving {
    const IS_CONNECTED: bool = false;
}

/// What is left to do for other connections when a handler has returned.
pub(crate) enum Next {
    Continue,
    /// A publish goes to its receivers.
    Route(Route),
    /// Publishes in the pipeline may be ready: see [`Client::next_route`].
    Advance,
}

impl Client<'_, Phase> {
    /// The client with the handlers of the phase `P`; `None` if it is in another phase.
    #[inline]
    pub(crate) fn in_phase<P: PhaseType>(&mut self) -> Option<Client<'_, P>> {
        Some(Client {
            id: self.id,
            connection: self.connection,
            state: P::state_in(self.state)?,
            cx: self.cx,
        })
    }
}

impl<P: WithSession> Client<'_, P> {
    /// `None` if the connection has ended.
    #[inline]
    fn connected(&mut self) -> Option<Client<'_, Connected>> {
        P::IS_CONNECTED.then_some(Client {
            id: self.id,
            connection: self.connection,
            state: self.state,
            cx: self.cx,
        })
    }
}

impl<P: PhaseType> Client<'_, P> {
    /// Stops reading, until this reason is removed.
    pub(crate) fn pause(&mut self, pause: Pause) {
        self.connection.pause(pause, self.cx.now_ms);
        if self.connection.has_overdue_input {
            // Messages wait for a read, which may not come soon now.
            self.mark_dirty();
        }
        match pause {
            Pause::Publish | Pause::Store | Pause::Rate | Pause::Quota | Pause::Memory => {
                self.watch_unread()
            }
            // These pauses are short, or `check_answers` notices that they last.
            Pause::Connect
            | Pause::Unknown
            | Pause::Filters
            | Pause::Window
            | Pause::Output
            | Pause::Quantum => {}
        }
    }

    /// Removes one reason for a pause. Reading continues after the last one is removed.
    #[inline]
    pub(crate) fn resume(&mut self, pause: Pause) {
        if self.connection.unpause(pause, self.cx.now_ms) {
            self.wake();
        }
    }

    /// Has the connection read, or write what waited for its socket, in this turn or the next.
    #[inline]
    pub(crate) fn wake(&mut self) {
        if !std::mem::replace(&mut self.connection.is_woken, true) {
            self.cx.agenda.woken.push_back(self.id.slot);
        }
    }
}
