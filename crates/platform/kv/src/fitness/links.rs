//! Judges the link of this node to one other node.
//!
//! Time is counted in samples, so a process that was paused blames no link.

use std::collections::VecDeque;

use bifrust_rpc::{Segments, Traffic};

use super::data_connection::DataConnection;
use super::judge::SAMPLES_PER_SECOND;

/// A link is broken if it has brought no answer for this many samples.
const SILENT_AFTER: u32 = SAMPLES_PER_SECOND + 1;

/// Bytes of progress in one sample from which a probe counts as waiting behind a transfer, such as large log entries.
const TRANSFER_BYTES: u64 = 4 << 10;

/// Samples for which an answer counts.
const FRESH_FOR: u32 = 2 * SAMPLES_PER_SECOND;

/// Samples for which a link that was broken still counts as doubtful.
pub(super) const DOUBTFUL_FOR: u32 = 10 * SAMPLES_PER_SECOND;

/// Number of probes over which losses are counted.
const LAST_PROBES: usize = 40;

/// A link becomes lossy when this many of these probes have found losses, and one in so many segments was lost. An
/// outage of a few seconds costs one or two probes, and congestion costs far fewer segments.
const BECOMES_LOSSY: (usize, i64) = (4, 25);

/// The limits above which a lossy link stays lossy. They are lower than [`BECOMES_LOSSY`], so that chance does not change
/// the result all the time.
const STAYS_LOSSY: (usize, i64) = (2, 100);

/// The link to one node.
#[derive(Default)]
pub(super) struct Link {
    /// Samples since the last answer.
    unanswered: u32,
    /// Samples since the last answer or transfer.
    silent_for: u32,
    /// The traffic at the last sample, while a probe waits.
    traffic: Option<Traffic>,
    is_port_closed: bool,
    /// Samples until the link no longer counts as recently broken.
    doubtful_for: u32,
    /// The segments between each of the last probes and the one before.
    probes: VecDeque<Interval>,
    segments: Option<Segments>,
    is_lossy: bool,
    pub(super) data: DataConnection,
}

#[derive(Clone, Copy, Default)]
struct Interval {
    sent: i64,
    /// Negative if segments that seemed lost earlier have turned out to be only late.
    lost: i64,
}

impl Link {
    pub(super) fn handle_sample(&mut self) {
        self.unanswered = self.unanswered.saturating_add(1);
        self.silent_for = self.silent_for.saturating_add(1);
        self.doubtful_for = match self.is_broken() {
            true => DOUBTFUL_FOR,
            false => self.doubtful_for.saturating_sub(1),
        };
    }

    /// `segments` are those of the connection after the answer.
    pub(super) fn handle_answer(&mut self, segments: Option<Segments>) {
        (self.unanswered, self.is_port_closed) = (0, false);
        (self.silent_for, self.traffic) = (0, None);
        let before = std::mem::replace(&mut self.segments, segments);
        let rise = |from: u32, to: u32| i64::from(to.wrapping_sub(from).cast_signed());
        let between = before.zip(segments).map(|(before, now)| Interval {
            sent: rise(before.sent, now.sent),
            lost: rise(before.lost, now.lost),
        });
        if self.probes.len() == LAST_PROBES {
            self.probes.pop_front();
        }
        // The numbers begin anew with a new connection.
        (self.probes).push_back(between.filter(|it| it.sent > 0).unwrap_or_default());
        self.is_lossy = self.has_lost(match self.is_lossy {
            true => STAYS_LOSSY,
            false => BECOMES_LOSSY,
        });
    }

    /// `traffic` is that of the connection on which a probe waits.
    pub(super) fn handle_traffic(&mut self, traffic: Option<Traffic>) {
        let before = std::mem::replace(&mut self.traffic, traffic);
        let progress = (before.zip(traffic)).map(|(before, now)| now.progress_since(before));
        if progress >= Some(TRANSFER_BYTES) {
            self.silent_for = 0;
        }
    }

    pub(super) fn handle_port_closed(&mut self) {
        self.is_port_closed = true;
    }

    pub(super) fn is_port_closed(&self) -> bool {
        self.is_port_closed
    }

    /// Whether the node has answered a moment ago.
    pub(super) fn is_answering(&self) -> bool {
        self.unanswered < SILENT_AFTER && !self.is_port_closed
    }

    /// Whether the last answer still counts.
    pub(super) fn is_fresh(&self) -> bool {
        self.unanswered <= FRESH_FOR && !self.is_port_closed
    }

    /// Whether one of its connections neither answers in time nor makes progress.
    pub(super) fn is_broken(&self) -> bool {
        self.silent_for >= SILENT_AFTER || self.is_port_closed || self.data.is_stalled()
    }

    /// Whether it loses many packets, which TCP sends again.
    pub(super) fn is_lossy(&self) -> bool {
        self.is_lossy
    }

    /// Whether it loses so many packets that it breaks again and again.
    pub(super) fn is_intermittent(&self) -> bool {
        self.is_lossy && self.doubtful_for > 0
    }

    /// Whether large packets are lost, and others are not.
    pub(super) fn loses_large_packets(&self) -> bool {
        self.data.loses_large_packets() && !self.is_lossy
    }

    fn has_lost(&self, (probes, one_in): (usize, i64)) -> bool {
        let sum = |part: fn(&Interval) -> i64| self.probes.iter().map(part).sum::<i64>();
        self.probes.iter().filter(|it| it.lost > 0).count() >= probes
            && one_in * sum(|it| it.lost) >= sum(|it| it.sent)
    }
}

/// Turns samples that come and go into a finding that is steady.
#[derive(Default)]
pub(super) struct Score {
    /// Samples with the fault minus those without it, from 0 to the limit.
    score: u32,
    is_raised: bool,
}

impl Score {
    /// Is true from when the score reaches `limit` until it is 0 again.
    pub(super) fn add(&mut self, has_fault: bool, limit: u32) -> bool {
        self.score = match has_fault {
            true => (self.score + 1).min(limit),
            false => self.score.saturating_sub(1),
        };
        self.is_raised = self.score == limit || (self.is_raised && self.score > 0);
        self.is_raised
    }

    pub(super) fn is_raised(&self) -> bool {
        self.is_raised
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a link is lossy after probes with these numbers of sent and lost segments.
    fn is_lossy_after(probes: impl IntoIterator<Item = (u32, i32)>) -> bool {
        let (mut link, mut all) = (Link::default(), Segments::default());
        link.handle_answer(Some(all));
        for (sent, lost) in probes {
            all = Segments {
                sent: all.sent + sent,
                lost: all.lost.wrapping_add_signed(lost),
            };
            link.handle_sample();
            link.handle_answer(Some(all));
        }
        assert!(!link.is_broken());
        link.is_lossy()
    }

    #[test]
    fn a_probe_that_waits_behind_a_transfer_breaks_no_link() {
        let is_broken_with = |bytes_per_sample: u64| {
            let mut link = Link::default();
            for sample in 0..20 {
                link.handle_sample();
                link.handle_traffic(Some(Traffic {
                    delivered: sample * bytes_per_sample,
                    received: 0,
                    has_backlog: true,
                }));
            }
            link.is_broken()
        };
        assert_eq!([0, 500, 50_000].map(is_broken_with), [true, true, false]);
    }

    #[test]
    fn steady_loss_makes_a_link_lossy_but_congestion_delays_and_a_short_outage_do_not() {
        assert!(is_lossy_after([(2, 1), (1, 0), (1, 0)].repeat(4)));
        assert!(is_lossy_after([(1_000, 300); 4]));
        assert!(!is_lossy_after([(1_000, 20); 50]));
        assert!(!is_lossy_after([(1, 0), (9, 5), (3, 1), (1, 0)]));
        assert!(!is_lossy_after([(2, 1), (1, -1)].repeat(20)));
        assert!(!is_lossy_after([[(2, 1); 40], [(1, 0); 40]].concat()));
    }
}
