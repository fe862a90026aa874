//! Many tenants. `BIFRUST_TENANTS=100000` also checks the time of a start and the memory per tenant.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use bifrust_e2e::{Api, Broker, Connect};

use crate::registry::{BANNED, run};

const START_WITHIN: Duration = Duration::from_secs(10);
const BYTES_PER_TENANT_MAX: u64 = 1024;

/// The memory of the process that no file backs, in bytes.
pub(crate) fn memory(broker: &Broker) -> u64 {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", broker.pid())).expect("it runs");
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("RssAnon:"));
    let kib = line.and_then(|line| line.trim().strip_suffix(" kB")?.parse::<u64>().ok());
    kib.expect("a size") * 1024
}

#[test]
fn many_idle_tenants_start_quickly_and_take_little_memory() {
    let asked = std::env::var("BIFRUST_TENANTS").ok();
    let count: u64 = (asked.as_ref()).map_or(3_000, |count| count.parse().expect("a number"));
    let config = "[limits]\nmax_tenants = 10000000\n";
    let mut broker = Broker::builder().nodes(1).config(config).start();
    let empty = memory(&broker);
    let mut file = String::from("[tenants.zz]\nsuspended = true\n");
    for number in 1..count {
        let _ = writeln!(file, "[tenants.tenant-{number}]");
    }
    run(&Api::of(&broker), "apply -f -", &file);

    assert!(broker.terminate().success());
    let begun = Instant::now();
    broker.restart();
    let took = begun.elapsed();
    let per_tenant = memory(&broker).saturating_sub(empty) / count;
    eprintln!("{count} tenants: the start took {took:?}, each takes {per_tenant} bytes");
    assert_eq!(broker.refuse(&Connect::v5("c").user("zz/u")), BANNED);
    let tenants = Api::of(&broker).list("/v1/tenants?limit=1000");
    assert_eq!(tenants.len() as u64, count);
    if asked.is_some() {
        assert!(took < START_WITHIN && per_tenant <= BYTES_PER_TENANT_MAX);
    }
}
