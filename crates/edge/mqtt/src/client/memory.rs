//! What a connection holds of the shard's [pools](crate::session::charge), and how it gives that back.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};

use bifrust_model::EventKind;
use bifrust_mqtt_codec::ReasonCode;

use super::{Client, Connected};
use crate::connection::Phase;
use crate::connection::connecting::ConnectStep;
use crate::connection::ending::Ending;
use crate::context::Context;
use crate::metrics::Drop;
use crate::session::Session;
use crate::session::charge::{Loan, Room};

/// This many bytes of a CONNECT need no loan.
const CONNECT_SMALL: usize = 4 << 10;

/// Nor does a CONNECT of this size while it is authenticated, so that a storm of clients with long tokens is not refused.
const WAITING_SMALL: usize = 16 << 10;

const ABOVE_SHARE: &str = "the memory for queues is full, and the tenant holds more than its share";

/// What a connection loses when it gives way.
#[derive(Clone, Copy)]
pub(crate) enum Loss {
    /// Queued QoS 0 messages, as many as necessary.
    Qos0,
    /// The connection, because other messages may not be lost silently.
    Connection,
}

impl Client<'_, Phase> {
    /// Charges the bytes of an incomplete CONNECT to the client's network. Otherwise, clients that have not
    /// authenticated could use up all memory.
    #[inline]
    pub(super) fn charge_connect(&mut self) -> Result<(), Ending> {
        let bytes = self.connection.tail.len();
        if bytes > CONNECT_SMALL
            && let Some(peer) = self.connection.peer()
            && let Phase::Fresh(loan) = self.state
        {
            resize(
                loan.get_or_insert_with(|| Box::new(lend(self.cx, peer))),
                bytes,
            )?;
        }
        Ok(())
    }

    /// The room of the connection's owner, and the bytes that [`Self::give_way`] can free in it; `None` if there are none.
    pub(crate) fn reclaimable(&mut self) -> Option<(Room, u64)> {
        match &*self.state {
            Phase::Fresh(Some(loan)) => Some((loan.room().clone(), loan.bytes() as u64)),
            Phase::Connecting(connecting) => match &connecting.step {
                ConnectStep::Authenticating(Some(loan)) => {
                    Some((loan.room().clone(), loan.bytes() as u64))
                }
                _ => None,
            },
            Phase::Serving(session) => {
                let bytes = Some(reclaimable(session)).filter(|bytes| *bytes > 0)?;
                Some((
                    self.cx.memory.queues.room(session.tenant.number).clone(),
                    bytes,
                ))
            }
            _ => None,
        }
    }

    /// Frees memory of an owner above its share.
    pub(crate) fn give_way(&mut self, room: &Room, loss: Loss) -> Result<(), Ending> {
        match (loss, self.in_phase::<Connected>()) {
            (Loss::Connection, None) => Err(too_many_connects()),
            (Loss::Connection, Some(client)) if reclaimable(client.state) > 0 => Err(Ending::of(
                EventKind::Overflowed,
                ReasonCode::QUOTA_EXCEEDED,
                ABOVE_SHARE,
            )),
            (Loss::Connection, Some(_)) | (Loss::Qos0, None) => Ok(()),
            (Loss::Qos0, Some(mut client)) => {
                while room.must_give_way()
                    && let Some(item) = client.state.queue.drop_oldest_qos0()
                {
                    client.emit_drop(EventKind::Qos0Dropped, Drop::Full, |event| {
                        event.topic(&item.body.topic).detail(ABOVE_SHARE)
                    });
                    client.mark_dirty();
                }
                Ok(())
            }
        }
    }
}

/// The loan for a whole CONNECT of `bytes`, which is kept while it is authenticated. It replaces that for its arrival.
pub(super) fn lend_for_waiting(
    cx: &mut Context,
    phase: &mut Phase,
    peer: SocketAddr,
    bytes: usize,
) -> Result<Option<Loan>, Ending> {
    *phase = Phase::Fresh(None);
    if bytes <= WAITING_SMALL {
        return Ok(None);
    }
    let mut loan = lend(cx, peer);
    resize(&mut loan, bytes)?;
    Ok(Some(loan))
}

fn lend(cx: &mut Context, peer: SocketAddr) -> Loan {
    cx.memory.unauthenticated.room(network_of(peer.ip())).lend()
}

fn resize(loan: &mut Loan, bytes: usize) -> Result<(), Ending> {
    loan.resize(bytes);
    if loan.room().is_full() {
        return Err(too_many_connects());
    }
    Ok(())
}

fn reclaimable(session: &Session) -> u64 {
    let shares = session
        .shares
        .as_ref()
        .filter(|shares| shares.is_above_assured());
    session.queue.bytes() + shares.map_or(0, |shares| shares.bytes())
}

fn too_many_connects() -> Ending {
    Ending::silent(
        EventKind::ResourceThrottled,
        "too many large CONNECTs are arriving",
    )
}

/// An IPv6 host can choose any address of its /64 network.
fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}
