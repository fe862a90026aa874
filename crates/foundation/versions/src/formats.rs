//! The formats of data folders and backups. Each new cluster version gets new formats, which older programs refuse.

use crate::CURRENT;

/// The first cluster version that gives backups a format of its own.
const VERSIONED_BACKUPS: u16 = 6;

/// What the `format_version` in the manifest of a data folder stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FolderFormat {
    /// The number in the manifest.
    pub number: u64,
    /// The cluster version that the folder stores. The first two formats store none.
    pub version: Option<u16>,
    /// Whether other nodes may have replicas of the folder's ranges.
    pub is_replicated: bool,
}

const FOLDER_FORMATS: &[FolderFormat] = &[
    FolderFormat::single(1, None),
    FolderFormat::replicated(2, None),
    FolderFormat::replicated(3, Some(4)),
    FolderFormat::replicated(4, Some(5)),
    FolderFormat::replicated(5, Some(6)),
    FolderFormat::single(6, Some(6)),
    FolderFormat::replicated(7, Some(7)),
    FolderFormat::single(8, Some(7)),
    FolderFormat::replicated(9, Some(8)),
    FolderFormat::single(10, Some(8)),
];

impl FolderFormat {
    /// The format of a new folder.
    pub const FIRST: Self = FOLDER_FORMATS[0];

    /// The highest format that this program reads.
    pub const LAST: Self = FOLDER_FORMATS[FOLDER_FORMATS.len() - 1];

    const fn single(number: u64, version: Option<u16>) -> Self {
        Self {
            number,
            version,
            is_replicated: false,
        }
    }

    const fn replicated(number: u64, version: Option<u16>) -> Self {
        Self {
            number,
            version,
            is_replicated: true,
        }
    }

    /// The format with this number, if this program knows it.
    pub fn of(number: u64) -> Option<Self> {
        FOLDER_FORMATS
            .iter()
            .copied()
            .find(|it| it.number == number)
    }

    /// The format that the folder needs for data of `version`. The stored version never decreases.
    #[must_use]
    pub fn with_version(self, version: u16) -> Self {
        Self::fitting(self.version.max(Some(version)), self.is_replicated)
    }

    /// The format that the folder needs for replicated ranges.
    #[must_use]
    pub fn with_replication(self) -> Self {
        Self::fitting(self.version, true)
    }

    fn fitting(version: Option<u16>, is_replicated: bool) -> Self {
        let fits = |it: &Self| it.is_replicated == is_replicated && it.version <= version;
        let format = FOLDER_FORMATS.iter().copied().rfind(fits);
        format.expect("each kind of folder has a format without a version")
    }
}

/// The format of a backup that may contain data of `version`. All versions before 6 have format 1.
///
/// No checksum covers the format. So formats are the numbers with an odd count of one bits, 1, 2, 4, 7 and so on: a
/// flipped bit turns none of them into another.
pub const fn backup_format(version: u16) -> u16 {
    let index = version.saturating_sub(VERSIONED_BACKUPS - 1);
    2 * index + index.count_ones().is_multiple_of(2) as u16
}

/// The highest cluster version whose data a backup of this format may contain, if this program knows the format.
pub fn of_backup_format(format: u16) -> Option<u16> {
    (1..=CURRENT).rfind(|version| backup_format(*version) == format)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::PREVIOUS;

    const SINGLE: FolderFormat = FolderFormat::FIRST;

    #[test]
    fn formats_keep_their_released_meaning() {
        let numbers =
            |format: FolderFormat| [3, 4, 5, 6, 7, 8].map(|it| format.with_version(it).number);
        assert_eq!(numbers(SINGLE), [1, 1, 1, 6, 8, 10]);
        assert_eq!(numbers(SINGLE.with_replication()), [2, 3, 4, 5, 7, 9]);
        assert_eq!([0, 5, 6, 7, 8].map(backup_format), [1, 1, 2, 4, 7]);
        assert_eq!([0, 1, 2].map(of_backup_format), [None, Some(5), Some(6)]);
    }

    #[test]
    fn the_previous_release_knows_no_format_of_the_current_version() {
        let kinds = [SINGLE, SINGLE.with_replication()];
        for current in kinds.map(|it| it.with_version(CURRENT)) {
            for previous in kinds.map(|it| it.with_version(PREVIOUS)) {
                assert!(current.number > previous.number, "{current:?}");
            }
            assert_eq!(current.with_version(PREVIOUS), current);
            assert_eq!(current.with_replication().version, Some(CURRENT));
        }
    }
}
