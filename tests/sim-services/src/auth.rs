//! The provider of passwords and permissions. Some of its answers come late, fail, or never come.

use std::sync::Arc;
use std::time::Duration;

use bifrust_model::ClientInfo;
use bifrust_plugin_api::{
    Access, Action, Answer, Auth, AuthAnswer, AuthError, AuthRequest, Granted, Refusal,
};
use bifrust_sim_kv::Running;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::brokers::{By, Outbox};
use crate::packet::FORBIDDEN_LEVEL;
use crate::tenants::of_clients;

/// The password of all users.
pub(crate) const PASSWORD: &str = "right";

/// One in this many answers comes late.
const LATE_ONE_IN: u8 = 8;

/// Maximum delay of a late answer, in microseconds.
const LATE_US_MAX: u64 = 10_000;

pub(crate) struct Provider {
    running: Running,
    outbox: Outbox,
    rng: Mutex<fastrand::Rng>,
}

impl Provider {
    pub(crate) fn new(running: Running, outbox: Outbox, seed: u64) -> Self {
        Self {
            running,
            outbox,
            rng: Mutex::new(fastrand::Rng::with_seed(seed)),
        }
    }

    fn one_in(&self, count: u8) -> bool {
        let mut rng = self.rng.lock();
        rng.u8(0..count) == 0
    }

    pub(crate) fn answer<T: Send + 'static>(
        &self,
        answer: Result<T, AuthError>,
    ) -> Answer<Result<T, AuthError>> {
        if !self.one_in(LATE_ONE_IN) {
            return Answer::Now(answer);
        }
        let (tell, told) = oneshot::channel();
        let by = By::Process(self.running);
        self.outbox.push(move |brokers, world| {
            let delay = Duration::from_micros(world.random().u64(0..LATE_US_MAX));
            brokers.after(world, delay, by, move |_, _| {
                drop(tell.send(answer)); // The connection may have ended.
                Ok(())
            });
            Ok(())
        });
        Answer::Later(Box::pin(async {
            told.await.unwrap_or(Err(AuthError::Busy))
        }))
    }
}

impl Auth for Provider {
    fn authenticate(&self, request: AuthRequest) -> Answer<AuthAnswer> {
        let credentials = request.credentials;
        if credentials.password.is_some_and(|it| it == PASSWORD) {
            self.answer(Ok(Ok(Granted {
                tenant: of_clients(),
                user: credentials.user_name.map(Into::into),
            })))
        } else if self.one_in(4) {
            self.answer(Err(AuthError::Busy))
        } else {
            self.answer(Ok(Err(Refusal::BadUserOrPassword)))
        }
    }

    fn access(&self, _: &Arc<ClientInfo>, action: Action<'_>) -> Answer<Access> {
        match action {
            Action::Publish { topic, .. } if topic.ends_with(FORBIDDEN_LEVEL) => {
                if self.one_in(16) {
                    Answer::Later(Box::pin(std::future::pending()))
                } else if self.one_in(3) {
                    self.answer(Err(AuthError::Busy))
                } else {
                    self.answer(Ok(false))
                }
            }
            _ => self.answer(Ok(true)),
        }
    }

    fn version(&self) -> u64 {
        0
    }
}
