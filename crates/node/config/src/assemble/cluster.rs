//! `[cluster]`: the addresses of this node and others, and how nodes authenticate.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use bifrust_cluster::ClusterKey;
use bifrust_kv::Placement;
use bifrust_rpc::Encryption;

use crate::advertised_name::AdvertisedName;
use crate::assemble::Assembly;
use crate::keys;
use crate::{Cluster, ClusterFiles, ClusterTimes};

/// Roles of nodes that store the data of one service only, and the names of these services.
pub(crate) const STORES: [(&str, &str); 3] = [
    ("sessions", "inbox"),
    ("retained", "retain"),
    ("routes", "dist"),
];

/// Default name that the operator's certificates are issued for.
const CERTIFICATE_NAME: &str = "bifrust";

/// The end of the message of a problem that may pass without any change of the config.
pub(crate) const TEMPORARY: &str = "this may pass, so `bifrust start` waits for a name server";

/// The data that a node with these roles should store.
pub fn placement_of(has_role: impl Fn(&str) -> bool) -> Placement {
    if has_role("store") {
        return Placement::All;
    }
    let services = STORES.iter().filter(|(role, _)| has_role(role));
    // Clients need the registry as much as the routes, so it must not fail with another sub-cluster.
    let registry = has_role("routes").then_some("registry");
    let services = services.map(|(_, service)| *service).chain(registry);
    let services: Vec<_> = services.map(str::to_owned).collect();
    if services.is_empty() {
        Placement::None
    } else {
        Placement::Only(services)
    }
}

impl Assembly<'_> {
    pub(crate) fn cluster(&mut self) -> Option<Cluster> {
        let values = self.values;
        let times = self.cluster_times();
        let Some(bind) = values.address_if_given(keys::CLUSTER_BIND) else {
            self.check_nothing_is_idle();
            return None;
        };
        let advertise = self.advertised(bind);
        let encryption = match values.text(keys::CLUSTER_TLS) {
            Some("always") => Encryption::Always,
            Some("off") => Encryption::Never,
            _ => Encryption::BeyondLoopback,
        };
        // An unspecified address, such as 0.0.0.0, does not show whether the network is public.
        let own = advertise.into_iter().chain([bind]);
        let public = own
            .filter(|address| !address.ip().is_unspecified())
            .find(|address| is_public(address.ip()));
        if let (Encryption::Never, Some(address)) = (encryption, public) {
            let message = format!(
                "other nodes reach this node at {address}, a public address; without TLS, attackers \
                 on the way can read and change the traffic between nodes; use \"always\" or \"beyond-loopback\""
            );
            self.tell(keys::CLUSTER_TLS, message);
        }
        let expect =
            (values.number_if_given(keys::CLUSTER_EXPECT)).and_then(|it| u16::try_from(it).ok());
        let seeds = values.text(keys::CLUSTER_SEEDS).unwrap_or_default();
        let seeds: Vec<String> = seeds
            .split(',')
            .map(str::trim)
            .filter(|seed| !seed.is_empty())
            .map(str::to_owned)
            .collect();
        if expect.is_none() && seeds.is_empty() {
            let message = "this node neither knows other nodes nor forms a cluster; add seeds = \
                           [\"HOST:PORT\"], or expect = 1 for the first node"
                .to_owned();
            self.warn(keys::CLUSTER_BIND, message);
        }
        let certificates = self.cluster_files();
        Some(Cluster {
            key: self.cluster_key()?,
            bind,
            advertise: advertise?,
            advertised_name: self.advertised_name.take(),
            zone: (values.text(keys::CLUSTER_ZONE))
                .filter(|zone| !zone.is_empty())
                .map(str::to_ascii_lowercase),
            seeds,
            expect,
            times,
            encryption,
            certificates,
            placement: placement_of(|role| self.has_role(role)),
        })
    }

    /// Whether this node has a role: all roles, unless the config lists some.
    pub(crate) fn has_role(&self, role: &str) -> bool {
        let roles = self.values.text(keys::CLUSTER_ROLES);
        roles.is_none_or(|roles| roles.split(',').any(|one| one.trim() == role))
    }

    /// Reports keys of `[cluster]` without `cluster.bind`: they would have no effect, and the node
    /// would silently run alone.
    fn check_nothing_is_idle(&mut self) {
        let is_off =
            self.values.get(keys::CLUSTER_BIND).is_some() || self.has_problem(keys::CLUSTER_BIND);
        // A node without a cluster shows its name too.
        let idle = (self.values.under("cluster.")).find(|(name, _)| *name != "name");
        if let (false, Some((name, _))) = (is_off, idle) {
            let key = format!("cluster.{name}");
            let message = "has no effect without cluster.bind; add for example bind = \
                           \"10.0.0.1:8092\"";
            self.tell(&key, message.to_owned());
        }
    }

    /// Also called without a cluster, so that the defaults are shown.
    fn cluster_times(&mut self) -> ClusterTimes {
        let probe = self.values.number(keys::CLUSTER_PROBE_MS, 500);
        let suspicion = self.values.number(keys::CLUSTER_SUSPICION_MS, 2_000);
        let is_known = |key: &str| !self.has_problem(key);
        let are_known = is_known(keys::CLUSTER_PROBE_MS) && is_known(keys::CLUSTER_SUSPICION_MS);
        if are_known && suspicion < 3 * probe {
            let key = match self.values.get(keys::CLUSTER_SUSPICION_MS) {
                Some(_) => keys::CLUSTER_SUSPICION_MS,
                None => keys::CLUSTER_PROBE_MS,
            };
            let message = format!(
                "suspicion_ms is {suspicion} and must not be below three times probe_ms, which is \
                 {probe}: otherwise a node that is cut off declares the other nodes failed; raise \
                 the first or lower the second"
            );
            self.tell(key, message);
        }
        ClusterTimes {
            probe: Duration::from_millis(probe),
            suspicion: Duration::from_millis(suspicion),
            announce: Duration::from_secs(self.values.number(keys::CLUSTER_ANNOUNCE_SECONDS, 10)),
        }
    }

    /// The address that other nodes use for this one. Port 0 stands for the bound port.
    fn advertised(&mut self, bind: SocketAddr) -> Option<SocketAddr> {
        if self.has_problem(keys::CLUSTER_ADVERTISE) {
            return None;
        }
        let given = match self.values.text(keys::CLUSTER_ADVERTISE) {
            Some(name) => Some(self.resolve(name, bind)?),
            None => self.values.address_if_given(keys::CLUSTER_ADVERTISE),
        };
        let address = given.unwrap_or(bind);
        if address.ip().is_unspecified() {
            let (key, port) = match given {
                Some(_) => (keys::CLUSTER_ADVERTISE, address.port()),
                None => (keys::CLUSTER_BIND, bind.port()),
            };
            let message = format!(
                "{address} stands for all addresses of this machine, so other nodes cannot use it; \
                 add for example advertise = \"10.0.0.1:{port}\""
            );
            self.tell(key, message);
            return None;
        }
        Some(address)
    }

    /// The address of `HOST:PORT` at which other nodes can reach a node that listens on `bind`. A container knows its host
    /// name in advance, but gets a new address at each start.
    fn resolve(&mut self, text: &str, bind: SocketAddr) -> Option<SocketAddr> {
        let name = AdvertisedName {
            name: text.to_owned(),
            bind,
        };
        let found = name.resolve().map_err(|error| unresolved(text, &error));
        let found = found
            .map_err(|message| self.tell(keys::CLUSTER_ADVERTISE, message))
            .ok()?;
        let Some(&address) = found.first() else {
            let message = format!(
                "{text} has no address at which other nodes could reach {bind}; use an IP address"
            );
            self.tell(keys::CLUSTER_ADVERTISE, message);
            return None;
        };
        if let Some(other) = found[1..]
            .iter()
            .find(|it| it.is_ipv4() == address.is_ipv4())
        {
            let message = format!(
                "{text} has several addresses, such as {other}, and this node advertises {address}; if a node of another \
                 cluster has the same name, give each cluster its own names and its own key"
            );
            self.warn(keys::CLUSTER_ADVERTISE, message);
        }
        self.advertised_name = Some((name, address));
        Some(address)
    }

    fn cluster_key(&mut self) -> Option<ClusterKey> {
        let key = self.key_of(keys::CLUSTER_KEY, keys::CLUSTER_KEY_FILE);
        let second = self.key_of(keys::CLUSTER_SECOND_KEY, keys::CLUSTER_SECOND_KEY_FILE);
        if key.is_none()
            && !self.has_problem(keys::CLUSTER_KEY)
            && !self.has_problem(keys::CLUSTER_KEY_FILE)
        {
            let message = "the nodes of a cluster need a shared secret; add key_file = \
                           \"FILE\" with the same secret on all nodes (`openssl rand -hex 32` \
                           makes one)";
            self.tell(keys::CLUSTER_BIND, message.to_owned());
        }
        match second {
            Some(second) => Some(key?.accepting(&second)),
            None => key,
        }
    }

    /// The secret that the config has under `name`, or in the file that it has under `file_name`.
    fn key_of(&mut self, name: &str, file_name: &str) -> Option<ClusterKey> {
        if self.has_problem(name) {
            return None;
        }
        // A compose file passes a variable that is not set as an empty text.
        let given = |key| self.values.text(key).filter(|it| !it.is_empty());
        let (origin, secret) = match (given(name), given(file_name)) {
            (None, None) => return None,
            (Some(secret), None) => (name, Ok(secret.to_owned())),
            (None, Some(file)) => {
                let read = std::fs::File::open(file)
                    .and_then(bifrust_text::text_file::read_small)
                    .and_then(|bytes| std::io::read_to_string(&bytes[..]));
                (
                    file_name,
                    read.map_err(|error| unreadable_key(file, name, &error)),
                )
            }
            (Some(_), Some(_)) => (
                file_name,
                Err(format!("{name} is set too; remove one of them")),
            ),
        };
        // They are not removed, because running clusters may have such a key.
        if (secret.as_ref()).is_ok_and(|secret| secret.trim().contains(['\u{feff}', '\n'])) {
            let message = "a byte order mark or a line break is part of this key, so nodes whose key lacks it refuse \
                           this node; save a new key as one line of UTF-8 without a byte order mark";
            self.warn(origin, message.to_owned());
        }
        let weak = |error| format!("{error}; `openssl rand -hex 32` makes a good one");
        let key = secret.and_then(|secret| ClusterKey::new(&secret).map_err(weak));
        key.map_err(|message| self.tell(origin, message)).ok()
    }

    /// The operator's own certificates for links: either all files are given or none.
    fn cluster_files(&mut self) -> Option<ClusterFiles> {
        let names = [
            keys::CLUSTER_TLS_CERT,
            keys::CLUSTER_TLS_KEY,
            keys::CLUSTER_TLS_CA,
        ];
        let files = names.map(|name| self.values.text(name).map(PathBuf::from));
        let name = self
            .values
            .text_or(keys::CLUSTER_TLS_NAME, || CERTIFICATE_NAME.to_owned());
        match files {
            [Some(cert), Some(key), Some(authorities)] => Some(ClusterFiles {
                cert,
                key,
                authorities,
                name,
            }),
            [None, None, None] => None,
            files => {
                let present = names.iter().zip(&files).find(|(_, file)| file.is_some());
                let missing = names.iter().zip(&files).find(|(_, file)| file.is_none());
                if let (Some((present, _)), Some((missing, _))) = (present, missing) {
                    let name = missing.trim_start_matches("cluster.");
                    self.tell(present, format!("needs {name} = \"FILE.pem\" beside it"));
                }
                None
            }
        }
    }
}

fn unresolved(name: &str, error: &std::io::Error) -> String {
    // The standard library passes on only the text of EAI_AGAIN: that of glibc, or that of musl.
    let text = error.to_string();
    let is_temporary =
        text.ends_with("Temporary failure in name resolution") || text.ends_with("Try again");
    let advice = if is_temporary {
        TEMPORARY
    } else {
        "use an IP address"
    };
    format!("{name} cannot be resolved: {text}; {advice}")
}

/// Whether an address may be reachable from outside of private networks.
pub(super) fn is_public(ip: IpAddr) -> bool {
    match ip.to_canonical() {
        IpAddr::V4(ip) => {
            let [a, b, ..] = ip.octets();
            let is_provider_nat = a == 100 && (64..128).contains(&b); // RFC 6598
            !(ip.is_loopback() || ip.is_private() || ip.is_link_local() || is_provider_nat)
        }
        IpAddr::V6(ip) => !(ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local()),
    }
}

/// Why the file of the key `name` cannot be read.
fn unreadable_key(file: &str, name: &str, error: &std::io::Error) -> String {
    if error.kind() == std::io::ErrorKind::InvalidData {
        format!("{file} cannot be read: {error}; save it as UTF-8")
    } else if file
        .rsplit('/')
        .next()
        .is_some_and(|last| last.len() >= 32 && last.bytes().all(|byte| byte.is_ascii_hexdigit()))
    {
        format!(
            "the file cannot be read: {error}; its name looks like a secret, which belongs in {name}"
        )
    } else {
        format!("{file} cannot be read: {error}")
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::{Flags, Sources};

    const KEY: &str = "key = \"a secret of some length\"\n";

    fn sources(cluster: &str) -> Sources {
        Sources {
            file: Some((PathBuf::from("b.toml"), format!("[cluster]\n{cluster}"))),
            ..Sources::default()
        }
    }

    fn cluster(text: &str) -> Cluster {
        let loaded = sources(text).load().unwrap();
        loaded.config.cluster.unwrap()
    }

    fn problem(text: &str) -> String {
        let problems = sources(text).load().unwrap_err().0;
        assert_eq!(problems.len(), 1, "{problems:?}");
        problems[0].to_string()
    }

    #[test]
    fn nothing_said_is_no_cluster() {
        assert!(Sources::default().load().unwrap().config.cluster.is_none());
        assert!(
            sources("bind = \"off\"\n")
                .load()
                .unwrap()
                .config
                .cluster
                .is_none()
        );
    }

    #[test]
    fn a_cluster_is_read_with_its_defaults() {
        let found = cluster(&format!(
            "{KEY}bind = \"0.0.0.0:8092\"\nadvertise = \"10.0.0.1:8092\"\nexpect = 3\n\
             seeds = [\"10.0.0.2:8092\", \"nodes.example:8092\", \"[::1]:1\"]\n"
        ));
        assert_eq!(found.advertise.to_string(), "10.0.0.1:8092");
        assert_eq!(found.expect, Some(3));
        assert_eq!(
            found.seeds,
            ["10.0.0.2:8092", "nodes.example:8092", "[::1]:1"]
        );
        assert_eq!(found.encryption, Encryption::BeyondLoopback);
        assert!(found.certificates.is_none());
        assert_eq!(found.times, times(500, 2_000, 10));
        let found = cluster(&format!("{KEY}bind = \"127.0.0.1:0\"\nexpect = 1\n"));
        assert_eq!(found.advertise, found.bind);
    }

    fn times(probe_ms: u64, suspicion_ms: u64, announce_seconds: u64) -> ClusterTimes {
        ClusterTimes {
            probe: Duration::from_millis(probe_ms),
            suspicion: Duration::from_millis(suspicion_ms),
            announce: Duration::from_secs(announce_seconds),
        }
    }

    #[test]
    fn times_are_given_with_their_units_and_fit_together() {
        let own = format!("{KEY}bind = \"127.0.0.1:0\"\nexpect = 1\n");
        let slower = "probe_ms = 1000\nsuspicion_ms = 3000\nannounce_seconds = 30\n";
        let found = cluster(&format!("{own}{slower}"));
        assert_eq!(found.times, times(1_000, 3_000, 30));
        for (text, expected) in [
            (
                "probe_ms = 700\n",
                "b.toml:5: cluster.probe_ms: suspicion_ms is 2000",
            ),
            (
                "suspicion_ms = 1499\n",
                "b.toml:5: cluster.suspicion_ms: suspicion_ms is 1499",
            ),
            ("probe_ms = 0\n", "0 is out of range"),
            (
                "probe_ms = 700\nsuspicion_ms = 100\n",
                "100 is out of range",
            ),
            ("announce_seconds = 1\n", "1 is out of range"),
        ] {
            let told = problem(&format!("{own}{text}"));
            assert!(told.contains(expected), "{told}\nis not\n{expected}");
        }
    }

    #[test]
    fn what_would_be_open_or_unreachable_is_refused() {
        let public = "bind = \"0.0.0.0:8092\"\nadvertise = \"203.0.113.7:8092\"\nexpect = 1\n";
        assert!(sources(&format!("{KEY}{public}")).load().is_ok());
        let cases = [
            (
                "bind = \"10.0.0.1:8092\"\nexpect = 1\n".to_owned(),
                "b.toml:2: cluster.bind: the nodes of a cluster need a shared secret",
            ),
            (
                "key = \"short\"\nbind = \"10.0.0.1:8092\"\nexpect = 1\n".to_owned(),
                "b.toml:2: cluster.key: a cluster key has at least",
            ),
            (
                format!("{KEY}expect = 1\n"),
                "has no effect without cluster.bind",
            ),
            (
                format!("{KEY}bind = \"0.0.0.0:8092\"\nexpect = 1\n"),
                "stands for all addresses of this machine",
            ),
            (
                format!("{KEY}{public}tls = \"off\"\n"),
                "cluster.tls: other nodes reach this node at 203.0.113.7:8092, a public address",
            ),
            (
                format!(
                    "{KEY}bind = \"203.0.113.7:1\"\nadvertise = \"10.0.0.1:1\"\nexpect = 1\n\
                     tls = \"off\"\n"
                ),
                "cluster.tls: other nodes reach this node at 203.0.113.7:1, a public address",
            ),
            (
                format!("{KEY}bind = \"10.0.0.1:1\"\nexpect = 33\n"),
                "33 is out of range",
            ),
            (
                format!("{KEY}bind = \"10.0.0.1:1\"\nseeds = [\"10.0.0.2\"]\n"),
                "\"10.0.0.2\" has no port",
            ),
            (
                format!("{KEY}key_file = \"k\"\nbind = \"10.0.0.1:1\"\nexpect = 1\n"),
                "remove one of them",
            ),
            (
                format!("{KEY}bind = \"10.0.0.1:1\"\nexpect = 1\ntls_cert = \"c\"\n"),
                "needs tls_key = \"FILE.pem\" beside it",
            ),
        ];
        for (text, expected) in cases {
            let told = problem(&text);
            assert!(told.contains(expected), "{told}\nis not\n{expected}");
        }
    }

    #[test]
    fn tls_may_be_off_where_the_operator_owns_the_network() {
        let off = format!("{KEY}bind = \"10.0.0.1:8092\"\nexpect = 1\ntls = \"off\"\n");
        assert_eq!(cluster(&off).encryption, Encryption::Never);
        for (address, expected) in [
            ("127.0.0.1", false),
            ("192.168.3.4", false),
            ("100.64.0.1", false),
            ("100.128.0.1", true),
            ("8.8.8.8", true),
            ("::1", false),
            ("fd00::1", false),
            ("::ffff:10.0.0.1", false),
            ("2001:db8::1", true),
        ] {
            assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
        }
    }

    #[test]
    fn the_key_may_stand_in_a_file_and_is_never_shown() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("secret");
        std::fs::write(&file, "a secret of some length\n").unwrap();
        let file = file.display();
        let found = cluster(&format!(
            "key_file = \"{file}\"\nbind = \"127.0.0.1:0\"\nexpect = 1\n"
        ));
        let same = format!("{KEY}bind = \"127.0.0.1:0\"\nexpect = 1\n");
        assert_eq!(found.key, cluster(&same).key);
        let effective = sources(&same).load().unwrap().effective;
        let shown = crate::Effective::to_toml(&effective);
        assert!(
            shown.contains("key = \"(hidden)\"") && !shown.contains("some length"),
            "{shown}"
        );
    }

    #[test]
    fn the_second_key_is_checked_and_hidden_like_the_first() {
        let own = format!("{KEY}bind = \"127.0.0.1:0\"\nexpect = 1\n");
        let both = format!("{own}second_key = \"the secret of next year\"\n");
        let second = ClusterKey::new("the secret of next year").unwrap();
        assert_eq!(cluster(&both).key, cluster(&own).key.accepting(&second));
        let shown = crate::Effective::to_toml(&sources(&both).load().unwrap().effective);
        assert!(shown.contains("second_key = \"(hidden)\""), "{shown}");
        let told = problem(&format!("{own}second_key = \"short\"\n"));
        assert!(
            told.contains("b.toml:5: cluster.second_key: a cluster key has"),
            "{told}"
        );
    }

    #[test]
    fn mistakes_with_a_key_file_are_named_without_the_secret() {
        let secret = "0123456789abcdef".repeat(4);
        let text = |file: &str| {
            format!("{KEY}bind = \"127.0.0.1:0\"\nexpect = 1\nsecond_key_file = {file:?}\n")
        };
        let told = problem(&text(&secret));
        assert!(
            told.contains("looks like a secret") && !told.contains(&secret),
            "{told}"
        );
        let file = tempfile::NamedTempFile::new().unwrap();
        for (start, is_odd) in [("\r\n", false), ("\u{feff}", true), ("old\n", true)] {
            std::fs::write(&file, format!("{start}{secret}\r\n")).unwrap();
            let loaded = sources(&text(file.path().to_str().unwrap()))
                .load()
                .unwrap();
            assert_eq!(
                loaded.warnings.to_string().contains("byte order mark"),
                is_odd
            );
        }
    }

    #[test]
    fn a_zone_is_a_plain_name_in_any_case_or_empty() {
        let text =
            |zone: &str| format!("{KEY}bind = \"127.0.0.1:0\"\nexpect = 1\nzone = {zone:?}\n");
        let config = |zone| sources(&text(zone)).load().unwrap().config;
        let zone = |zone| config(zone).cluster.unwrap().zone;
        assert_eq!(zone("EU-West_1.a").as_deref(), Some("eu-west_1.a"));
        assert_eq!(zone(""), None);
        for wrong in ["a ", "a\nb", &"a".repeat(64)] {
            assert!(problem(&text(wrong)).contains("is not a zone"));
        }
    }

    #[test]
    fn a_node_has_a_plain_name_also_without_a_cluster() {
        let profile = |text: &str| crate::internal::profile(&sources(text).load().unwrap().config);
        assert_eq!(profile("name = \"Edge-1\"").name, "Edge-1");
        assert_eq!(profile("name = \"\"").name, profile("").name);
        for wrong in ["-a", "a b", "a\nb", &"a".repeat(65)] {
            assert!(problem(&format!("name = {wrong:?}")).contains("is not a name for a node"));
        }
        let roles = format!("{KEY}bind = \"127.0.0.1:0\"\nexpect = 1\nroles = [\"routes\"]");
        assert_eq!(profile(&roles).roles, ["routes"]);
    }

    #[test]
    fn dev_mode_keeps_the_cluster_on_loopback() {
        let mut sources = sources(&format!("{KEY}bind = \"10.0.0.1:8092\"\nexpect = 1\n"));
        sources.flags = Flags {
            is_dev: true,
            ..Flags::default()
        };
        let told = sources.load().unwrap_err().to_string();
        assert!(
            told.contains("10.0.0.1:8092 is not a loopback address"),
            "{told}"
        );
    }
}
