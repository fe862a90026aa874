//! When a single node syncs the reports of metering.

use std::sync::mpsc;
use std::time::Duration;

use bifrust_model::{Durability, Incarnation, NodeId, NodeRef};
use bifrust_storage::WriteBatch;

use super::*;
use crate::{Metered, Report, TenantUse};

#[test]
fn a_report_waits_for_its_sync_unless_its_tenants_accept_losses() {
    for (durability, waits) in [
        (Durability::QuorumFsync, true),
        (Durability::LeaderMemory, false),
    ] {
        let node = node();
        let settings = Settings::default().with(|it| it.durability = durability);
        let registry =
            Registry::open(&node, Arc::new(DefaultSettings(Arc::new(settings)))).unwrap();
        let acme = find(&registry, "acme").unwrap();
        // No sync starts while the writer thread is in this callback.
        let ((open, gate), (reach, reached)) = (mpsc::channel::<()>(), mpsc::channel());
        let hold = move || {
            reach.send(()).unwrap();
            let _ = gate.recv();
        };
        node.store()
            .write(WriteBatch::new(), Box::new(hold))
            .unwrap();
        reached.recv().unwrap();

        let report = Report {
            node: NodeRef {
                id: NodeId(1),
                incarnation: Incarnation(1),
            },
            number: 1,
            hour: 7,
            keep_from: 0,
            tenants: vec![TenantUse {
                number: acme.number,
                name: acme.name.clone(),
                metered: Metered::default(),
            }],
        };
        let (tell, told) = mpsc::channel();
        registry.report(
            report,
            Box::new(move |result| tell.send(result.is_ok()).unwrap()),
        );
        if waits {
            assert!(told.recv_timeout(Duration::from_millis(50)).is_err());
            open.send(()).unwrap();
        }
        assert_eq!(told.recv_timeout(Duration::from_secs(30)), Ok(true));
        drop(open);
        node.stop();
    }
}
