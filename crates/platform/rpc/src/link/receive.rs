//! Handling of received frames, including checks that the peer keeps to the protocol.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Bytes, BytesMut};

use super::limits::cost;
use super::send::{ANSWERS, CALLS};
use super::{Assembly, Body, Effect, Incoming, Link, PeerRequest, slot_of};
use crate::error::{LinkError, Status};
use crate::frame::{self, Answer, Call, CallKind, Frame, Kind, PAYLOAD_MAX, Priority, Side};

impl<W> Link<W> {
    /// Handles all complete frames in `buffer`. After an error, the connection must be closed.
    pub fn receive(
        &mut self,
        now_ms: u64,
        buffer: &mut BytesMut,
        effects: &mut Vec<Effect<W>>,
    ) -> Result<(), LinkError> {
        // The start of a frame stays in the buffer, and is no sign of life when it is seen again.
        if self.agreed.is_none() || buffer.len() == self.incomplete_bytes {
            return Ok(());
        }
        self.last_received_ms = now_ms;
        self.ping_sent_ms = None;
        while let Some(frame) = frame::read(buffer)? {
            self.receive_frame(now_ms, frame, effects)?;
        }
        self.incomplete_bytes = buffer.len();
        self.acknowledge_bytes(now_ms);
        Ok(())
    }

    fn receive_frame(
        &mut self,
        now_ms: u64,
        frame: Frame,
        effects: &mut Vec<Effect<W>>,
    ) -> Result<(), LinkError> {
        match frame {
            Frame::Call(call) => self.receive_call(now_ms, call, effects),
            Frame::Answer(answer) => self.receive_answer(now_ms, answer, effects),
            Frame::Part { id, side, payload } => {
                self.receive_part(now_ms, id, side, &payload, effects)
            }
            Frame::Cancel { id, .. } => {
                if let Some(request) = self.peer_requests.get(&id) {
                    request.cancelled.store(true, Ordering::Relaxed);
                }
                Ok(())
            }
            Frame::Credit {
                side,
                priority,
                bytes,
            } => self.receive_credit(now_ms, side, priority, bytes),
            Frame::Ping { id } => {
                self.outbox.frame(Priority::Consensus, &Frame::Pong { id });
                Ok(())
            }
            Frame::Pong { id } => {
                self.receive_pong(id, effects);
                Ok(())
            }
            Frame::Clock { stamp } => {
                effects.push(Effect::Clock(stamp));
                Ok(())
            }
            Frame::Leave => {
                self.peer_is_leaving = true;
                effects.push(Effect::Leaving);
                Ok(())
            }
        }
    }

    fn receive_credit(
        &mut self,
        now_ms: u64,
        side: Side,
        priority: Priority,
        bytes: u32,
    ) -> Result<(), LinkError> {
        let index = priority.index();
        let class = match side {
            Side::Responder => CALLS,
            Side::Requester => ANSWERS,
        };
        let credit = self.credit[class][index].checked_add(bytes);
        let window = self.limits().windows[index];
        match credit {
            Some(credit) if credit <= window => self.credit[class][index] = credit,
            _ => return Err(LinkError::TooMuchCredit),
        }
        self.pump(now_ms);
        Ok(())
    }

    fn take_credit(
        &mut self,
        class: usize,
        priority: Priority,
        cost: u32,
    ) -> Result<(), LinkError> {
        let index = priority.index();
        let received = self.received[class][index].saturating_add(cost);
        if received > self.limits().windows[index] {
            return Err(LinkError::WindowExceeded);
        }
        self.received[class][index] = received;
        Ok(())
    }

    #[inline]
    fn receive_call(
        &mut self,
        now_ms: u64,
        call: Call,
        effects: &mut Vec<Effect<W>>,
    ) -> Result<(), LinkError> {
        let total = call.total as usize;
        let cost = cost(Kind::Request, call.header.len(), total);
        self.take_credit(CALLS, call.priority, cost)?;
        if call.payload.len() == total {
            self.deliver(now_ms, call, cost, effects)
        } else {
            self.begin_assembly(call.id, Side::Requester, total, Frame::Call(call))
        }
    }

    fn receive_answer(
        &mut self,
        now_ms: u64,
        answer: Answer,
        effects: &mut Vec<Effect<W>>,
    ) -> Result<(), LinkError> {
        let (slot, generation) = slot_of(answer.id);
        let request = self.own_requests.get(slot);
        if request.is_none_or(|request| request.generation != generation || !request.is_sent()) {
            return Err(LinkError::UnexpectedFrame);
        }
        let total = answer.total as usize;
        let cost = cost(Kind::Answer, answer.header.len(), total);
        self.take_credit(ANSWERS, answer.priority, cost)?;
        if answer.payload.len() == total {
            self.finish(now_ms, answer, cost, effects);
            Ok(())
        } else {
            self.begin_assembly(answer.id, Side::Responder, total, Frame::Answer(answer))
        }
    }

    /// Starts to collect a payload that arrives in several frames.
    fn begin_assembly(
        &mut self,
        id: u64,
        side: Side,
        total: usize,
        first: Frame,
    ) -> Result<(), LinkError> {
        // The whole message was charged against the window, so `total` is bounded by its size.
        let mut payload = BytesMut::with_capacity(total);
        payload.extend_from_slice(first.payload().map_or(&[], |payload| &payload[..]));
        let first = without_payload(first);
        let assembly = Assembly {
            first,
            payload,
            total,
        };
        match self.assemblies.insert((id, side), assembly) {
            None => Ok(()),
            Some(_) => Err(LinkError::UnexpectedFrame),
        }
    }

    fn receive_part(
        &mut self,
        now_ms: u64,
        id: u64,
        side: Side,
        part: &[u8],
        effects: &mut Vec<Effect<W>>,
    ) -> Result<(), LinkError> {
        let Some(assembly) = self.assemblies.get_mut(&(id, side)) else {
            return Err(LinkError::UnexpectedFrame);
        };
        let missing = assembly.total - assembly.payload.len();
        if part.len() != missing.min(PAYLOAD_MAX) {
            return Err(LinkError::UnexpectedFrame);
        }
        assembly.payload.extend_from_slice(part);
        if part.len() < missing {
            return Ok(());
        }
        let Some(whole) = self.assemblies.remove(&(id, side)) else {
            return Ok(());
        };
        let payload = whole.payload.freeze();
        match whole.first {
            Frame::Call(mut call) => {
                let cost = cost(Kind::Request, call.header.len(), whole.total);
                call.payload = payload;
                self.deliver(now_ms, call, cost, effects)
            }
            Frame::Answer(mut answer) => {
                let cost = cost(Kind::Answer, answer.header.len(), whole.total);
                answer.payload = payload;
                self.finish(now_ms, answer, cost, effects);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    fn finish(&mut self, now_ms: u64, answer: Answer, cost: u32, effects: &mut Vec<Effect<W>>) {
        self.return_credit(ANSWERS, answer.priority, cost);
        self.complete_request(answer, effects);
        if self.has_waiting() {
            self.pump(now_ms);
        }
    }

    #[inline]
    fn deliver(
        &mut self,
        now_ms: u64,
        call: Call,
        cost: u32,
        effects: &mut Vec<Effect<W>>,
    ) -> Result<(), LinkError> {
        let kind = call.kind;
        let incoming = Incoming {
            id: call.id,
            priority: call.priority,
            target: call.target,
            // The timeout is rounded up, because the peer computed it in whole milliseconds.
            deadline_ms: (call.timeout_ms > 0).then(|| now_ms + 1 + u64::from(call.timeout_ms)),
            body: Body {
                header: call.header,
                payload: call.payload,
            },
            cost,
            cancelled: None,
        };
        if kind == CallKind::OneWay {
            effects.push(Effect::OneWay(incoming));
            return Ok(());
        }
        self.deliver_request(incoming, effects)
    }

    fn deliver_request(
        &mut self,
        mut incoming: Incoming,
        effects: &mut Vec<Effect<W>>,
    ) -> Result<(), LinkError> {
        if self.peer_requests.len() >= self.limits().requests as usize {
            return Err(LinkError::TooManyRequests);
        }
        if self.is_leaving {
            self.return_credit(CALLS, incoming.priority, incoming.cost);
            let status = Status::LEAVING;
            self.send_answer(incoming.id, incoming.priority, status, Body::default());
            return Ok(());
        }
        let cancelled = Arc::new(AtomicBool::new(false));
        let request = PeerRequest {
            cancelled: cancelled.clone(),
        };
        if self.peer_requests.insert(incoming.id, request).is_some() {
            return Err(LinkError::UnexpectedFrame);
        }
        incoming.cancelled = Some(cancelled);
        effects.push(Effect::Request(incoming));
        Ok(())
    }
}

impl<W> super::OwnRequest<W> {
    fn is_sent(&self) -> bool {
        self.state == super::RequestState::Sent
    }
}

/// Removes the payload and copies the header, so that the read buffer can be freed.
fn without_payload(mut first: Frame) -> Frame {
    match &mut first {
        Frame::Call(call) => {
            call.payload = Bytes::new();
            call.header = Bytes::copy_from_slice(&call.header);
        }
        Frame::Answer(answer) => {
            answer.payload = Bytes::new();
            answer.header = Bytes::copy_from_slice(&answer.header);
        }
        _ => {}
    }
    first
}
