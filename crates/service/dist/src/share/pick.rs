//! Picks the member of a group that gets a message.

use bifrust_model::ClientId;
use bifrust_planted::{planted, ranges::Fault};
use xxhash_rust::xxh3::xxh3_64;

use super::{Group, Member, MemberId, Pick};

/// Random members checked before all members are checked in order.
const PROBES: usize = 4;

/// The hash of a publisher, which ordered groups use to pick a member.
pub fn hash_publisher(publisher: &ClientId) -> u64 {
    xxh3_64(publisher.as_str().as_bytes())
}

impl Group {
    /// Picks the member for one message among those that `may` accepts. Prefers online members to
    /// offline ones, and those to members whose node is out of reach.
    /// Of two random candidates, the one with fewer waiting messages wins. An `$oshare`
    /// group, which keeps the order of each publisher's messages, always picks the same member for a publisher, as long
    /// as that member is online. Returns `None` if no member qualifies. The result depends only on the arguments and the
    /// loads.
    pub fn pick(&self, publisher: u64, seed: u64, may: impl Fn(&Member) -> bool) -> Option<usize> {
        let is_there = |member: &Member| member.load.is_online() && may(member);
        // A live session of this node that is not online has ended, and its route is about to be removed.
        let can_wait = |member: &Member| matches!(member.id, MemberId::Inbox { .. }) && may(member);
        let may_return = |member: &Member| member.load.is_remote && may(member);
        if self.is_ordered && !planted(Fault::OrderedGroupsMixed) {
            return self
                .weightiest(publisher, is_there)
                .or_else(|| self.weightiest(publisher, can_wait))
                .or_else(|| self.weightiest(publisher, may_return));
        }
        self.less_busy(seed, is_there)
            .or_else(|| self.less_busy(seed, can_wait))
            .or_else(|| self.less_busy(seed, may_return))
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

    /// The less busy of two random members. How busy a member on another node is, is not known here: then chance alone
    /// decides, or that node's members would get all messages or none.
    fn less_busy(&self, seed: u64, may: impl Fn(&Member) -> bool) -> Option<usize> {
        let first = self.by_chance(seed, &may)?;
        let second = self.by_chance(mix(seed), &may)?;
        let waiting = |at: usize| self.members.get(at).and_then(|member| member.load.known());
        Some(match (waiting(first), waiting(second)) {
            (Some(of_first), Some(of_second)) if of_second < of_first => second,
            _ => first,
        })
    }

    fn by_chance(&self, seed: u64, may: &impl Fn(&Member) -> bool) -> Option<usize> {
        let count = self.members.len();
        let mut chance = seed;
        for _ in 0..PROBES {
            chance = mix(chance);
            let at = ((u128::from(chance) * count as u128) >> 64) as usize;
            if self.members.get(at).is_some_and(may) {
                return Some(at);
            }
        }
        let start = ((u128::from(chance) * count as u128) >> 64) as usize;
        let (before, after) = self.members.split_at(start.min(count));
        let found = after.iter().position(may).map(|at| at + before.len());
        found.or_else(|| before.iter().position(may))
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
