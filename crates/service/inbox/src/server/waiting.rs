//! Tasks that wait for their time. Among those that are due, tenants take turns, so that the expiry or deletion of a
//! whole fleet does not delay the wills of another tenant (guarantee C11).

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::RangeBounds;

use bifrust_model::TenantNumber;

use super::Task;

/// `None` for the tasks that concern all tenants.
type Owner = Option<TenantNumber>;

/// The collections are trees, which return their memory as tasks leave.
#[derive(Debug, Default)]
pub(super) struct Waiting {
    /// The time of each task.
    due: BTreeMap<Task, u64>,
    /// The same tasks, in the order in which each owner's tasks start.
    by_time: BTreeSet<(Owner, u64, Task)>,
    /// The owners that have tasks.
    owners: BTreeMap<Owner, Summary>,
    /// The owners that had a due task at the last [`Self::pop`], in the order of their turns.
    ready: VecDeque<Owner>,
    /// All other owners, each with the time of its first task.
    sleeping: BTreeSet<(u64, Owner)>,
}

/// The tasks of one owner. Each connect and disconnect of a persistent session needs these figures, so they are not looked up.
#[derive(Debug)]
struct Summary {
    count: usize,
    first_ms: u64,
}

impl Waiting {
    pub(super) fn len(&self) -> usize {
        self.due.len()
    }

    /// The number of tasks of this task's tenant.
    pub(super) fn len_beside(&self, task: &Task) -> usize {
        self.owners.get(&task.tenant()).map_or(0, |it| it.count)
    }

    pub(super) fn contains(&self, task: &Task) -> bool {
        self.due.contains_key(task)
    }

    /// A task that already waits keeps the earlier of both times.
    pub(super) fn add(&mut self, at_ms: u64, task: Task) {
        let owner = task.tenant();
        let is_new = match self.due.entry(task.clone()) {
            Entry::Occupied(due) if *due.get() <= at_ms => return,
            Entry::Occupied(mut due) => {
                let later_ms = due.insert(at_ms);
                self.by_time.remove(&(owner, later_ms, task.clone()));
                false
            }
            Entry::Vacant(due) => {
                due.insert(at_ms);
                true
            }
        };
        self.by_time.insert((owner, at_ms, task));
        let summary = self.owners.entry(owner).or_insert_with(|| {
            self.sleeping.insert((at_ms, owner));
            Summary {
                count: 0,
                first_ms: at_ms,
            }
        });
        summary.count += usize::from(is_new);
        if at_ms < summary.first_ms {
            self.set_first(owner, at_ms);
        }
    }

    /// Removes these tasks, and passes on each of them that was waiting.
    pub(super) fn cancel(&mut self, tasks: impl RangeBounds<Task>, mut found: impl FnMut(&Task)) {
        let cancelled = Vec::from_iter(self.due.extract_if(tasks, |_, _| true));
        for (task, at_ms) in cancelled {
            found(&task);
            self.forget(at_ms, task);
        }
    }

    /// Removes the next task that is due.
    pub(super) fn pop(&mut self, now_ms: u64) -> Option<Task> {
        while let Some(&(at_ms, owner)) = self.sleeping.first()
            && at_ms <= now_ms
        {
            self.sleeping.pop_first();
            self.ready.push_back(owner);
        }
        loop {
            let owner = *self.ready.front()?;
            // The task that made the owner ready may have been cancelled.
            let first = self.first(owner).filter(|(at_ms, _)| *at_ms <= now_ms);
            let found = first.map(|(at_ms, task)| (at_ms, task.clone()));
            if let Some((at_ms, task)) = &found {
                self.due.remove(task);
                self.forget(*at_ms, task.clone());
            }
            if let Some(&Summary { first_ms, .. }) = self.owners.get(&owner) {
                self.ready.pop_front();
                if first_ms <= now_ms {
                    self.ready.push_back(owner);
                } else {
                    self.sleeping.insert((first_ms, owner));
                }
            }
            if let Some((_, task)) = found {
                return Some(task);
            }
        }
    }

    /// When the next task is due; 0 if one was already due at the last [`Self::pop`].
    pub(super) fn next_at(&self) -> Option<u64> {
        let ready = self.ready.front().map(|_| 0);
        ready.or_else(|| Some(self.sleeping.first()?.0))
    }

    fn first(&self, owner: Owner) -> Option<(u64, &Task)> {
        // No task comes before `Task::SCAN`.
        let (of, at_ms, task) = self.by_time.range((owner, 0, Task::SCAN)..).next()?;
        (*of == owner).then_some((*at_ms, task))
    }

    /// Updates all but `due`, which the task has left. An owner without tasks is forgotten too.
    fn forget(&mut self, at_ms: u64, task: Task) {
        let owner = task.tenant();
        self.by_time.remove(&(owner, at_ms, task));
        let Entry::Occupied(mut summary) = self.owners.entry(owner) else {
            return;
        };
        summary.get_mut().count -= 1;
        if summary.get().count == 0 {
            summary.remove();
            if !self.sleeping.remove(&(at_ms, owner))
                && let Some(turn) = self.ready.iter().position(|it| *it == owner)
            {
                self.ready.remove(turn);
            }
        } else if at_ms == summary.get().first_ms
            && let Some((next_ms, _)) = self.first(owner)
            && next_ms != at_ms
        {
            self.set_first(owner, next_ms);
        }
    }

    fn set_first(&mut self, owner: Owner, at_ms: u64) {
        if let Some(summary) = self.owners.get_mut(&owner) {
            let before_ms = std::mem::replace(&mut summary.first_ms, at_ms);
            if self.sleeping.remove(&(before_ms, owner)) {
                self.sleeping.insert((at_ms, owner));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn each_task_comes_once_at_its_earliest_time_unless_it_is_cancelled(
            steps in prop::collection::vec((0..4u8, 0..3u64, 0..3u64, 0..20u64), 0..60),
        ) {
            let (mut waiting, mut model) = (Waiting::default(), BTreeMap::<Task, u64>::new());
            for (step, tenant, epoch, ms) in steps {
                let client = bifrust_model::ClientId::new("c").unwrap();
                let session = bifrust_model::SessionKey { tenant: TenantNumber(tenant), client };
                let task = if tenant == 0 { Task::SCAN } else { Task::Expire { session, epoch } };
                match step {
                    0 => {
                        let mut cancelled = 0;
                        waiting.cancel(&task..=&task, |_| cancelled += 1);
                        prop_assert_eq!(cancelled, usize::from(model.remove(&task).is_some()));
                    }
                    1 => match waiting.pop(ms) {
                        Some(task) => prop_assert!(model.remove(&task).unwrap() <= ms),
                        None => prop_assert!(model.values().all(|at_ms| *at_ms > ms)),
                    },
                    _ => {
                        waiting.add(ms, task.clone());
                        let at_ms = model.entry(task).or_insert(ms);
                        *at_ms = ms.min(*at_ms);
                    }
                }
                prop_assert_eq!(&waiting.due, &model);
                prop_assert_eq!(waiting.by_time.len(), model.len());
                prop_assert_eq!(waiting.owners.values().map(|it| it.count).sum::<usize>(), model.len());
                prop_assert_eq!(waiting.ready.len() + waiting.sleeping.len(), waiting.owners.len());
            }
        }
    }
}
