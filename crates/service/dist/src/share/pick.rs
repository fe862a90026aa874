//! Picks the member of a group that gets a message.

use bifrust_model::{ClientId, Qos};
use bifrust_planted::{planted, ranges::Fault};
use xxhash_rust::xxh3::xxh3_64;

use super::{Group, GroupSet, Member, MemberId, Pick, Readiness};

/// Random members checked before all members are checked.
const PROBES: usize = 4;

/// The hash of a publisher, which ordered groups use to pick a member.
pub fn hash_publisher(publisher: &ClientId) -> u64 {
    xxh3_64(publisher.as_str().as_bytes())
}

/// How well a member can take a message now, best first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Connected(Readiness),
    /// Not connected or not keeping up, but its session keeps the message.
    Absent,
    /// Not connected, and its session usually drops the message.
    AbsentWithoutRoom,
    /// A live member whose node is out of reach.
    Unreachable,
    /// See [`Group::excludes`]. Such a member is picked only so that the message is counted as dropped.
    Excluded,
}

const BEST: Rank = Rank::Connected(Readiness::Ready);

impl Member {
    /// `None` for a live session of this node that has ended, and whose route is about to be removed.
    fn rank(&self, group: GroupSet, qos: Qos) -> Option<Rank> {
        // A message of QoS 0 bypasses the queue of a connected member, and is usually dropped for an absent one.
        let is_queued = qos.min(self.options.qos) > Qos::AtMostOnce;
        match (self.load.readiness_in(group), &self.id) {
            // Nothing moves out of a session before the group has its queue, so all sessions have to fill alike.
            (Some(Readiness::Behind | Readiness::Stalled), MemberId::Inbox { .. }) if is_queued => {
                Some(Rank::Absent)
            }
            (Some(readiness), _) => Some(Rank::Connected(readiness)),
            (None, MemberId::Inbox { .. }) if is_queued => Some(Rank::Absent),
            (None, MemberId::Inbox { .. }) => Some(Rank::AbsentWithoutRoom),
            (None, MemberId::Live(_)) => self.load.is_remote.then_some(Rank::Unreachable),
            (None, MemberId::Queue(_)) => None,
        }
    }
}

impl Group {
    /// Picks the member for a message of this QoS among those that `may` accepts; `None` if no member qualifies. The result
    /// depends only on the arguments and the loads.
    ///
    /// A `$share` group prefers connected members to absent ones, and members that keep up
    /// to those that do not. Of two random equals, the one with fewer waiting messages wins. An `$oshare` group keeps
    /// the order of each publisher's messages, so it picks one member for a publisher as long as that member is online.
    pub fn pick(
        &self,
        (publisher, qos): (u64, Qos),
        seed: u64,
        may: impl Fn(&Member) -> bool,
    ) -> Option<usize> {
        if self.is_ordered && !planted(Fault::OrderedGroupsMixed) {
            let is_online = |member: &Member| member.load.readiness_in(self.set).is_some();
            let can_wait = |member: &Member| matches!(member.id, MemberId::Inbox { .. });
            return (self.weightiest(publisher, |it| is_online(it) && may(it)))
                .or_else(|| {
                    self.weightiest(publisher, |it| {
                        can_wait(it) && !self.excludes(it) && may(it)
                    })
                })
                .or_else(|| self.weightiest(publisher, |it| it.load.is_remote && may(it)))
                .or_else(|| self.weightiest(publisher, |it| can_wait(it) && may(it)));
        }
        let rank = |member: &Member| match member.rank(self.set, qos).filter(|_| may(member))? {
            Rank::Absent | Rank::AbsentWithoutRoom if self.excludes(member) => Some(Rank::Excluded),
            rank => Some(rank),
        };
        self.less_busy(seed, |it| rank(it) == Some(BEST))
            .or_else(|| {
                let ranks = self.members.iter().enumerate();
                let (best, at) = ranks.filter_map(|(at, it)| Some((rank(it)?, at))).min()?;
                // Other threads may have changed the ranks since.
                (self.less_busy(seed, |it| rank(it) == Some(best))).or(Some(at))
            })
    }

    /// Picks a member that is connected and keeps up, for messages that wait at another member. Always `None`
    /// for an `$oshare` group, whose messages must stay in order.
    pub fn pick_ready(&self, seed: u64, may: impl Fn(&Member) -> bool) -> Option<&Member> {
        if self.is_ordered {
            return None;
        }
        let is_ready = |it: &Member| it.rank(self.set, Qos::AtLeastOnce) == Some(BEST) && may(it);
        self.members.get(self.less_busy(seed, is_ready)?)
    }

    /// The connected member that is furthest behind among those that `may` accepts. Of a member on another node, only the
    /// readiness is known here.
    pub fn fullest(&self, may: impl Fn(&Member) -> bool) -> Option<&Member> {
        let members = self.members.iter().filter(|it| may(it));
        members
            .filter_map(|it| Some(((it.load.readiness_in(self.set)?, it.load.known()), it)))
            .max_by_key(|(backlog, _)| *backlog)
            .map(|(_, member)| member)
    }

    /// Rendezvous hashing: when a member joins or leaves, publishers of the other members keep
    /// theirs.
    fn weightiest(&self, publisher: u64, may: impl Fn(&Member) -> bool) -> Option<usize> {
        let members = self.members.iter().enumerate();
        members
            .filter(|(_, member)| may(member))
            .max_by_key(|(_, member)| mix(member.weight ^ publisher))
            .map(|(at, _)| at)
    }

    /// The less busy of two different random members. How busy a member on another node is, is not known here: then chance alone
    /// decides, or that node's members would get all messages or none.
    fn less_busy(&self, seed: u64, may: impl Fn(&Member) -> bool) -> Option<usize> {
        let first = self.by_chance(seed, |_, member| may(member))?;
        let waiting = |at: usize| self.members.get(at).and_then(|member| member.load.known());
        let Some(of_first @ 1..) = waiting(first) else {
            return Some(first);
        };
        let second = self.by_chance(!seed, |at, member| at != first && may(member));
        let is_less_busy = |at: &usize| waiting(*at).is_some_and(|of_second| of_second < of_first);
        second.filter(is_less_busy).or(Some(first))
    }

    fn by_chance(&self, seed: u64, may: impl Fn(usize, &Member) -> bool) -> Option<usize> {
        let count = self.members.len();
        let may = |at: &usize| self.members.get(*at).is_some_and(|member| may(*at, member));
        let mut chance = seed;
        let mut below = |count: usize| {
            chance = mix(chance);
            ((u128::from(chance) * count as u128) >> 64) as usize
        };
        let probed = (0..PROBES).map(|_| below(count)).find(may);
        // The n-th candidate replaces the choice with a chance of 1 in n, so that each is equally likely.
        let candidates = (1..).zip((0..count).filter(may));
        probed.or_else(|| Some(candidates.filter(|(seen, _)| below(*seen) == 0).last()?.1))
    }
}

/// Creates a pick from indexes; `None` if they exceed 32 bits.
pub(crate) fn pick(group: usize, member: usize) -> Option<Pick> {
    Some(Pick {
        group: u32::try_from(group).ok()?,
        member: u32::try_from(member).ok()?,
    })
}

/// Mixes the bits of `x` (the finalizer of splitmix64).
fn mix(x: u64) -> u64 {
    let mut z = x.wrapping_add(0x9E37_79B9_7F4A_7C15);
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}
