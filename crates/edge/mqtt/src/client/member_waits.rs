//! Reports a member that leaves the messages of a group unacknowledged, and disconnects it at the group's time limit.

use bifrust_model::EventKind;
use bifrust_mqtt_codec::ReasonCode;

use super::{Client, Connected};
use crate::connection::ending::Ending;
use crate::context::timer::{STEP_MS, Timer};
use crate::session::seats::Overdue;

/// Milliseconds between two looks at the loans of a member. The wheel rounds up to its next step.
const LOOK_EVERY_MS: u64 = 1_000 - STEP_MS / 2;

impl Client<'_, Connected> {
    /// Sets [`Timer::MemberWait`] if the member has begun to keep a group waiting.
    #[inline]
    pub(super) fn watch_member_waits(&mut self) {
        if self
            .state
            .seats_mut()
            .is_some_and(|seats| seats.start_clocks(self.cx.now_ms))
        {
            self.cx
                .wheel
                .arm(self.cx.now_ms + LOOK_EVERY_MS, self.id, Timer::MemberWait);
        }
    }

    /// Handles [`Timer::MemberWait`].
    pub(super) fn check_member_waits(&mut self) -> Result<(), Ending> {
        let is_full = !self.connection.has_room() || self.state.free_places() == 0;
        let (client, tenant) = (self.state.client.clone(), self.state.tenant.number);
        let Some((seats, since_ms)) = self
            .state
            .seats_mut()
            .and_then(|seats| seats.stop_clocks().map(|since_ms| (seats, since_ms)))
        else {
            return Ok(());
        };
        // An acknowledgement may wait in the socket while the broker does not read.
        let elapsed_ms = match self.connection.pauses.has_ours() {
            true => 0,
            false => self
                .cx
                .now_ms
                .saturating_sub(since_ms + self.cx.standstill.since(since_ms)),
        };
        let diagnosis = &self.cx.edge.services.diagnosis;
        let overdue = seats.advance_clocks(elapsed_ms, is_full, |filter| {
            diagnosis.show_wait(tenant, filter, &client.client)
        });
        for (filter, overdue) in overdue {
            match overdue {
                Overdue::Stalled { seconds, is_first } => {
                    diagnosis.record_stall(&client, &filter, seconds, is_first)
                }
                Overdue::TimedOut { seconds } => {
                    let why = format!(
                        "the client has not acknowledged its oldest message of the group {filter} within the ack_timeout of {seconds} s"
                    );
                    return Err(Ending::of(
                        EventKind::ByServer,
                        ReasonCode::QUOTA_EXCEEDED,
                        why,
                    ));
                }
            }
        }
        self.watch_member_waits();
        Ok(())
    }
}
