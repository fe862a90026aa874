//! Why an operation has failed.

use std::borrow::Cow;

use bifrust_formats::paging::PagingError;

/// Why an operation has failed.
#[derive(Clone, Debug)]
pub struct Error {
    /// The kind of failure.
    pub kind: ErrorKind,
    /// What is wrong, and how to fix it.
    pub detail: Cow<'static, str>,
}

/// The kinds of failures that a caller tells apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request itself is wrong.
    Invalid,
    /// The caller's key, login or link is not valid.
    Unauthenticated,
    /// The caller may not do this.
    Forbidden,
    /// What the request names does not exist.
    NotFound,
    /// The request is valid, but the present state does not allow it.
    Conflict,
    /// What the request belongs to has ended, such as a backup.
    Gone,
    /// Too many operations of this kind are under way.
    TooMany,
    /// The node has failed to do its part.
    Internal,
    /// The same request may succeed later.
    Unavailable,
}

/// The answer of a node whose membership has ended.
pub const LEFT_CLUSTER: Error = Error::fixed(
    ErrorKind::Gone,
    "this node takes no part in its cluster any more, and stops",
);

impl Error {
    pub(crate) fn new(kind: ErrorKind, detail: impl Into<Cow<'static, str>>) -> Self {
        let detail = detail.into();
        Self { kind, detail }
    }

    /// Like [`Self::new`], for constants.
    pub(crate) const fn fixed(kind: ErrorKind, detail: &'static str) -> Self {
        let detail = Cow::Borrowed(detail);
        Self { kind, detail }
    }

    /// The request itself is wrong.
    pub fn invalid(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorKind::Invalid, detail)
    }

    /// The caller may not do this.
    pub(crate) fn forbidden(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorKind::Forbidden, detail)
    }

    /// What the request names does not exist.
    pub fn not_found(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorKind::NotFound, detail)
    }

    /// The request is valid, but the present state does not allow it.
    pub fn conflict(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorKind::Conflict, detail)
    }

    /// The same request may succeed later.
    pub(crate) fn unavailable(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(ErrorKind::Unavailable, detail)
    }

    pub(crate) fn is_fault_of_broker(&self) -> bool {
        matches!(self.kind, ErrorKind::Internal | ErrorKind::Unavailable)
    }
}

impl From<PagingError> for Error {
    fn from(error: PagingError) -> Self {
        Self::invalid(error.0)
    }
}
