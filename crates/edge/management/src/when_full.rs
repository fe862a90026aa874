//! What an operator chooses for a full queue, of a session or of a declared group.

/// A queue with neither flag drops new messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WhenFull {
    /// Whether publishers get 0x97.
    pub refuses_publishers: bool,
    /// Whether the oldest message makes room.
    pub drops_oldest: bool,
}

impl WhenFull {
    /// The choice for a queue that an operator creates.
    pub const DEFAULT: Self = Self {
        refuses_publishers: true,
        drops_oldest: false,
    };

    /// Applies the fields `refuse_publishers` and `drop_oldest` of a request. Turning one on turns the other off, and a
    /// queue that stops dropping its oldest message has the default again.
    pub fn changed(self, refuse: Option<bool>, drop_oldest: Option<bool>) -> Result<Self, String> {
        if (refuse, drop_oldest) == (Some(true), Some(true)) {
            return Err(
                "drop_oldest and refuse_publishers exclude each other; turn one of them off"
                    .to_owned(),
            );
        }
        let drops_oldest = drop_oldest.unwrap_or_else(|| self.drops_oldest && refuse != Some(true));
        let refused = self.refuses_publishers || self.drops_oldest;
        Ok(Self {
            refuses_publishers: refuse.unwrap_or(refused && !drops_oldest),
            drops_oldest,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_queue_drops_only_after_somebody_has_asked_for_it() {
        let [refuse, oldest, new] = [(true, false), (false, true), (false, false)].map(
            |(refuses_publishers, drops_oldest)| WhenFull {
                refuses_publishers,
                drops_oldest,
            },
        );
        for (before, asked, after) in [
            (WhenFull::DEFAULT, (None, None), refuse),
            (refuse, (None, Some(true)), oldest),
            (refuse, (Some(false), None), new),
            (oldest, (None, None), oldest),
            (oldest, (None, Some(false)), refuse),
            (oldest, (Some(true), None), refuse),
            (oldest, (Some(false), None), oldest),
            (oldest, (Some(false), Some(false)), new),
            (new, (None, None), new),
        ] {
            assert_eq!(before.changed(asked.0, asked.1), Ok(after), "{asked:?}");
        }
        assert!(new.changed(Some(true), Some(true)).is_err());
    }
}
