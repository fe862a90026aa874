//! The memory of three nodes stops growing while clients, topics, groups or tenants come and go.
//!
//! The caches are small and the names are long. So the caches fill soon, and a name that stays exceeds what a node may gain.

mod full {
    use std::ops::Range;
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::thread;

    use bifrust_e2e::api::encoded;
    use bifrust_e2e::rules::with_all_topics;
    use bifrust_e2e::{Api, Broker, Client, Connect, Filter, Properties, Publish, Will};
    use serde_json::json;

    use crate::registry::scale::memory;

    const NODES: usize = 3;

    /// The lowest `limits.memory_limit`. Here the whole process has to stay below it.
    const LIMIT: u64 = 128 << 20;

    /// Visits in a round, and at the same time.
    const ROUND: u64 = 250;
    const AT_ONCE: usize = 24;

    /// Rounds over which the memory is averaged, because memtables and logs fill and empty all the time.
    const WINDOW: usize = 4;

    /// Rounds within which the memory has to stop growing.
    const ROUNDS_MAX: u64 = 32;

    /// What a node may gain for each visit. Its records of ended connections are limited by number, and take longer to fill.
    const VISIT_BYTES: u64 = 1024;

    /// DISCONNECT with Will Message.
    const WITH_WILL: u8 = 0x04;

    /// One visit: a number that no other has, and the node that serves it.
    struct Visit<'a> {
        broker: &'a Broker,
        number: u64,
        /// The secret of the user `lasting/device`.
        secret: &'a str,
    }

    impl Visit<'_> {
        fn node(&self) -> usize {
            self.number as usize % NODES
        }

        fn api(&self) -> Api {
            Api::at(self.broker.api_of(self.node()))
        }

        fn name(&self, bytes: usize) -> String {
            format!("{:x<bytes$}", self.number)
        }

        fn connect_as(&self, tenant: &str, secret: &str, connect: Connect) -> Client {
            let connect = connect.user(format!("{tenant}/device")).password(secret);
            Client::connect(self.broker.tcp_of(self.node()), &connect)
        }

        fn connect(&self, connect: Connect) -> Client {
            self.connect_as("lasting", self.secret, connect)
        }
    }

    /// Creates a tenant with the user `device`, and returns the user's secret.
    fn create_tenant(api: &Api, name: &str) -> String {
        api.post("/v1/tenants", &json!({"name": name})).ok();
        let fields = with_all_topics(json!({"generate_secret": true}));
        let user = api.put(&format!("/v1/tenants/{name}/users/device"), &fields);
        user.ok()["secret"].as_str().expect("a secret").to_owned()
    }

    /// A session with a long id, which expires in an hour, and whose will waits for half an hour.
    fn device(visit: &Visit<'_>) -> Connect {
        let will = Will::new("gone", [0; 2000]).delay(1800);
        let connect = Connect::v5(visit.name(1000));
        connect.resume().expiry(3600).will(will)
    }

    fn publish(client: &mut Client, message: &Publish) {
        let code = client.publish(message);
        assert!(code < 0x80, "the publish got {code:#x}");
    }

    fn start() -> Broker {
        let config = format!(
            "[limits]\nmemory_limit = {LIMIT}\nregistry_bytes = \"4MB\"\n\
             [storage]\ncache_bytes = \"1MB\"\nmemtable_bytes = \"1MB\"\n"
        );
        let builder = Broker::builder().nodes(NODES).strict().real_waits();
        // Freed pages go back at once, so that the resident memory follows the heap.
        let builder = builder.env("MIMALLOC_PURGE_DELAY", "0");
        let mut broker = builder.config(config).prepare();
        for node in 0..NODES {
            // The real size. Other tests split ranges at 16 KiB, and ranges are never merged.
            broker.set_env(node, "BIFRUST_TEST_SPLIT_BYTES", &(1 << 30).to_string());
        }
        broker.restart();
        broker
    }

    /// Makes these visits, and returns the mean memory of each node after a visit.
    fn round(
        (broker, secret): (&Broker, &str),
        numbers: Range<u64>,
        visit: fn(&Visit<'_>),
    ) -> [u64; NODES] {
        let (next, sums) = (
            AtomicU64::new(numbers.start),
            <[AtomicU64; NODES]>::default(),
        );
        let work = || {
            let taken = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
            for number in taken.take_while(|it| numbers.contains(it)) {
                visit(&Visit {
                    broker,
                    number,
                    secret,
                });
                for (node, sum) in sums.iter().enumerate() {
                    let bytes = memory(broker.node(node));
                    assert!(
                        bytes < LIMIT,
                        "node {node} has {bytes} bytes after {number} visits"
                    );
                    sum.fetch_add(bytes, Ordering::Relaxed);
                }
            }
        };
        thread::scope(|scope| {
            for _ in 0..AT_ONCE {
                scope.spawn(work);
            }
        });
        sums.map(|sum| sum.into_inner() / ROUND)
    }

    /// Repeats visits until no node has gained memory from one window to the next.
    fn assert_memory_stops_growing(visit: fn(&Visit<'_>)) {
        let broker = start();
        let secret = create_tenant(&Api::of(&broker), "lasting");
        for node in 0..NODES {
            // A change returns when its node has all earlier ones.
            create_tenant(&Api::at(broker.api_of(node)), &format!("idle-{node}"));
        }
        let (mut means, mut gains) = (Vec::new(), [0; NODES]);
        for first in (0..ROUNDS_MAX).map(|number| number * ROUND) {
            let mean = round((&broker, &secret), first..first + ROUND, visit);
            println!(
                "{} visits: {:?} KiB",
                first + ROUND,
                mean.map(|bytes| bytes >> 10)
            );
            means.push(mean);
            let Some(latest) = means.last_chunk::<{ 2 * WINDOW }>() else {
                continue;
            };
            let (before, after) = latest.split_at(WINDOW);
            gains = std::array::from_fn(|node| {
                let mean = |window: &[[u64; NODES]]| {
                    window.iter().map(|it| it[node]).sum::<u64>() / WINDOW as u64
                };
                mean(after).saturating_sub(mean(before)) / (WINDOW as u64 * ROUND)
            });
            if gains.iter().all(|bytes| *bytes < VISIT_BYTES) {
                return println!("the nodes gain {gains:?} bytes for each visit");
            }
        }
        panic!("the nodes still gain {gains:?} bytes for each visit");
    }

    #[test]
    fn clients_come_and_go() {
        assert_memory_stops_growing(|visit| {
            let filters = ["a", "b"].map(|it| Filter::new(format!("{it}/{}/#", visit.number), 1));
            for _ in 0..2 {
                let mut client = visit.connect(device(visit));
                assert_eq!(client.subscribe_all(&filters), [1, 1]);
                client.disconnect_with(WITH_WILL, Properties::default());
            }
            // The clean start ends the session.
            visit.connect(Connect::v5(visit.name(1000))).disconnect();
        });
    }

    #[test]
    fn topics_come_and_go() {
        assert_memory_stops_growing(|visit| {
            let topics = Vec::from_iter((0..4).map(|it| format!("{it}/{}", visit.name(500))));
            let filters = Vec::from_iter(topics.iter().map(|it| Filter::new(it, 0)));
            let mut client = visit.connect(Connect::v5(visit.name(8)));
            assert_eq!(client.subscribe_all(&filters), [0; 4]);
            for topic in &topics {
                client.publish(&Publish::new(topic, [0; 1000]).retain());
                publish(&mut client, &Publish::new(topic, "").retain().qos(1));
            }
            client.disconnect();
        });
    }

    #[test]
    fn groups_come_and_go() {
        assert_memory_stops_growing(|visit| {
            let topic = visit.name(900);
            let group = format!("$share/workers/{topic}");
            let path = format!("/v1/tenants/lasting/groups/{}", encoded(&group));
            // A persistent member gives the other groups an automatic queue.
            let is_declared = visit.number.is_multiple_of(2);
            if is_declared {
                visit.api().put(&path, &json!({"anyone": true})).ok();
            }
            let expiry = u32::from(!is_declared);
            let mut member = visit.connect(Connect::v5(visit.name(8)).expiry(expiry));
            member.subscribe(&group, 1);
            publish(&mut member, &Publish::new(&topic, [0; 2000]).qos(1));
            member.receive();
            member.unsubscribe(&[&group]);
            member.disconnect();
            if is_declared {
                visit.api().delete(&path).ok();
            }
        });
    }

    #[test]
    fn tenants_come_and_go() {
        assert_memory_stops_growing(|visit| {
            let (api, name) = (visit.api(), format!("t{}", visit.number));
            let (secret, path) = (create_tenant(&api, &name), format!("/v1/tenants/{name}"));
            let role = json!({"default": true, "publish": ["news"]});
            api.put(&format!("{path}/roles/all"), &role).ok();
            let group = format!("{path}/groups/{}", encoded("$share/workers/jobs"));
            api.put(&group, &json!({"anyone": true})).ok();
            let mut client = visit.connect_as(&name, &secret, device(visit));
            let filters = ["a/#", "b/#"].map(|it| Filter::new(it, 1));
            assert_eq!(client.subscribe_all(&filters), [1, 1]);
            client.publish(&Publish::new("state", [0; 4000]).retain());
            publish(&mut client, &Publish::new("jobs", [0; 2000]).qos(1));
            client.disconnect_with(WITH_WILL, Properties::default());
            api.delete(&path).ok();
        });
    }
}
