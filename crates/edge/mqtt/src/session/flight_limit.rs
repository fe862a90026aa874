//! How many messages may be in flight to a client.
//!
//! A client that names a Receive Maximum gets that many. For other clients, no single number works: a slow one finds PINGRESP
//! behind minutes of messages, and one that acknowledges in batches, or over a long distance, waits for messages. So their
//! limit follows their answers, and stays at what they finish in a few seconds.

/// Milliseconds between two calls of [`FlightLimit::look`].
pub(crate) const LOOK_MS: u64 = 1_000;

/// The limit at first, and after idleness. Mosquitto always has this one, so client libraries cope with it.
const START: u16 = 20;

/// With this factor for each round trip of 100 ms, the limit reaches 65,535 within a second.
const GROWTH: u16 = 3;

/// Number of looks without an answer after which a client is taken to wait for further messages, or to be idle. One that has
/// answered singly, or already has more than [`USUAL_BATCH`] messages, is more likely to be busy.
const PATIENCE: u8 = 2;
const LONG_PATIENCE: u8 = 10;
const USUAL_BATCH: u16 = 128;

/// The limit of one connection.
#[derive(Debug)]
pub(crate) struct FlightLimit {
    present: u16,
    max: u16,
    /// Number of messages that the client has finished since the last look.
    answered: u16,
    /// Number of further looks that may pass without an answer.
    patience: u8,
    mode: Mode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Fixed,
    /// The client needs so little that no timer runs.
    Resting,
    Watched,
}

/// What a look finds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Look {
    pub(crate) in_flight: u32,
    /// Whether the client has got all these messages, and the broker would notice an answer.
    pub(crate) awaits_client: bool,
    /// The highest limit that the client gets without answering.
    pub(crate) unanswered_max: u16,
}

impl FlightLimit {
    /// The limit of a client with this Receive Maximum.
    pub(crate) fn fixed(limit: u16) -> Self {
        Self {
            present: limit,
            max: limit,
            answered: 0,
            patience: 0,
            mode: Mode::Fixed,
        }
    }

    /// A limit that follows the client, up to `max`.
    pub(crate) fn following(max: u16) -> Self {
        if max <= START {
            return Self::fixed(max);
        }
        Self {
            present: START,
            mode: Mode::Resting,
            ..Self::fixed(max)
        }
    }

    /// Messages beyond a lowered limit stay in flight.
    #[inline]
    pub(crate) fn get(&self) -> u16 {
        self.present
    }

    pub(crate) fn max(&self) -> u16 {
        self.max
    }

    /// Counts a message that the client has finished. A whole window between two looks raises the limit at once.
    #[inline]
    pub(crate) fn answer(&mut self) {
        self.answered = self.answered.saturating_add(1);
        if self.answered >= self.present && self.mode == Mode::Watched {
            self.present = self.present.saturating_mul(GROWTH).min(self.max);
        }
    }

    /// Raises the limit as far as possible, for messages that can wait nowhere else.
    pub(crate) fn open(&mut self) {
        self.present = self.max;
    }

    /// Returns whether the caller has to set the timer for the first look.
    #[inline]
    pub(crate) fn begins_looks(&mut self, in_flight: impl FnOnce() -> u32) -> bool {
        let begins = self.mode == Mode::Resting && self.is_in_use(in_flight());
        if begins {
            (self.mode, self.answered) = (Mode::Watched, 0);
            self.patience = self.patience.max(PATIENCE);
        }
        begins
    }

    /// A quarter counts, because acknowledgements wait to be stored together only below a quarter of the limit.
    #[inline]
    fn is_in_use(&self, in_flight: u32) -> bool {
        in_flight >= u32::from(START / 4) || self.present > START
    }

    /// Judges the time since the last look. Returns whether the caller has to set the timer for the next one.
    pub(crate) fn look(&mut self, look: Look) -> bool {
        match std::mem::take(&mut self.answered) {
            0 => self.note_silence(look),
            answered => {
                let is_single = answered < START;
                self.patience = if is_single { LONG_PATIENCE } else { PATIENCE };
                if answered <= self.present / 4 {
                    self.present = (self.present / 2).max(START);
                }
            }
        }
        if !self.is_in_use(look.in_flight) {
            self.mode = Mode::Resting;
        }
        self.mode == Mode::Watched
    }

    fn note_silence(&mut self, look: Look) {
        let is_idle = look.in_flight == 0;
        let is_full = look.awaits_client && look.in_flight >= self.present.into();
        if !is_idle && !is_full {
            return;
        }
        self.patience = self.patience.saturating_sub(1);
        if self.patience > 0 {
            return;
        }
        self.present = if is_idle {
            START
        } else {
            let most = look.unanswered_max.min(self.max).max(self.present);
            self.present.saturating_mul(2).min(most)
        };
        if self.present > USUAL_BATCH {
            self.patience = LONG_PATIENCE;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn watched(max: u16) -> FlightLimit {
        let mut limit = FlightLimit::following(max);
        assert!(limit.begins_looks(|| 20));
        limit
    }

    fn full(limit: &FlightLimit) -> Look {
        Look {
            in_flight: limit.get().into(),
            awaits_client: true,
            unanswered_max: u16::MAX,
        }
    }

    /// The limit after each of these seconds, in which the client has a full window and finishes this many messages.
    fn after<const N: usize>(limit: &mut FlightLimit, answers: [u16; N]) -> [u16; N] {
        answers.map(|count| {
            (0..count).for_each(|_| limit.answer());
            assert!(limit.look(full(limit)));
            limit.get()
        })
    }

    #[test]
    fn a_receive_maximum_and_a_small_bound_need_no_timer() {
        for mut limit in [FlightLimit::fixed(500), FlightLimit::following(7)] {
            let before = limit.get();
            (0..1_000).for_each(|_| limit.answer());
            limit.open();
            assert!(!limit.begins_looks(|| 500));
            assert_eq!([limit.get(), limit.max()], [before; 2]);
        }
    }

    #[test]
    fn the_limit_is_what_the_client_finishes_in_one_to_four_seconds() {
        let mut limit = watched(u16::MAX);
        assert_eq!(after(&mut limit, [10, 19, 20, 500]), [20, 20, 60, 540]);
        assert_eq!(after(&mut limit, [136, 10, 10, 10]), [540, 270, 135, 67]);
        assert_eq!(after(&mut limit, [10, 10, 5]), [33, 33, 20]);
    }

    #[test]
    fn nothing_raises_the_limit_above_its_bound() {
        assert_eq!(after(&mut watched(50), [1_000]), [50]);
        assert_eq!(after(&mut watched(50), [0; 4]), [20, 40, 50, 50]);
        assert_eq!(after(&mut watched(u16::MAX), [u16::MAX]), [u16::MAX]);
        let mut limit = watched(50);
        limit.open();
        assert_eq!(limit.get(), 50);
    }

    #[test]
    fn silence_doubles_a_full_window_but_later_if_it_is_wide_or_after_single_answers() {
        let mut limit = watched(u16::MAX);
        assert_eq!(after(&mut limit, [0; 4]), [20, 40, 80, 160]);
        assert_eq!(after(&mut limit, [0; 10])[8..], [160, 320]);
        let mut limit = watched(u16::MAX);
        after(&mut limit, [1]);
        assert_eq!(after(&mut limit, [0; 11])[8..], [20, 40, 80]);
    }

    #[test]
    fn silence_changes_nothing_while_the_window_has_room_or_the_broker_is_behind() {
        let mut limit = watched(u16::MAX);
        for (in_flight, awaits_client) in [(19, true), (20, false)].repeat(20) {
            limit.look(Look {
                in_flight,
                awaits_client,
                ..full(&limit)
            });
        }
        assert_eq!(limit.get(), 20);
    }

    #[test]
    fn only_answers_raise_the_limit_above_the_bound_for_silence() {
        let mut limit = watched(u16::MAX);
        let stay_silent = |limit: &mut FlightLimit| {
            for _ in 0..9 {
                limit.look(Look {
                    unanswered_max: 128,
                    ..full(limit)
                });
            }
            limit.get()
        };
        assert_eq!(stay_silent(&mut limit), 128);
        after(&mut limit, [128]);
        assert_eq!(stay_silent(&mut limit), 384);
    }

    #[test]
    fn an_idle_client_starts_again_and_has_no_timer() {
        let mut limit = watched(u16::MAX);
        after(&mut limit, [500]);
        let idle = Look {
            in_flight: 0,
            ..full(&limit)
        };
        assert_eq!([(); 2].map(|()| limit.look(idle)), [true, false]);
        // These answers may have taken hours.
        (0..500).for_each(|_| limit.answer());
        assert!(!limit.begins_looks(|| 4) && limit.begins_looks(|| 5));
        assert_eq!(after(&mut limit, [1]), [20]);
    }
}
