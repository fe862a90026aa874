//! Takes over a tenant from a backup, which `bifrust restore --tenant` sends in pieces.
//!
//! ```text
//! begin(tenant) --> id
//! store(id, number, a piece) --> what was restored so far, once it is durable
//! store(id, number, nothing) --> the same; the restore is complete
//! ```
//!
//! The client sends one piece after the other. A piece that is sent again, because the answer was lost, is stored once.
//! The restore ends when the client has sent nothing for 15 s. Only one runs at a time.

use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use bifrust_formats::types::Restored;
use bifrust_model::TenantName;
use bifrust_storage::Id;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::task;

use crate::error::{Error, ErrorKind};

/// Time without requests after which a restore is given up.
const PATIENCE: Duration = Duration::from_secs(15);

/// How often this is checked.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// Longest accepted piece. It can exceed the usual 1 MiB by one row, which is as large as a client's packet.
pub const PIECE_BYTES_MAX: usize = 300 * 1024 * 1024;

/// Why a restore cannot continue.
#[derive(Clone, Debug, thiserror::Error)]
pub enum IntakeError {
    /// The data cannot be restored to this node.
    #[error("{0}")]
    Invalid(String),
    /// The node cannot store the data now.
    #[error("{0}")]
    Unavailable(String),
}

impl IntakeError {
    /// The node cannot store the data now.
    pub fn unavailable(why: impl ToString) -> Self {
        Self::Unavailable(why.to_string())
    }
}

impl From<IntakeError> for Error {
    fn from(error: IntakeError) -> Self {
        let kind = match error {
            IntakeError::Invalid(_) => ErrorKind::Invalid,
            IntakeError::Unavailable(_) => ErrorKind::Unavailable,
        };
        Self::new(kind, error.to_string())
    }
}

/// Stores the data of a tenant. If this is dropped before [`TenantIntake::finish`], a session of which only a part has
/// come is removed.
pub trait TenantIntake: Send {
    /// Stores a piece. It is durable when this returns, except for the last session.
    fn store(&mut self, piece: Bytes) -> Result<(), IntakeError>;

    /// Completes the last session. Everything is durable when this returns.
    fn finish(&mut self) -> Result<(), IntakeError>;

    /// What was restored so far.
    fn restored(&self) -> Restored;
}

/// Begins to take over a tenant.
type Begin = dyn Fn(&TenantName) -> Result<Box<dyn TenantIntake>, IntakeError> + Send + Sync;

/// The function that begins to take over a tenant. It is set once the node has started. Clones share it.
#[derive(Clone, Default)]
pub struct IntakeSlot(Arc<Inner>);

#[derive(Default)]
struct Inner {
    begin: OnceLock<Arc<Begin>>,
    under_way: Mutex<Option<Arc<UnderWay>>>,
}

struct UnderWay {
    id: String,
    heard: Mutex<Instant>,
    state: Mutex<Progress>,
}

struct Progress {
    /// `None` after the end, or an error.
    intake: Option<Box<dyn TenantIntake>>,
    /// Number of the latest piece, and its answer.
    latest: (u64, Result<Restored, IntakeError>),
}

impl IntakeSlot {
    /// Sets the function that begins to take over a tenant. Further calls have no effect.
    pub fn set(
        &self,
        begin: impl Fn(&TenantName) -> Result<Box<dyn TenantIntake>, IntakeError>
        + Send
        + Sync
        + 'static,
    ) {
        let _ = self.0.begin.set(Arc::new(begin)); // as said above
    }

    /// Ends the current restore, if there is one. Does not wait for a piece that is being stored: what it leaves
    /// incomplete is removed at the next start.
    pub fn end(&self) {
        let ended = self.0.under_way.lock().take();
        if let Some(ended) = ended
            && let Some(mut state) = ended.state.try_lock()
        {
            state.intake = None;
        }
    }

    /// Begins to restore a tenant, and returns the id of the restore.
    pub async fn begin(self, tenant: String) -> Result<String, Error> {
        let begun = task::spawn_blocking(move || begin_for(&self, &tenant)).await;
        let (under_way, slot) = begun.unwrap_or(Err(FAILED))?;
        let id = under_way.id.clone();
        task::spawn(give_up_on(under_way, slot));
        Ok(id)
    }

    /// Stores a piece of the restore with this id.
    pub async fn store(
        &self,
        id: &str,
        number: u64,
        piece: impl Future<Output = Result<Bytes, Error>>,
    ) -> Result<Restored, Error> {
        // The piece is only read for a client that knows the id.
        let under_way = self.find(id)?;
        let piece = piece.await?;
        let stored = task::spawn_blocking(move || under_way.store(number, piece)).await;
        stored.unwrap_or(Err(FAILED))
    }

    /// Fails if another restore is running.
    fn check_free(&self) -> Result<MutexGuard<'_, Option<Arc<UnderWay>>>, Error> {
        let under_way = self.0.under_way.lock();
        if under_way.as_ref().is_some_and(|one| !one.is_over()) {
            return Err(Error::fixed(
                ErrorKind::Conflict,
                "another restore is running, and only one can run at a time; an interrupted one ends after 15 s",
            ));
        }
        Ok(under_way)
    }

    fn find(&self, id: &str) -> Result<Arc<UnderWay>, Error> {
        let under_way = self.0.under_way.lock();
        under_way.clone().filter(|one| one.id == id).ok_or(GONE)
    }
}

impl UnderWay {
    fn is_over(&self) -> bool {
        // While a piece is being stored, the lock is held.
        self.state
            .try_lock()
            .is_some_and(|state| state.intake.is_none())
    }

    fn store(&self, number: u64, piece: Bytes) -> Result<Restored, Error> {
        let mut state = self.state.lock();
        let latest = state.latest.0;
        if number == latest {
            return Ok(state.latest.1.clone()?);
        }
        let Some(intake) = state.intake.as_mut() else {
            return Err(GONE);
        };
        if number != latest + 1 {
            return Err(Error::fixed(
                ErrorKind::Conflict,
                "a piece of the backup is missing before this one",
            ));
        }
        let is_last = piece.is_empty();
        let stored = if is_last {
            intake.finish()
        } else {
            intake.store(piece)
        };
        let answer = stored.map(|()| intake.restored());
        if is_last || answer.is_err() {
            state.intake = None;
        }
        match &answer {
            Ok(restored) if is_last => tracing::info!(
                sessions = restored.sessions,
                messages = restored.messages,
                retained = restored.retained,
                "the restore of a tenant is complete"
            ),
            Ok(_) => {}
            Err(error) => tracing::warn!(%error, "the restore of a tenant has failed"),
        }
        state.latest = (number, answer.clone());
        drop(state);
        *self.heard.lock() = Instant::now();
        Ok(answer?)
    }
}

const GONE: Error = Error::fixed(
    ErrorKind::Gone,
    "this restore has ended: no data came for 15 s, or the node was stopped; start it again",
);

const FAILED: Error = Error::fixed(
    ErrorKind::Internal,
    "the node has failed to restore the tenant; its log says more",
);

fn begin_for(slot: &IntakeSlot, tenant: &str) -> Result<(Arc<UnderWay>, IntakeSlot), Error> {
    let tenant = TenantName::new(tenant);
    let tenant = tenant.map_err(|error| IntakeError::Invalid(error.to_string()))?;
    let begin = slot
        .0
        .begin
        .get()
        .ok_or(Error::fixed(ErrorKind::Unavailable, "the node is starting"))?;
    let id = Id::random().map_err(|error| {
        tracing::error!(%error, "cannot choose an id for a restore");
        FAILED
    })?;
    drop(slot.check_free()?);
    // This can wait for other nodes, so it must not hold the lock.
    let intake = begin(&tenant)?;
    let mut under_way = slot.check_free()?;
    let begun = Arc::new(UnderWay {
        id: id.to_string(),
        heard: Mutex::new(Instant::now()),
        state: Mutex::new(Progress {
            intake: Some(intake),
            latest: (0, Ok(Restored::default())),
        }),
    });
    tracing::info!(%tenant, "the restore of a tenant has started");
    *under_way = Some(begun.clone());
    drop(under_way);
    Ok((begun, slot.clone()))
}

/// Ends the restore when its client has been silent for too long.
async fn give_up_on(under_way: Arc<UnderWay>, slot: IntakeSlot) {
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        let is_current = slot.find(&under_way.id).is_ok();
        if !is_current || under_way.is_over() {
            return;
        }
        let is_storing = under_way.state.try_lock().is_none();
        if !is_storing && under_way.heard.lock().elapsed() > PATIENCE {
            tracing::warn!(
                "the client stopped sending a tenant's backup, so the restore was aborted"
            );
            // This removes what is incomplete.
            let end = move || under_way.state.lock().intake = None;
            let _ = task::spawn_blocking(end).await; // a panic was printed where it happened
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Counts the bytes of all pieces as messages. Piece `!` fails.
    #[derive(Default)]
    struct Counting(Restored);

    impl TenantIntake for Counting {
        fn store(&mut self, piece: Bytes) -> Result<(), IntakeError> {
            if piece[..] == b"!"[..] {
                return Err(IntakeError::unavailable("full"));
            }
            self.0.messages += piece.len() as u64;
            Ok(())
        }

        fn finish(&mut self) -> Result<(), IntakeError> {
            self.0.sessions += 1;
            Ok(())
        }

        fn restored(&self) -> Restored {
            self.0
        }
    }

    fn under_way() -> UnderWay {
        UnderWay {
            id: "a".to_owned(),
            heard: Mutex::new(Instant::now()),
            state: Mutex::new(Progress {
                intake: Some(Box::new(Counting::default())),
                latest: (0, Ok(Restored::default())),
            }),
        }
    }

    fn store(under_way: &UnderWay, number: u64, piece: &'static str) -> Result<u64, ErrorKind> {
        let restored = under_way.store(number, piece.into());
        restored
            .map(|restored| restored.messages)
            .map_err(|refused| refused.kind)
    }

    #[test]
    fn a_piece_counts_once_and_none_is_left_out() {
        let one = under_way();
        assert_eq!(store(&one, 1, "abc"), Ok(3));
        assert_eq!(store(&one, 1, "abc"), Ok(3), "again");
        assert_eq!(store(&one, 3, "abc"), Err(ErrorKind::Conflict));
        assert_eq!(store(&one, 2, "d"), Ok(4));
        assert!(!one.is_over());
        for _ in 0..2 {
            let end = one.store(3, Bytes::new()).unwrap();
            assert_eq!((end.sessions, end.messages), (1, 4));
        }
        assert!(one.is_over());
        assert_eq!(store(&one, 4, "abc"), Err(ErrorKind::Gone));
    }

    #[test]
    fn an_error_ends_the_restore() {
        let one = under_way();
        for _ in 0..2 {
            assert_eq!(store(&one, 1, "!"), Err(ErrorKind::Unavailable));
        }
        assert!(one.is_over());
        assert_eq!(store(&one, 2, "abc"), Err(ErrorKind::Gone));
    }
}
