//! Imports of users from a file.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::RightsEffect;

/// Where an import stands. A dry run is `valid` or `invalid`. A real import is `running`, and then `done`, `cancelled` or
/// `failed`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum UserImportState {
    #[default]
    Valid,
    Invalid,
    Running,
    Done,
    Cancelled,
    Failed,
}

/// What an import of users has done so far, or what it would do.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UserImport {
    pub state: UserImportState,
    /// When the import began, which also tells it from other imports; null for a dry run.
    #[schema(format = DateTime)]
    pub started_at: Option<String>,
    /// The number of valid users in the file.
    pub users: u64,
    /// How many plain passwords the import has to hash. A node hashes about 40 per second.
    pub plain_passwords: u64,
    #[serde(flatten)]
    pub outcomes: UserImportOutcomes,
    /// The mistakes in the file. Reading stops at the 100th different one.
    pub errors: Vec<FileRemark>,
    pub warnings: Vec<FileRemark>,
    /// Why the import has failed.
    pub failure: Option<String>,
    /// What the import would do to existing users. Only a dry run has it, and only if rights change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub effect: Option<RightsEffect>,
    /// What the import adds to the tenant in the registry. Only a dry run has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub growth: Option<UserImportGrowth>,
    /// The number of users whose current password may stop working at once. Only a dry run has it.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub revoked_passwords: u64,
    /// The generated passwords, in the order of the file. Only the answer that begins an import with `generate_secrets` has
    /// them, and they are shown only this once.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub secrets: Vec<UserSecret>,
}

fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}

/// What an import counts towards the limits of its tenant.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct UserImportGrowth {
    pub users: u64,
    pub bytes: u64,
}

/// A user with its generated password.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
pub struct UserSecret {
    pub user_id: String,
    pub secret: String,
}

impl std::fmt::Debug for UserSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("UserSecret").field(&self.user_id).finish()
    }
}

/// What became of the users of a file. When an import is done, the sum is the number of its users.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct UserImportOutcomes {
    /// New users.
    pub added: u64,
    /// Existing users that were changed. A dry run also counts those whose plain password may turn out to be the same.
    pub replaced: u64,
    /// Existing users that are already as in the file.
    pub unchanged: u64,
    /// Existing users that were left as they are, although they differ from the file or have a plain password there.
    pub kept: u64,
}

/// An error or a warning about a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct FileRemark {
    pub message: String,
    /// The first 20 lines that the message is about, counted from 1. Empty if it is about the whole file.
    pub lines: Vec<u64>,
    /// The number of all lines that the message is about.
    pub line_count: u64,
}

impl UserImportOutcomes {
    /// Adds the outcomes of another part of the file.
    pub fn add(&mut self, other: Self) {
        self.added += other.added;
        self.replaced += other.replaced;
        self.unchanged += other.unchanged;
        self.kept += other.kept;
    }

    /// The number of users that have been handled.
    pub fn sum(&self) -> u64 {
        self.added + self.replaced + self.unchanged + self.kept
    }
}

impl std::fmt::Display for FileRemark {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let lines: Vec<_> = self.lines.iter().map(u64::to_string).collect();
        let more = self.line_count.saturating_sub(lines.len() as u64);
        match &lines[..] {
            [] => {}
            [line] => write!(f, "line {line}: ")?,
            _ if more == 0 => write!(f, "lines {}: ", lines.join(", "))?,
            _ => write!(f, "lines {} and {more} more: ", lines.join(", "))?,
        }
        f.write_str(&self.message)
    }
}
