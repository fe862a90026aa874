//! Why a backup cannot be written, read or listed.

use std::{fmt, io};

/// An error in words for the operator. It contains neither the endpoint nor credentials, so it may be logged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// What kind of remedy it needs.
    pub kind: ErrorKind,
    pub(crate) message: String,
    /// Whether a right is all that is lacking.
    pub(crate) is_denied: bool,
}

/// The kinds of [`Error`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// A setting, a key or a file with credentials is wrong.
    Config,
    /// The server or the folder cannot be reached, or has a failure that may pass.
    Unavailable,
    /// The server or the file system has refused the request.
    Refused,
    /// The object or the upload does not exist.
    Missing,
    /// The caller has given up.
    Cancelled,
}

impl Error {
    pub(crate) fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        let message = message.into();
        Self {
            kind,
            message,
            is_denied: false,
        }
    }

    pub(crate) fn config(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Config, message)
    }

    /// Says what was being done.
    pub(crate) fn during(self, action: impl fmt::Display) -> Self {
        let message = format!("cannot {action}: {}", self.message);
        Self { message, ..self }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Error {}

impl From<Error> for io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        use io::ErrorKind::{NotFound, PermissionDenied, ReadOnlyFilesystem, StorageFull};
        error.downcast().unwrap_or_else(|error: io::Error| {
            let kind = match error.kind() {
                NotFound => ErrorKind::Missing,
                PermissionDenied | ReadOnlyFilesystem | StorageFull => ErrorKind::Refused,
                _ => ErrorKind::Unavailable,
            };
            Self {
                is_denied: error.kind() == PermissionDenied,
                ..Self::new(kind, error.to_string())
            }
        })
    }
}
