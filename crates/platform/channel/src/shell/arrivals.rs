//! Receives the batches of other nodes.

use std::sync::Arc;

use bifrust_model::{NodeId, NodeRef, TenantNumber};
use bifrust_rpc::{Body, Reply, Request, Service, Status};
use bytes::Bytes;
use hashbrown::HashMap;
use parking_lot::Mutex;
use prost::Message as _;

use super::metrics::Metrics;
use super::now_ms;
use crate::channel::{ChannelTerms, Lane};
use crate::receiver::{Receiver, Verdict};
use crate::wire::{Answer, Head};

/// Maximum number of nodes whose batches are accepted. Only members of the cluster can send any.
const NODES_MAX: usize = 4096;

/// Handles the messages of other nodes. The functions run on threads of the links, so they must not block. Those
/// of one node and lane are called one after the other.
///
/// Bodies are slices of a larger buffer, so copy what is kept for long.
pub trait Arrivals: Send + Sync + 'static {
    /// Handles live publishes; [`publishes::read`](crate::publishes::read) reads their parcels. When this returns,
    /// each message is queued for its subscribers or counted as dropped.
    fn publishes(&self, from: NodeRef, parcels: Vec<(TenantNumber, Bytes)>);

    /// Handles a control message.
    fn control(&self, from: NodeRef, message: Bytes);

    /// Whether a tenant has too much queued on this node. Its publishers on other nodes then wait.
    fn is_crowded(&self, tenant: TenantNumber) -> bool;

    /// Publishers of this node that [`Peer::must_wait`](crate::Peer::must_wait) told to wait should ask again.
    fn has_room(&self);
}

/// The receiving sides of the channels of other nodes.
pub(super) struct Receivers {
    terms: ChannelTerms,
    arrivals: Arc<dyn Arrivals>,
    metrics: Arc<Metrics>,
    nodes: Mutex<HashMap<NodeId, Arc<[Mutex<Receiver>; 2]>>>,
}

/// The same, as a service of the links.
pub(super) struct ArrivalService(pub(super) Arc<Receivers>);

impl Service for ArrivalService {
    fn request(&self, request: Request, reply: Reply) {
        match self.0.receive(request) {
            Ok(answer) => {
                let header = answer.encode_to_vec().into();
                reply.done(Body {
                    header,
                    payload: Bytes::new(),
                });
            }
            Err(status) => reply.fail(status, Body::default()),
        }
    }
}

impl Receivers {
    pub(super) fn new(
        terms: ChannelTerms,
        arrivals: Arc<dyn Arrivals>,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self {
            terms,
            arrivals,
            metrics,
            nodes: Mutex::default(),
        }
    }

    fn receive(&self, request: Request) -> Result<Answer, Status> {
        let Request {
            peer, target, body, ..
        } = request;
        let method = usize::from(target.method);
        let lane = *Lane::ALL.get(method).ok_or(Status::NO_METHOD)?;
        let head = Head::read(&body.header);
        let read = head.and_then(|head| Ok((head.parcels(&body.payload)?, head)));
        let (parcels, head) = read.map_err(|_| {
            self.metrics.malformed.add(1);
            Status::MALFORMED
        })?;
        let lanes = self.of(peer.id).ok_or(Status::OVERLOADED)?;
        // Held while the messages are handled: after a broken connection, the same batch may arrive on two threads.
        let mut receiver = lanes[method].lock();
        let verdict = receiver.judge(now_ms(), peer.incarnation.0, &head);
        match verdict {
            Verdict::Handle => self.handle(peer, lane, parcels),
            Verdict::Skip => {}
            Verdict::Late => self.metrics.late.add(1),
            Verdict::Outdated => return Err(Status::LEAVING),
        }
        let is_crowded =
            |tenant| lane == Lane::Publishes && self.arrivals.is_crowded(TenantNumber(tenant));
        Ok(receiver.answer(now_ms(), verdict, &head, is_crowded))
    }

    fn handle(&self, peer: NodeRef, lane: Lane, parcels: Vec<(u64, Bytes)>) {
        match lane {
            Lane::Publishes => {
                let parcels = parcels.into_iter();
                let parcels = parcels.map(|(tenant, body)| (TenantNumber(tenant), body));
                self.arrivals.publishes(peer, parcels.collect());
            }
            Lane::Control => {
                for (_, message) in parcels {
                    self.arrivals.control(peer, message);
                }
            }
        }
    }

    fn of(&self, node: NodeId) -> Option<Arc<[Mutex<Receiver>; 2]>> {
        let mut nodes = self.nodes.lock();
        if let Some(lanes) = nodes.get(&node) {
            return Some(lanes.clone());
        }
        if nodes.len() >= NODES_MAX {
            return None;
        }
        let lanes = Lane::ALL.map(|lane| Mutex::new(Receiver::new(*self.terms.of(lane))));
        let lanes = Arc::new(lanes);
        nodes.insert(node, lanes.clone());
        Some(lanes)
    }

    /// Forgets nodes that are gone.
    pub(super) fn retain(&self, is_there: impl Fn(NodeId) -> bool) {
        self.nodes.lock().retain(|node, lanes| {
            let is_there = is_there(*node);
            if !is_there {
                lanes.iter().for_each(|lane| lane.lock().close());
            }
            is_there
        });
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::Incarnation;
    use bifrust_plugin_api::NoMeters;
    use bifrust_rpc::{Priority, Target};

    use super::*;

    struct Unreached;

    impl Arrivals for Unreached {
        fn publishes(&self, _: NodeRef, _: Vec<(TenantNumber, Bytes)>) {
            panic!("a refused batch was handled");
        }

        fn control(&self, _: NodeRef, _: Bytes) {
            panic!("a refused batch was handled");
        }

        fn is_crowded(&self, _: TenantNumber) -> bool {
            false
        }

        fn has_room(&self) {}
    }

    #[test]
    fn refused_batches_are_counted() {
        let metrics = Arc::new(Metrics::new(&NoMeters));
        let receivers = Receivers::new(
            ChannelTerms::default(),
            Arc::new(Unreached),
            metrics.clone(),
        );
        let receive = |header: Vec<u8>| {
            receivers.receive(Request {
                peer: NodeRef {
                    id: NodeId(1),
                    incarnation: Incarnation(1),
                },
                target: Target {
                    service: 0,
                    instance: 0,
                    method: 0,
                },
                priority: Priority::Data,
                deadline: None,
                body: Body::header(header),
            })
        };
        assert_eq!(receive(vec![0xff]).err(), Some(Status::MALFORMED));
        assert_eq!(
            metrics.malformed.value(),
            1,
            "bifrust_channel_malformed_batches"
        );

        let opened = receive(Head::default().encode_to_vec()).unwrap();
        let old = Head {
            session: opened.session,
            sequence: 1,
            tenants: vec![1],
            lengths: vec![0],
            token: opened.token.wrapping_sub(60_000),
            ..Head::default()
        };
        assert!(receive(old.encode_to_vec()).unwrap().is_late);
        assert_eq!(metrics.late.value(), 1, "bifrust_channel_late_batches");
    }
}
