//! Hosts on a network that can be cut, lose packets or pass them in one direction only. They are
//! network namespaces, joined by a bridge in another namespace; the machine's own network is not
//! changed.

use std::fs::File;
use std::io::Write as _;
use std::net::{IpAddr, Ipv4Addr};
use std::os::fd::AsFd as _;
use std::process::Stdio;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use crate::tools;

/// Gives each network of this process a unique name.
static COUNT: AtomicU32 = AtomicU32::new(0);

/// Several hosts and the switch between them; dropping this removes them.
#[derive(Debug)]
pub struct Network {
    name: String,
    hosts: usize,
}

impl Network {
    /// Creates hosts that all reach each other. This needs root, iproute2 and nftables.
    pub fn new(hosts: usize) -> Self {
        tools::require_root("to create network namespaces");
        // Checked first, because dropping the network needs `ip` too.
        tools::require_programs(&["ip", "nft"]);
        let number = COUNT.fetch_add(1, Ordering::Relaxed);
        let network = Self {
            name: format!("bifrust-{}-{number}", std::process::id()),
            hosts,
        };
        network.build().expect("this test needs network namespaces");
        network
    }

    fn build(&self) -> Result<(), String> {
        let switch = self.switch();
        ip(&["netns", "add", &switch])?;
        ip(&["-n", &switch, "link", "add", "switch", "type", "bridge"])?;
        ip(&["-n", &switch, "link", "set", "switch", "up"])?;
        for host in 0..self.hosts {
            let (space, port) = (self.namespace(host), port(host));
            ip(&["netns", "add", &space])?;
            ip(&[
                "-n", &switch, "link", "add", &port, "type", "veth", "peer", "name", "eth0",
                "netns", &space,
            ])?;
            ip(&[
                "-n", &switch, "link", "set", &port, "master", "switch", "up",
            ])?;
            let address = format!("{}/24", self.address(host));
            ip(&["-n", &space, "addr", "add", &address, "dev", "eth0"])?;
            ip(&["-n", &space, "link", "set", "eth0", "up"])?;
            ip(&["-n", &space, "link", "set", "lo", "up"])?;
        }
        self.filter("")
    }

    fn switch(&self) -> String {
        format!("{}-switch", self.name)
    }

    /// Number of hosts.
    pub fn hosts(&self) -> usize {
        self.hosts
    }

    /// Moves the calling thread to a host. Threads and processes that it starts are there too.
    pub fn enter(&self, host: usize) {
        let space = File::open(format!("/run/netns/{}", self.namespace(host)));
        let space = space.expect("the namespace exists");
        let moved = move_into_link_name_space(space.as_fd(), Some(LinkNameSpaceType::Network));
        moved.expect("root may do this");
    }

    /// The name of a host's namespace, for `ip netns exec`.
    pub fn namespace(&self, host: usize) -> String {
        format!("{}-{host}", self.name)
    }

    /// The address of a host.
    pub fn address(&self, host: usize) -> IpAddr {
        let last = u8::try_from(host + 1).expect("a small network");
        Ipv4Addr::new(10, 99, 0, last).into()
    }

    /// Removes all faults.
    pub fn heal(&self) {
        self.filter("").expect("the rules are taken back");
    }

    /// Drops this percentage of all UDP packets.
    pub fn lose(&self, percent: u32) {
        let rule = format!("ether type ip ip protocol udp numgen random mod 100 < {percent} drop");
        self.filter(&rule).expect("the rule is taken");
    }

    /// Drops all packets between different groups of hosts.
    pub fn split(&self, groups: &[&[usize]]) {
        let mut rules = String::new();
        for (from, to) in pairs(groups) {
            rules += &cut(from, to);
        }
        self.filter(&rules).expect("the rules are taken");
    }

    /// Drops all packets from one host to another, but not those in the other direction.
    pub fn cut_one_way(&self, from: usize, to: usize) {
        self.filter(&cut(from, to)).expect("the rule is taken");
    }

    /// Drops all TCP packets between a host and some others. UDP still passes.
    pub fn block_tcp(&self, host: usize, others: &[usize]) {
        self.drop_between(host, others, "ether type ip ip protocol tcp");
    }

    /// Drops this percentage of all packets between a host and some others.
    pub fn lose_between(&self, host: usize, others: &[usize], percent: u32) {
        self.drop_between(
            host,
            others,
            &format!("ether type ip numgen random mod 100 < {percent}"),
        );
    }

    /// Drops the packets above 1,400 bytes between a host and some others, as a wrong MTU does.
    pub fn lose_large_packets(&self, host: usize, others: &[usize]) {
        self.drop_between(host, others, "ether type ip ip length > 1400");
    }

    fn drop_between(&self, host: usize, others: &[usize], packets: &str) {
        let rules = pairs(&[&[host], others]).into_iter();
        let rules: String = rules
            .map(|(from, to)| format!("{packets} {}", cut(from, to)))
            .collect();
        self.filter(&rules).expect("the rules are taken");
    }

    /// Replaces the packet filter's rules.
    fn filter(&self, rules: &str) -> Result<(), String> {
        let text = format!(
            "table bridge test\ndelete table bridge test\ntable bridge test {{\nchain forward {{\n\
             type filter hook forward priority 0; policy accept;\n{rules}\n}}\n}}\n"
        );
        let switch = self.switch();
        let mut command = tools::command("ip");
        command.args(["netns", "exec", &switch]);
        command.arg(tools::program("nft")).args(["-f", "-"]);
        command.stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().map_err(|error| format!("ip: {error}"))?;
        let mut input = child.stdin.take().ok_or("no way to tell nft")?;
        let written = input.write_all(text.as_bytes());
        drop(input);
        done(child.wait_with_output(), "nft")?;
        written.map_err(|error| format!("nft: {error}"))
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        let hosts = (0..self.hosts).map(|host| self.namespace(host));
        for space in hosts.chain([self.switch()]) {
            let _ = ip(&["netns", "del", &space]); // the namespace may not exist
        }
    }
}

/// All pairs of hosts in different groups, in both directions.
fn pairs(groups: &[&[usize]]) -> Vec<(usize, usize)> {
    let all = || groups.iter().enumerate();
    let pairs = all().flat_map(|(here, from)| {
        let others = all().filter(move |(there, _)| *there != here);
        let to = others.flat_map(|(_, to)| to.iter());
        to.flat_map(move |to| from.iter().map(move |from| (*from, *to)))
    });
    pairs.collect()
}

fn port(host: usize) -> String {
    format!("port{host}")
}

fn cut(from: usize, to: usize) -> String {
    format!("iifname \"{}\" oifname \"{}\" drop\n", port(from), port(to))
}

fn ip(arguments: &[&str]) -> Result<(), String> {
    let output = tools::command("ip").args(arguments).output();
    done(output, &format!("ip {}", arguments.join(" ")))
}

fn done(output: std::io::Result<std::process::Output>, what: &str) -> Result<(), String> {
    let output = output.map_err(|error| format!("{what}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!(
        "{what}: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    ))
}
