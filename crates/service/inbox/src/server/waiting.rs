//! Tasks that wait for their time. Among those that are due, tenants take turns, so that the expiry or deletion of a
//! whole fleet does not delay the wills of another tenant (guarantee C11).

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
    /// The number of tasks of each owner that has any.
    counts: BTreeMap<Owner, usize>,
    /// The owners that had a due task at the last [`Self::pop`], in the order of their turns.
    ready: VecDeque<Owner>,
    /// All other owners, each with the time of its first task.
    sleeping: BTreeSet<(u64, Owner)>,
}

impl Waiting {
    pub(super) fn len(&self) -> usize {
        self.due.len()
    }

    /// The number of tasks of this task's tenant.
    pub(super) fn len_beside(&self, task: &Task) -> usize {
        self.counts.get(&task.tenant()).copied().unwrap_or(0)
    }

    pub(super) fn contains(&self, task: &Task) -> bool {
        self.due.contains_key(task)
    }

    /// A task that already waits keeps the earlier of both times.
    pub(super) fn add(&mut self, at_ms: u64, task: Task) {
        if self.due.get(&task).is_some_and(|due_ms| *due_ms <= at_ms) {
            return;
        }
        let owner = task.tenant();
        let is_first = match self.first_at(owner) {
            Some(first_ms) => at_ms < first_ms && self.sleeping.remove(&(first_ms, owner)),
            None => true,
        };
        if is_first {
            self.sleeping.insert((at_ms, owner));
        }
        if let Some(later_ms) = self.due.insert(task.clone(), at_ms) {
            self.by_time.remove(&(owner, later_ms, task.clone()));
        } else {
            *self.counts.entry(owner).or_default() += 1;
        }
        self.by_time.insert((owner, at_ms, task));
    }

    /// Removes these tasks, and returns those of them that were waiting.
    pub(super) fn cancel(&mut self, tasks: impl RangeBounds<Task>) -> Vec<Task> {
        let found = Vec::from_iter(self.due.range(tasks).map(|(task, _)| task.clone()));
        for task in &found {
            let owner = task.tenant();
            let first_ms = self.first_at(owner).unwrap_or_default();
            let was_sleeping = self.sleeping.remove(&(first_ms, owner));
            self.remove(task);
            match self.first_at(owner) {
                Some(at_ms) if was_sleeping => drop(self.sleeping.insert((at_ms, owner))),
                None if !was_sleeping => self.ready.retain(|it| *it != owner),
                Some(_) | None => {}
            }
        }
        found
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
            let owner = self.ready.pop_front()?;
            // The task that made the owner ready may have been cancelled.
            let first = self.first(owner).filter(|(at_ms, _)| *at_ms <= now_ms);
            let found = first.map(|(_, task)| task.clone());
            if let Some(task) = &found {
                self.remove(task);
            }
            match self.first_at(owner) {
                Some(at_ms) if at_ms <= now_ms => self.ready.push_back(owner),
                Some(at_ms) => drop(self.sleeping.insert((at_ms, owner))),
                None => {}
            }
            if found.is_some() {
                return found;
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

    fn first_at(&self, owner: Owner) -> Option<u64> {
        self.first(owner).map(|(at_ms, _)| at_ms)
    }

    /// The caller has to update `ready` or `sleeping`.
    fn remove(&mut self, task: &Task) {
        let Some((task, at_ms)) = self.due.remove_entry(task) else {
            return;
        };
        let owner = task.tenant();
        self.by_time.remove(&(owner, at_ms, task));
        if let Some(count @ 2..) = self.counts.remove(&owner) {
            self.counts.insert(owner, count - 1);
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
                        let cancelled = waiting.cancel(&task..=&task);
                        prop_assert_eq!(cancelled.len(), usize::from(model.remove(&task).is_some()));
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
                prop_assert_eq!(waiting.counts.values().sum::<usize>(), model.len());
                prop_assert_eq!(waiting.ready.len() + waiting.sleeping.len(), waiting.counts.len());
            }
        }
    }
}
