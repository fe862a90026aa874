//! The file in which an import saves its generated secrets. The node shows them only once.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use bifrust_api::types::UserSecret;
use bifrust_formats::user_table::{SECRETS_HEAD, has_apostrophe_in_secrets, secret_line};

use crate::manage::user_export::create_private;

pub(super) struct SecretsFile {
    path: PathBuf,
    file: File,
    count: usize,
    /// The number of names that got an apostrophe.
    marked: usize,
    /// Whether the import has stored all users.
    is_complete: bool,
}

impl SecretsFile {
    /// Call this before the import, so that a wrong path changes no user.
    pub(super) fn create(path: &Path) -> anyhow::Result<Self> {
        let mut file = Self {
            path: path.to_owned(),
            file: create_private(path)?,
            count: 0,
            marked: 0,
            is_complete: false,
        };
        file.write(SECRETS_HEAD)?;
        Ok(file)
    }

    pub(super) fn add(&mut self, secrets: &[UserSecret]) -> anyhow::Result<()> {
        let lines = secrets
            .iter()
            .map(|it| secret_line(&it.user_id, &it.secret));
        self.count += secrets.len();
        self.marked += secrets
            .iter()
            .filter(|it| has_apostrophe_in_secrets(&it.user_id))
            .count();
        self.write(&lines.collect::<String>())
    }

    pub(super) fn complete(&mut self) {
        self.is_complete = true;
    }

    fn write(&mut self, text: &str) -> anyhow::Result<()> {
        let written = (self.file.write_all(text.as_bytes())).and_then(|()| self.file.sync_all());
        written.with_context(|| format!("cannot write {}", self.path.display()))
    }
}

impl Drop for SecretsFile {
    fn drop(&mut self) {
        let (path, count) = (self.path.display(), self.count);
        if self.marked > 0 {
            eprintln!(
                "warning: {} of the names in {path} got a leading apostrophe, so that a spreadsheet or an import does not \
                 misread them; devices must log in without that apostrophe",
                self.marked
            );
        }
        if count == 0 && self.is_complete {
            eprintln!("note: no secret was generated, so {path} was not written");
        }
        if count == 0 {
            let _ = std::fs::remove_file(&self.path); // An empty file would only keep the command from being repeated.
        } else if self.is_complete {
            eprintln!("wrote {count} secrets to {path}; they are not shown again");
        } else {
            eprintln!(
                "warning: keep {path}: it has the secrets of the users that were stored. Repeat the import with another \
                 file for the secrets; for a user in both files, the later secret is the valid one"
            );
        }
    }
}
