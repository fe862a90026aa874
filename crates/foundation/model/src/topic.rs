//! Topic names.

use std::fmt;

use bytestring::ByteString;

/// A valid topic name: not empty, without wildcards and U+0000.
#[derive(Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Topic(ByteString);

/// Why a topic name or filter is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TopicError {
    /// MQTT-4.7.3-1.
    #[error("topic is empty")]
    Empty,
    /// MQTT-3.3.2-2.
    #[error("topic name contains a wildcard")]
    Wildcard,
    /// MQTT-4.7.3-2.
    #[error("topic contains U+0000")]
    Nul,
    /// The topic is longer than `MaxTopicLength`.
    #[error("topic is {actual} bytes long, {max} are allowed (MaxTopicLength)")]
    TooLong {
        /// Bytes of the topic.
        actual: usize,
        /// Bytes allowed.
        max: usize,
    },
    /// The topic has more levels than `MaxTopicLevels`.
    #[error("topic has more than {max} levels (MaxTopicLevels)")]
    TooDeep {
        /// Levels allowed.
        max: usize,
    },
    /// A level is longer than `MaxTopicLevelLength`.
    #[error("a topic level is longer than {max} bytes (MaxTopicLevelLength)")]
    LevelTooLong {
        /// Bytes allowed in one level.
        max: usize,
    },
}

impl Topic {
    /// Checks the rules of the standard.
    pub fn new(name: ByteString) -> Result<Self, TopicError> {
        check_name(&name)?;
        Ok(Self(name))
    }

    /// Checks the rules of the standard and the tenant's limits.
    pub fn within(name: ByteString, limits: &TopicLimits) -> Result<Self, TopicError> {
        check_name(&name)?;
        limits.check(&name)?;
        Ok(Self(name))
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The name as shared bytes.
    pub fn as_bytestring(&self) -> &ByteString {
        &self.0
    }

    /// The levels of the topic; `a//b` has an empty one.
    pub fn levels(&self) -> impl DoubleEndedIterator<Item = &str> {
        self.0.split('/')
    }

    /// Whether the topic starts with `$`, which is reserved for the server (MQTT-4.7.2-1).
    pub fn is_system(&self) -> bool {
        self.0.starts_with('$')
    }
}

fn check_name(name: &str) -> Result<(), TopicError> {
    if name.is_empty() {
        return Err(TopicError::Empty);
    }
    for byte in name.bytes() {
        match byte {
            b'+' | b'#' => return Err(TopicError::Wildcard),
            0 => return Err(TopicError::Nul),
            _ => {}
        }
    }
    Ok(())
}

/// Limits for topic names and filters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopicLimits {
    /// `MaxTopicLength`, bytes.
    pub length: usize,
    /// `MaxTopicLevels`.
    pub levels: usize,
    /// `MaxTopicLevelLength`, bytes.
    pub level_length: usize,
}

impl TopicLimits {
    /// Checks the length, the number of levels and their length.
    pub fn check(&self, topic: &str) -> Result<(), TopicError> {
        if topic.len() > self.length {
            return Err(TopicError::TooLong {
                actual: topic.len(),
                max: self.length,
            });
        }
        // A topic within both limits as a whole cannot exceed one of them, so most topics need only
        // this check.
        if topic.len() <= self.level_length && topic.len() < self.levels {
            return Ok(());
        }
        let mut levels = 0;
        for level in crate::levels::split_bytes(topic) {
            levels += 1;
            if level.len() > self.level_length {
                return Err(TopicError::LevelTooLong {
                    max: self.level_length,
                });
            }
        }
        if levels > self.levels {
            return Err(TopicError::TooDeep { max: self.levels });
        }
        Ok(())
    }
}

impl fmt::Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_checked() {
        assert!(Topic::new("a//b/😀".into()).is_ok());
        assert_eq!(Topic::new("".into()), Err(TopicError::Empty));
        assert_eq!(Topic::new("a/+".into()), Err(TopicError::Wildcard));
        assert_eq!(Topic::new("a\0".into()), Err(TopicError::Nul));
    }

    #[test]
    fn limits_hold_at_below_and_above() {
        let limits = TopicLimits {
            length: 8,
            levels: 3,
            level_length: 4,
        };
        assert!(limits.check("aaaa/bbb").is_ok());
        assert_eq!(
            limits.check("aaaa/bbbb"),
            Err(TopicError::TooLong { actual: 9, max: 8 })
        );
        assert_eq!(
            limits.check("aaaaa"),
            Err(TopicError::LevelTooLong { max: 4 })
        );
        assert!(limits.check("a/b/c").is_ok());
        assert_eq!(limits.check("a/b/c/d"), Err(TopicError::TooDeep { max: 3 }));
        assert_eq!(limits.check("///"), Err(TopicError::TooDeep { max: 3 }));
    }
}
