//! Decides which publishes of a client may wait for its tenant's beat (`TelemetryBeatMilliseconds`).
//!
//! A client that waits for each PUBACK, or answers a request, would lose a beat with every message. So only a publish
//! that follows a silence in both directions counts as telemetry.

use std::time::Duration;

/// The length of that silence, in beats.
const SILENT_BEATS: u16 = 10;

/// The longest silence, so that every beat applies to devices that publish once a second.
const SILENCE_MAX_MS: u16 = 500;

/// Four bytes, because every connection has one.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Beat {
    /// 0 without a beat.
    period_ms: u8,
    /// Whether the latest publish may wait.
    is_telemetry: bool,
    /// The low bits of the time of the last publish or write. After a wrap, a publish may be stored at once needlessly.
    active_ms: u16,
}

impl Beat {
    /// Applies the tenant's setting; 0 turns the beat off.
    pub(crate) fn set(&mut self, period_ms: u8, now_ms: u64) {
        if period_ms != self.period_ms {
            (self.period_ms, self.is_telemetry) = (period_ms, false);
            self.note_activity(now_ms);
        }
    }

    #[inline]
    pub(crate) fn is_on(self) -> bool {
        self.period_ms > 0
    }

    /// Whether the latest publish may wait for the beat.
    #[inline]
    pub(crate) fn is_telemetry(self) -> bool {
        self.is_telemetry
    }

    /// Ends the silence.
    pub(crate) fn note_activity(&mut self, now_ms: u64) {
        let [low, high, ..] = now_ms.to_le_bytes();
        self.active_ms = u16::from_le_bytes([low, high]);
    }

    /// Takes a publish while the beat is on. `may_wait` says whether the publish is of a kind that can be telemetry.
    pub(crate) fn note_publish(&mut self, may_wait: bool, now_ms: u64) {
        let before_ms = self.active_ms;
        self.note_activity(now_ms);
        let silence_ms = self.active_ms.wrapping_sub(before_ms);
        let needed_ms = (SILENT_BEATS * u16::from(self.period_ms)).min(SILENCE_MAX_MS);
        self.is_telemetry = may_wait && silence_ms >= needed_ms;
    }

    /// The time until the next beat; `None` without a beat. `cluster_ms` is the cluster's time, so that all nodes send
    /// their commands at the same moment.
    pub(crate) fn wait(self, cluster_ms: u64) -> Option<Duration> {
        let period_ms = u64::from(self.period_ms);
        let passed_ms = cluster_ms.checked_rem(period_ms)?;
        Some(Duration::from_millis(period_ms - passed_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_publish_after_ten_silent_beats_is_telemetry() {
        let mut beat = Beat::default();
        // The low bits of the time wrap during the first silence.
        beat.set(10, 65_500);
        let publishes = [
            (65_599, true, false),
            (65_699, true, true),
            (65_700, true, false),
            (66_000, false, false),
            (66_100, true, true),
        ];
        for (now_ms, may_wait, is_telemetry) in publishes {
            beat.note_publish(may_wait, now_ms);
            assert_eq!(beat.is_telemetry(), is_telemetry, "at {now_ms}");
        }
        beat.note_activity(66_950);
        beat.note_publish(true, 67_000);
        assert!(!beat.is_telemetry());
    }

    #[test]
    fn the_longest_beat_applies_to_a_device_that_publishes_once_a_second() {
        let mut beat = Beat::default();
        beat.set(100, 0);
        beat.note_publish(true, 1_000);
        // The PUBACK is written after the beat.
        beat.note_activity(1_110);
        beat.note_publish(true, 2_000);
        assert!(beat.is_telemetry());
    }

    #[test]
    fn waits_end_at_a_multiple_of_the_period_until_the_beat_is_turned_off() {
        let mut beat = Beat::default();
        beat.set(10, 0);
        let waits = [1_000, 1_003, 1_009].map(|ms| beat.wait(ms));
        assert_eq!(waits, [10, 7, 1].map(|ms| Some(Duration::from_millis(ms))));
        beat.note_publish(true, 1_000);
        beat.set(0, 1_001);
        assert!(!beat.is_telemetry());
        assert_eq!(beat.wait(1_003), None);
    }
}
