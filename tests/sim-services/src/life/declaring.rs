//! The operator who declares a group.

use std::sync::Arc;
use std::time::Duration;

use bifrust_dist::Then;
use bifrust_inbox::{Declaration, GroupError, GroupState, Inbox};
use bifrust_model::{TenantNumber, TopicFilter};
use bifrust_sim_kv::World;
use parking_lot::Mutex;

use super::tenants::TENANTS;
use crate::program::Program;

/// Time after which a declaration without a confirmation is repeated.
const REPEAT_AFTER: Duration = Duration::from_secs(3);

/// The declaration of one group of the first tenant.
#[derive(Default)]
pub(super) struct Declaring(Arc<Mutex<State>>);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Due,
    Since(Duration),
    Done,
}

impl Declaring {
    /// Repeats the declaration until a node has confirmed it. Returns whether one has.
    pub(super) fn step(
        &self,
        filter: &str,
        declaration: Declaration,
        serving: &[&Program],
        world: &mut World,
    ) -> bool {
        let known = *self.0.lock();
        let is_due = match known {
            State::Due => true,
            State::Since(at) => world.now() > at + REPEAT_AFTER,
            State::Done => false,
        };
        if let Some(program) = world.random().choice(serving).filter(|_| is_due)
            && let Some(tenant) = program.registry.known(&TENANTS[0].name())
        {
            *self.0.lock() = State::Since(world.now());
            let state = self.0.clone();
            let declared = Box::new(move |result: Result<(), _>| {
                if result.is_ok() {
                    *state.lock() = State::Done;
                }
            });
            let filter = TopicFilter::new(filter.into()).expect("a filter");
            declare(
                program.inbox(),
                tenant.number,
                filter,
                declaration,
                declared,
            );
        }
        known == State::Done
    }
}

/// Declares a group. If its members have given it a queue already, the group keeps that queue's order and partitions.
pub(super) fn declare(
    inbox: &Inbox,
    tenant: TenantNumber,
    filter: TopicFilter,
    declaration: Declaration,
    done: Then<Result<(), GroupError>>,
) {
    let (again, name) = (inbox.clone(), filter.clone());
    let declared = move |result| {
        if result != Err(GroupError::Conflict) {
            return done(result);
        }
        let (inbox, filter) = (again.clone(), name.clone());
        let read = move |state: Result<GroupState, _>| match state.map(|it| it.declaration) {
            Ok(Declaration {
                order, partitions, ..
            }) => inbox.declare_group(
                tenant,
                filter,
                Declaration {
                    order,
                    partitions,
                    ..declaration
                },
                done,
            ),
            Err(error) => done(Err(error)),
        };
        again.group(tenant, name, Box::new(read));
    };
    inbox.declare_group(tenant, filter, declaration, Box::new(declared));
}
