//! Sending of messages: at once if there is credit, otherwise through a queue.

use bifrust_model::TenantNumber;
use bytes::Bytes;

use super::limits::{CREDIT_STEPS, cost};
use super::{
    Body, CallId, Effect, Link, Outgoing, OwnRequest, QueuedCall, RequestState, call_id, report,
    slot_of,
};
use crate::error::{CallError, Status};
use crate::frame::{Answer, Call, CallKind, Frame, HEADER_MAX, Kind, Priority, Side};

pub(super) const CALLS: usize = 0;
pub(super) const ANSWERS: usize = 1;

impl<W> Link<W> {
    /// Sends a request or queues it. An error returns `waiter` to the caller.
    pub fn request(
        &mut self,
        now_ms: u64,
        deadline_ms: u64,
        outgoing: Outgoing,
        waiter: W,
    ) -> Result<CallId, (CallError, W)> {
        let cost = call_cost(&outgoing.body);
        let can_send = match self.admit(outgoing.priority, cost, &outgoing.body) {
            Ok(has_credit) => has_credit && self.may_start(CallKind::Request),
            Err(error) => return Err((error, waiter)),
        };
        self.generation = (self.generation % GENERATION_MAX) + 1;
        let generation = self.generation;
        let slot = self.own_requests.insert(OwnRequest {
            generation,
            priority: outgoing.priority,
            deadline_ms,
            state: RequestState::Queued,
            waiter: Some(waiter),
        });
        let id = call_id(slot, generation);
        self.next_deadline_ms = self.next_deadline_ms.min(deadline_ms);
        let (flow, call) = to_call(outgoing, CallKind::Request, id);
        self.send_or_queue(
            now_ms,
            can_send,
            flow,
            cost,
            QueuedCall { call, deadline_ms },
        );
        Ok(CallId(id))
    }

    /// Sends or queues a one-way message. It is lost if the connection ends before it arrives.
    pub fn one_way(&mut self, now_ms: u64, outgoing: Outgoing) -> Result<(), CallError> {
        let cost = call_cost(&outgoing.body);
        let can_send = self.admit(outgoing.priority, cost, &outgoing.body)?;
        self.one_way_ids = self.one_way_ids.wrapping_add(1);
        let id = ONE_WAY_ID_FLAG | self.one_way_ids;
        let (flow, call) = to_call(outgoing, CallKind::OneWay, id);
        let deadline_ms = u64::MAX;
        self.send_or_queue(
            now_ms,
            can_send,
            flow,
            cost,
            QueuedCall { call, deadline_ms },
        );
        Ok(())
    }

    /// Cancels a call: its result is no longer reported.
    pub fn cancel(&mut self, call: CallId) {
        let (slot, generation) = slot_of(call.0);
        let Some(request) = self.own_requests.get_mut(slot) else {
            return;
        };
        if request.generation != generation || request.waiter.take().is_none() {
            return;
        }
        let priority = request.priority;
        match request.state {
            RequestState::Sent => self.send_cancel(call.0, priority),
            RequestState::Queued => {
                self.own_requests.remove(slot);
                self.drop_cancelled_calls();
            }
        }
    }

    /// Answers a request of the peer and returns its credit; `cost` is that of the request.
    pub fn answer(&mut self, id: u64, priority: Priority, cost: u32, status: Status, body: Body) {
        if self.peer_requests.remove(&id).is_none() {
            return; // the request came over an earlier connection
        }
        self.return_credit(CALLS, priority, cost);
        self.send_answer(id, priority, status, body);
    }

    pub(super) fn send_answer(&mut self, id: u64, priority: Priority, status: Status, body: Body) {
        if self.agreed.is_none() {
            return;
        }
        let bytes = cost(Kind::Answer, body.header.len(), body.payload.len());
        let is_too_large =
            bytes > self.limits().message_max(priority) || body.header.len() > HEADER_MAX;
        let queue = &self.waiting_answers[priority.index()];
        let is_full = !queue.is_empty()
            && (self.waiting_answer_bytes.saturating_add(bytes as usize)
                > self.bounds.waiting_bytes);
        let (status, body) = match (is_too_large, is_full) {
            (true, _) => (Status::TOO_LARGE, Body::default()),
            (_, true) => (Status::DROPPED, Body::default()),
            _ => (status, body),
        };
        let total = u32::try_from(body.payload.len()).unwrap_or(u32::MAX);
        let answer = Answer {
            id,
            priority,
            status: status.0,
            total,
            header: body.header,
            payload: body.payload,
        };
        let cost = answer_cost(&answer);
        let credit = &mut self.credit[ANSWERS][priority.index()];
        if queue.is_empty() && *credit >= cost {
            *credit -= cost;
            return self.outbox.answer(answer);
        }
        self.waiting_answer_bytes += cost as usize;
        self.waiting_answers[priority.index()].push_back(answer);
    }

    /// Returns the credit of handled one-way messages; `costs` has the sum for each priority.
    pub fn calls_done(&mut self, costs: [u32; 3]) {
        for (priority, cost) in Priority::ALL.into_iter().zip(costs) {
            self.return_credit(CALLS, priority, cost);
        }
    }

    /// Returns credit to the peer. It is collected up to a part of the window, because a `Credit`
    /// frame for each message would cost as much as the message.
    pub(super) fn return_credit(&mut self, class: usize, priority: Priority, cost: u32) {
        if self.agreed.is_none() || cost == 0 {
            return;
        }
        let index = priority.index();
        // Messages of an earlier connection have no credit on this one.
        let cost = cost.min(self.received[class][index] - self.credit_owed[class][index]);
        let step = self.limits().windows[index] / CREDIT_STEPS;
        let credit_owed = &mut self.credit_owed[class][index];
        *credit_owed += cost;
        if *credit_owed < step {
            return;
        }
        let bytes = std::mem::take(credit_owed);
        self.received[class][index] -= bytes;
        let side = match class {
            CALLS => Side::Responder,
            _ => Side::Requester,
        };
        let frame = Frame::Credit {
            side,
            priority,
            bytes,
        };
        self.outbox.frame(Priority::Consensus, &frame);
    }

    /// Whether a call may be sent now. `false` if it must be queued; an error if the queue is full.
    fn admit(&self, priority: Priority, cost: u32, body: &Body) -> Result<bool, CallError> {
        if body.header.len() > HEADER_MAX || cost > self.limits().message_max(priority) {
            return Err(CallError::TooLarge);
        }
        let index = priority.index();
        let waiting = &self.waiting[index];
        if waiting.is_empty() && self.credit[CALLS][index] >= cost && !self.peer_is_leaving {
            return Ok(true);
        }
        // A single call may always be queued, whatever its size.
        let is_full = waiting.len() >= self.bounds.waiting_messages
            || (!waiting.is_empty() && waiting.cost() + cost as usize > self.bounds.waiting_bytes);
        if is_full {
            Err(CallError::Full)
        } else {
            Ok(false)
        }
    }

    /// Whether the limit of open requests allows another call of this kind.
    fn may_start(&self, kind: CallKind) -> bool {
        let Some(agreed) = &self.agreed else {
            return false;
        };
        match kind {
            CallKind::OneWay => true,
            CallKind::Request => self.open_requests < agreed.requests,
        }
    }

    fn send_or_queue(
        &mut self,
        now_ms: u64,
        can_send: bool,
        flow: u64,
        cost: u32,
        queued: QueuedCall,
    ) {
        if can_send {
            self.send(now_ms, cost, queued);
        } else {
            self.waiting[queued.call.priority.index()].push(
                TenantNumber(flow),
                cost as usize,
                queued,
            );
        }
    }

    #[inline]
    fn send(&mut self, now_ms: u64, cost: u32, queued: QueuedCall) {
        let QueuedCall {
            mut call,
            deadline_ms,
        } = queued;
        self.credit[CALLS][call.priority.index()] -= cost;
        match call.kind {
            CallKind::OneWay => {}
            CallKind::Request => {
                let left = deadline_ms.saturating_sub(now_ms).max(1);
                call.timeout_ms = u32::try_from(left).unwrap_or(0);
                let (slot, _) = slot_of(call.id);
                if let Some(request) = self.own_requests.get_mut(slot) {
                    request.state = RequestState::Sent;
                    self.open_requests += 1;
                }
            }
        }
        self.outbox.call(call);
    }

    /// Sends queued messages while there is credit.
    pub(super) fn pump(&mut self, now_ms: u64) {
        for priority in Priority::ALL {
            self.pump_answers(priority);
            if self.peer_is_leaving {
                continue;
            }
            let index = priority.index();
            while let Some(queued) = self.waiting[index].peek() {
                let (kind, cost) = (queued.call.kind, super::limits::cost_of(&queued.call));
                if cost > self.credit[CALLS][index] || !self.may_start(kind) {
                    break;
                }
                let Some(queued) = self.waiting[index].pop() else {
                    break;
                };
                self.send(now_ms, cost, queued);
            }
        }
    }

    fn pump_answers(&mut self, priority: Priority) {
        let index = priority.index();
        while let Some(answer) = self.waiting_answers[index].front() {
            let cost = answer_cost(answer);
            if cost > self.credit[ANSWERS][index] {
                break;
            }
            self.credit[ANSWERS][index] -= cost;
            self.waiting_answer_bytes -= cost as usize;
            if let Some(answer) = self.waiting_answers[index].pop_front() {
                self.outbox.answer(answer);
            }
        }
    }

    /// Reports the result of a request and frees its entry.
    pub(super) fn complete_request(&mut self, answer: Answer, effects: &mut Vec<Effect<W>>) {
        let (slot, generation) = slot_of(answer.id);
        let is_asked = self
            .own_requests
            .get(slot)
            .is_some_and(|request| request.generation == generation);
        if !is_asked {
            return;
        }
        let request = self.own_requests.remove(slot);
        self.open_requests -= 1;
        let status = Status(answer.status);
        let result = match status {
            Status::DONE => Ok(Body {
                header: answer.header,
                payload: answer.payload,
            }),
            status => Err(CallError::Refused {
                status,
                header: answer.header,
            }),
        };
        report(effects, request.waiter, result);
    }
}

/// Ids keep their highest two bits free, for [`ONE_WAY_ID_FLAG`].
const GENERATION_MAX: u32 = (1 << 30) - 1;

/// Marks ids of one-way messages. They matter only for messages in several frames.
const ONE_WAY_ID_FLAG: u64 = 1 << 63;

fn call_cost(body: &Body) -> u32 {
    cost(Kind::Request, body.header.len(), body.payload.len())
}

fn answer_cost(answer: &Answer) -> u32 {
    cost(Kind::Answer, answer.header.len(), answer.payload.len())
}

fn to_call(outgoing: Outgoing, kind: CallKind, id: u64) -> (u64, Call) {
    let Body { header, payload } = outgoing.body;
    let call = Call {
        kind,
        id,
        priority: outgoing.priority,
        target: outgoing.target,
        timeout_ms: 0,
        lane: outgoing.lane,
        total: u32::try_from(payload.len()).unwrap_or(u32::MAX),
        header,
        payload,
    };
    (outgoing.flow, call)
}

impl Body {
    /// Bytes of header and payload.
    pub fn len(&self) -> usize {
        self.header.len() + self.payload.len()
    }

    /// Whether header and payload are empty.
    pub fn is_empty(&self) -> bool {
        self.header.is_empty() && self.payload.is_empty()
    }

    /// A body without a payload.
    pub fn header(header: impl Into<Bytes>) -> Self {
        Self {
            header: header.into(),
            payload: Bytes::new(),
        }
    }
}
