//! The metering reports that the registry has not confirmed, and how many of them a node may send.

use std::collections::VecDeque;

use bifrust_model::NodeRef;
use bifrust_registry::{Report, TenantUse};

/// Maximum number of tenants in one report. Other commands wait while it is applied.
const REPORT_TENANTS_MAX: usize = 250;

/// Reports in their order. It holds at most two for each tenant; meanwhile the ledger adds up further use.
pub(super) struct Backlog {
    node: NodeRef,
    last_number: u64,
    reports: VecDeque<Report>,
    /// Rows that may still be sent. Negative after a report with more rows.
    credit: i64,
}

impl Backlog {
    pub(super) fn new(node: NodeRef) -> Self {
        Self {
            node,
            last_number: 0,
            reports: VecDeque::new(),
            credit: 0,
        }
    }

    /// Allows this many rows until the next call; `None`: any number.
    pub(super) fn allow(&mut self, rows: Option<u64>) {
        let rows = rows.and_then(|rows| i64::try_from(rows.max(1)).ok());
        self.credit = rows.map_or(i64::MAX, |rows| self.credit.min(0) + rows);
    }

    /// The hour of the oldest report.
    pub(super) fn first_hour(&self) -> Option<u32> {
        self.reports.front().map(|report| report.hour)
    }

    pub(super) fn add(&mut self, tenants: &[TenantUse], hour: u32, keep_from: u32) {
        for tenants in tenants.chunks(REPORT_TENANTS_MAX) {
            self.last_number += 1;
            self.reports.push_back(Report {
                node: self.node,
                number: self.last_number,
                hour,
                keep_from,
                tenants: tenants.to_vec(),
            });
        }
    }

    /// The report that is to be sent now.
    pub(super) fn next(&self) -> Option<&Report> {
        self.reports.front().filter(|_| self.credit > 0)
    }

    /// The registry has confirmed the result of [`Self::next`].
    pub(super) fn handle_confirmed(&mut self) {
        let rows = (self.reports.pop_front()).map_or(0, |report| report.tenants.len());
        self.credit -= i64::try_from(rows).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use bifrust_model::{Incarnation, NodeId, TenantName, TenantNumber};
    use bifrust_registry::Metered;

    use super::*;

    fn backlog(tenants: u64) -> Backlog {
        let used = |number| TenantUse {
            number: TenantNumber(number),
            name: TenantName::new("acme").unwrap(),
            metered: Metered::default(),
        };
        let mut backlog = Backlog::new(NodeRef {
            id: NodeId(1),
            incarnation: Incarnation(1),
        });
        backlog.add(&Vec::from_iter((0..tenants).map(used)), 7, 0);
        backlog
    }

    fn send(backlog: &mut Backlog, rows: Option<u64>) -> usize {
        backlog.allow(rows);
        let mut sent = 0;
        while let Some(report) = backlog.next() {
            sent += report.tenants.len();
            backlog.handle_confirmed();
        }
        sent
    }

    #[test]
    fn a_budget_delays_rows_and_loses_none() {
        let mut backlog = backlog(2_100);
        let sent = [(); 10].map(|()| send(&mut backlog, Some(100)));
        assert_eq!(sent, [250, 0, 250, 0, 0, 250, 0, 250, 0, 0]);
        assert_eq!(send(&mut backlog, None), 1_100);
    }
}
