//! Topic aliases of a connection, in both directions.

use bytestring::ByteString;

use super::known_topics::KnownTopics;

/// The meaning of a client's topic alias.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Meaning {
    /// Not set.
    #[default]
    None,
    /// Stands for this topic.
    Topic(ByteString),
    /// Stands for a topic that is too long. Publishes to it are refused, so the topic is not
    /// stored.
    TooLong,
}

/// Topics by alias, from 1. Aliases are valid for one connection (3.3.2.3.4).
#[derive(Debug, Default)]
pub(crate) struct Aliases {
    meanings: Vec<Meaning>,
    /// Of the topics in `meanings`.
    topic_bytes: usize,
    /// The aliases that the broker uses towards the client, if the client accepts any.
    pub(crate) to_client: Option<KnownTopics>,
}

impl Aliases {
    /// Sets the topic of an alias. Topics of more than `longest` bytes are not stored.
    pub(crate) fn set(&mut self, alias: u16, topic: &str, longest: usize) {
        let Some(at) = usize::from(alias).checked_sub(1) else {
            return;
        };
        if self.meanings.len() <= at {
            self.meanings.resize(at + 1, Meaning::None);
        }
        let meaning = match topic.len() <= longest {
            // Copied, because the received name keeps the memory of a whole packet alive.
            true => Meaning::Topic(ByteString::from(topic)),
            false => Meaning::TooLong,
        };
        let len = |meaning: &Meaning| match meaning {
            Meaning::Topic(topic) => topic.len(),
            Meaning::None | Meaning::TooLong => 0,
        };
        self.topic_bytes = self.topic_bytes + len(&meaning) - len(&self.meanings[at]);
        self.meanings[at] = meaning;
    }

    /// Memory of the aliases of both directions, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let to_client = self.to_client.as_ref().map_or(0, KnownTopics::bytes);
        self.meanings.capacity() * size_of::<Meaning>() + self.topic_bytes + to_client
    }

    pub(crate) fn get(&self, alias: u16) -> &Meaning {
        let at = usize::from(alias).checked_sub(1);
        at.and_then(|at| self.meanings.get(at))
            .unwrap_or(&Meaning::None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_meaning_counts_and_others_have_none() {
        let mut aliases = Aliases::default();
        aliases.set(3, "a", 2);
        aliases.set(3, "b", 2);
        aliases.set(0, "no", 2);
        assert_eq!(*aliases.get(3), Meaning::Topic("b".into()));
        for unknown in [0, 1, 2, 4, u16::MAX] {
            assert_eq!(*aliases.get(unknown), Meaning::None);
        }
        aliases.set(3, "too long", 2);
        assert_eq!(*aliases.get(3), Meaning::TooLong);
    }
}
