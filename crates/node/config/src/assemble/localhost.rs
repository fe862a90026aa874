//! The addresses that stand for both loopback addresses, and the listeners that have them only by default.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

use crate::assemble::Assembly;
use crate::assemble::listeners::STANDARD;
use crate::problem::{Problem, Problems};
use crate::values::Value;
use crate::{Config, Transport};

/// A listener whose address the config leaves out.
#[derive(Clone, Debug)]
pub(crate) struct Unnamed {
    transport: Transport,
    address: SocketAddr,
    /// Its message says how to name the address.
    advice: Problem,
}

impl Assembly<'_> {
    /// The addresses that are `localhost`, except where another key names that port of ::1. All addresses must have
    /// been read, so that their defaults are known.
    pub(super) fn localhost(&self) -> Vec<SocketAddr> {
        let all = Vec::from_iter(self.values.all().into_iter().map(|(_, value, _)| value));
        let is_taken = |port: u16| {
            port != 0 && all.contains(&Value::Address(Some((Ipv6Addr::LOCALHOST, port).into())))
        };
        let both = (all.iter())
            .filter(|value| matches!(value, Value::Localhost(port) if !is_taken(*port)));
        both.filter_map(Value::address).collect()
    }

    pub(super) fn unnamed_listeners(&self) -> Vec<Unnamed> {
        let unnamed = STANDARD.into_iter().filter_map(|(transport, key, port)| {
            let port = port.filter(|_| self.values.get(key).is_none())?;
            let advice = format!(
                "set it to \"0.0.0.0:{port}\" for all IPv4 addresses, \"[::]:{port}\" for IPv6 too, \
                 \"localhost:{port}\" for this machine only, or \"off\""
            );
            Some(Unnamed {
                transport,
                address: (Ipv4Addr::LOCALHOST, port).into(),
                advice: self.problem(key, advice),
            })
        });
        unnamed.collect()
    }
}

/// Refuses the default addresses for a node that probably has clients on other machines, and would lose them
/// silently. `has_old_data`: its folder is from a release that listened on all addresses by default.
pub fn check_addresses(config: &Config, has_old_data: bool) -> Result<(), Problems> {
    let why = match (has_old_data, &config.cluster) {
        _ if config.is_dev => return Ok(()),
        (true, _) => {
            "the data folder is from release 0.5.0 or earlier, which listened on 0.0.0.0 without one"
        }
        (false, Some(_)) => "a node of a cluster has no default",
        (false, None) => return Ok(()),
    };
    // A node may have no listeners, and an embedding program may have replaced them.
    let in_use = config.unnamed_listeners.iter().filter(|unnamed| {
        let mut listeners = config.listeners.iter();
        listeners.any(|it| (it.transport, it.address) == (unnamed.transport, unnamed.address))
    });
    let problems = Vec::from_iter(in_use.map(|unnamed| Problem {
        message: format!("has no address, and {why}; {}", unnamed.advice.message),
        ..unnamed.advice.clone()
    }));
    if problems.is_empty() {
        Ok(())
    } else {
        Err(Problems(problems))
    }
}
