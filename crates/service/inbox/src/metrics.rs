//! Metrics of the service.

use bifrust_model::Qos;
use bifrust_plugin_api::{Counter, Gauge, Meter, Meters};

use crate::store::Overflow;

/// Counts drops in `bifrust_messages_dropped`, and in the older metric that has only drops of this kind.
#[derive(Clone, Debug)]
pub(crate) struct Drops([Counter; 2]);

impl Drops {
    pub(crate) fn add(&self, messages: u64) {
        self.0.iter().for_each(|counter| counter.add(messages));
    }

    #[cfg(test)]
    pub(crate) fn value(&self) -> u64 {
        self.0[0].value()
    }
}

/// Handles of the metrics.
#[derive(Clone, Debug)]
pub(crate) struct Metrics {
    /// Durable sessions with a connection.
    pub(crate) online: Gauge,
    /// Long queues that this node leads.
    pub(crate) long_queues: Gauge,
    /// The age of their oldest message, in seconds.
    pub(crate) long_queue_age: Gauge,
    /// How full the fullest one is, in per cent.
    pub(crate) long_queue_fill: Gauge,
    /// The highest share of a session expiry that has passed for one of them, in per cent.
    pub(crate) long_queue_expiry: Gauge,
    /// The highest share of its room that a queue or a tenant has used, in per cent.
    pub(crate) room_used: Gauge,
    /// Messages refused by full queues or removed from them, by QoS.
    overflowed: [Counter; 3],
    /// Of those, the ones that were refused.
    refused: Counter,
    /// Of those, the ones that were removed.
    removed: Counter,
    /// Of those, the ones that were held for a dormant subscription.
    withheld: Counter,
    /// Copies not delivered because a message matched more persistent sessions than
    /// `MaxPersistentFanout`.
    pub(crate) fanout_throttled: Drops,
    /// Copies not delivered because they would exceed `MaxPersistentFanoutBytes`.
    pub(crate) fanout_bytes_throttled: Drops,
    /// QoS 0 messages not queued for a session that is offline.
    pub(crate) unqueued: Drops,
    /// Messages of shared subscriptions lost because the session of the picked member ended.
    pub(crate) unfinished: Drops,
    /// QoS 2 messages that the queue of a group had lent to a transient session that has ended.
    pub(crate) transient_ended: Counter,
    /// Messages that the queues of groups have set aside.
    pub(crate) set_aside: Counter,
    /// Messages that the queues of groups have deleted, because a member has answered with an error.
    pub(crate) refused_by_member: Counter,
    /// Messages that operators have deleted from the queues of groups.
    pub(crate) group_purged: Counter,
    /// Messages that operators have removed from the queues of sessions.
    pub(crate) by_operator: Counter,
    /// Messages that were queued when their session ended.
    pub(crate) session_ended: Counter,
    /// Queued messages that expired before they were sent.
    pub(crate) expired: Counter,
    /// Number of sessions that got a mark.
    pub(crate) marked: Counter,
    /// Number of wills sent.
    pub(crate) wills_sent: Counter,
    /// Failed attempts to send a will. They are repeated.
    pub(crate) wills_failed: Counter,
    /// Number of sessions that ended.
    pub(crate) swept: Counter,
}

impl Metrics {
    pub(crate) fn new(meters: &dyn Meters) -> Self {
        let overflowed = |qos: &str| {
            let meter = Meter::new(
                "bifrust_inbox_overflowed",
                "Messages refused by a full session queue, or removed from it to make room.",
            );
            meters.counter(meter.label("qos", qos))
        };
        // The MQTT server uses the same metric with other reasons, and also with `expired` and `unfinished`.
        let dropped = |reason: &str| {
            let meter = Meter::new(
                "bifrust_messages_dropped",
                "Messages that did not reach a receiver.",
            );
            meters.counter(meter.label("reason", reason))
        };
        let drops =
            |reason, name, help| Drops([dropped(reason), meters.counter(Meter::new(name, help))]);
        let gauge = |name, help| meters.gauge(Meter::new(name, help));
        Self {
            online: gauge(
                "bifrust_inbox_sessions_online",
                "Persistent sessions with a connection.",
            ),
            long_queues: gauge(
                "bifrust_inbox_long_queues",
                "Session queues led by this node that have grown to 4,096 messages or 2 MiB.",
            ),
            long_queue_age: gauge(
                "bifrust_inbox_long_queue_age_seconds",
                "Age of the oldest message in the long queues led by this node.",
            ),
            long_queue_fill: gauge(
                "bifrust_inbox_long_queue_fill_percent",
                "Used share of the limits or the room of the fullest long queue led by this node.",
            ),
            long_queue_expiry: gauge(
                "bifrust_inbox_long_queue_expiry_percent",
                "Highest share of the session expiry that has passed for a long queue led by this node.",
            ),
            room_used: gauge(
                "bifrust_inbox_room_used_percent",
                "Highest share of its room on the disk or in the quota that a tenant or queue led by this node has used.",
            ),
            overflowed: [overflowed("0"), overflowed("1"), overflowed("2")],
            refused: dropped("persistent_full"),
            removed: dropped("persistent_oldest"),
            withheld: dropped("withheld"),
            fanout_throttled: drops(
                "persistent_fanout",
                "bifrust_inbox_fanout_throttled",
                "Copies not delivered to persistent sessions beyond MaxPersistentFanout.",
            ),
            fanout_bytes_throttled: drops(
                "persistent_fanout_bytes",
                "bifrust_inbox_fanout_bytes_throttled",
                "Copies not delivered to persistent sessions beyond MaxPersistentFanoutBytes.",
            ),
            unqueued: drops(
                "offline_qos0",
                "bifrust_inbox_qos0_unqueued",
                "QoS 0 messages dropped because the session was offline and queues no QoS 0.",
            ),
            unfinished: drops(
                "member_ended",
                "bifrust_inbox_group_unfinished",
                "Messages of shared subscriptions lost because the picked member's session ended.",
            ),
            transient_ended: dropped("unfinished"),
            set_aside: meters.counter(Meter::new(
                "bifrust_inbox_group_set_aside",
                "Messages that a declared group has set aside because they have failed.",
            )),
            refused_by_member: dropped("refused"),
            group_purged: dropped("group_purged"),
            by_operator: dropped("removed"),
            session_ended: dropped("session_ended"),
            expired: dropped("expired"),
            marked: meters.counter(Meter::new(
                "bifrust_inbox_sessions_marked",
                "Persistent sessions that have lost messages, and whose clients get Session Present 0.",
            )),
            wills_sent: meters.counter(Meter::new("bifrust_inbox_wills_sent", "Wills sent.")),
            wills_failed: meters.counter(Meter::new(
                "bifrust_inbox_wills_failed",
                "Attempts to send a will that have to be made again.",
            )),
            swept: meters.counter(Meter::new(
                "bifrust_inbox_sessions_swept",
                "Ended persistent sessions whose rows are gone.",
            )),
        }
    }

    pub(crate) fn overflowed(&self, qos: Qos, lost: Overflow) {
        self.overflowed[usize::from(qos.level())].add(1);
        match lost {
            Overflow::Newest => self.refused.add(1),
            Overflow::Oldest => self.removed.add(1),
            Overflow::Held => self.withheld.add(1),
        }
    }
}
