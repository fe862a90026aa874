//! An ordered map from route keys to values that needs little more memory than what differs between
//! neighbouring keys.

use std::mem::size_of;

use smallvec::SmallVec;

use super::block::{Reader, Route, Writer, changed, common, merged};

/// Size up to which a block is filled, in bytes. Each step of a search reads half a block, and each
/// change copies one.
const BLOCK_BYTES: usize = 1024;

/// Space that is left in a new block, in bytes, so that its last route rarely makes it larger.
const SPARE_BYTES: usize = 64;

/// Number of new routes from which a block is encoded again as a whole, instead of around each of them.
const MERGED_MIN: usize = 6;

/// Memory that an allocation takes beyond its size, in bytes, on average.
pub(super) const ALLOCATION_BYTES: usize = 16;

/// Routes in the order of their keys.
#[derive(Clone, Default)]
pub(super) struct Blocks {
    /// Never empty blocks.
    blocks: Vec<Block>,
    bytes: usize,
}

#[derive(Clone)]
struct Block {
    /// A lower bound of the keys in this block, above those of all blocks before it. Empty in the
    /// first block, which also takes lower keys than it has.
    from: Bound,
    routes: Box<[u8]>,
}

/// Short bounds need no memory of their own, which a search would have to load.
type Bound = SmallVec<u8, 24>;

impl Block {
    fn bytes(&self) -> usize {
        let spilled = if self.from.spilled() {
            ALLOCATION_BYTES + self.from.len()
        } else {
            0
        };
        size_of::<Self>() + spilled + ALLOCATION_BYTES + self.routes.len()
    }
}

impl Blocks {
    pub(super) fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Approximate memory use in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds routes in the order of their keys, which are above all present ones.
    pub(super) fn extend<'r>(&mut self, routes: impl Iterator<Item = Route<'r>>) {
        let mut writer = Writer::default();
        let mut from = Vec::new();
        // The key of the last route that was added.
        let mut last = self.last_key();
        for route in routes {
            if writer.bytes.is_empty() {
                from = separator(&last, route);
            }
            writer.push(route);
            last.clear();
            last.extend_from_slice(route.levels);
            last.extend_from_slice(route.end);
            if writer.bytes.len() + SPARE_BYTES >= BLOCK_BYTES {
                self.push(&from, writer.take());
            }
        }
        if !writer.bytes.is_empty() {
            self.push(&from, writer.take());
        }
    }

    /// Adds routes whose keys are at or above `from`, which is above all present ones.
    pub(super) fn append(&mut self, from: &[u8], others: Self) {
        for (at, block) in others.blocks.into_iter().enumerate() {
            self.push(if at == 0 { from } else { &block.from }, block.routes);
        }
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.blocks.shrink_to_fit();
    }

    /// The value of a route.
    pub(super) fn get(&self, levels: &[u8], end: &[u8]) -> Option<u64> {
        let block = self.blocks.get(self.place(&[levels, end].concat()))?;
        let mut reader = Reader::default();
        reader.open(&block.routes);
        while reader.advance() {
            if reader.route().key() == (levels, end) {
                return Some(reader.route().value);
            }
        }
        None
    }

    /// Adds a route or replaces its value.
    pub(super) fn put(&mut self, route: Route<'_>) {
        self.change(route.levels, route.end, Some(route.value));
    }

    /// The same for routes in the order of their keys.
    pub(super) fn put_all(&mut self, mut routes: &[Route<'_>]) {
        if self.blocks.is_empty() {
            return self.extend(routes.iter().copied());
        }
        while let Some(first) = routes.first() {
            let at = self.place(&[first.levels, first.end].concat());
            let is_here = |route: &&Route<'_>| {
                let key = route.levels.iter().chain(route.end);
                (self.blocks.get(at + 1)).is_none_or(|next| key.lt(&next.from))
            };
            let here;
            (here, routes) = routes.split_at(routes.iter().take_while(is_here).count());
            if here.len() < MERGED_MIN {
                here.iter().for_each(|route| self.put(*route));
            } else {
                self.replace(at, merged(&self.blocks[at].routes, here));
            }
        }
    }

    /// Removes a route if it exists.
    pub(super) fn remove(&mut self, levels: &[u8], end: &[u8]) {
        self.change(levels, end, None);
    }

    fn change(&mut self, levels: &[u8], end: &[u8], value: Option<u64>) {
        if self.blocks.is_empty() {
            let new = value.map(|value| Route { levels, end, value });
            return self.extend(new.into_iter());
        }
        let key = [levels, end].concat();
        let at = self.place(&key);
        self.replace(at, changed(&self.blocks[at].routes, levels, end, value));
    }

    fn replace(&mut self, at: usize, routes: Box<[u8]>) {
        if routes.is_empty() {
            return self.drop_block(at);
        }
        if routes.len() > BLOCK_BYTES {
            return self.split(at, &routes);
        }
        self.bytes = self.bytes - self.blocks[at].routes.len() + routes.len();
        self.blocks[at].routes = routes;
    }

    /// Replaces a block by as many as these routes need, of about equal size.
    fn split(&mut self, at: usize, routes: &[u8]) {
        let (mut writer, mut reader) = (Writer::default(), Reader::default());
        let (mut from, mut last) = (self.blocks[at].from.clone(), Vec::new());
        let (mut parts, part_bytes) = (
            Vec::new(),
            routes.len() / routes.len().div_ceil(BLOCK_BYTES),
        );
        reader.open(routes);
        while reader.advance() {
            let route = reader.route();
            if writer.bytes.len() >= part_bytes {
                let next = Bound::from(&separator(&last, route)[..]);
                let from = std::mem::replace(&mut from, next);
                let routes = writer.take();
                parts.push(Block { from, routes });
            }
            writer.push(route);
            last.clear();
            last.extend_from_slice(route.levels);
            last.extend_from_slice(route.end);
        }
        let routes = writer.take();
        parts.push(Block { from, routes });
        self.bytes += parts.iter().map(Block::bytes).sum::<usize>();
        // One splice, because each insert or removal moves all later blocks.
        let old = self.blocks.splice(at..=at, parts);
        self.bytes -= old.map(|block| block.bytes()).sum::<usize>();
    }

    fn push(&mut self, from: &[u8], routes: Box<[u8]>) {
        let from: &[u8] = if self.blocks.is_empty() { &[] } else { from };
        let from = Bound::from(from);
        let block = Block { from, routes };
        self.bytes += block.bytes();
        self.blocks.push(block);
    }

    fn drop_block(&mut self, at: usize) {
        self.bytes -= self.blocks.remove(at).bytes();
        if let Some(first) = self.blocks.first_mut() {
            self.bytes -= first.bytes();
            first.from = Bound::new();
            self.bytes += first.bytes();
        }
    }

    /// The block that has the key, or would have it.
    fn place(&self, key: &[u8]) -> usize {
        let after = self.blocks.partition_point(|block| block.from[..] <= *key);
        after.saturating_sub(1)
    }

    fn last_key(&self) -> Vec<u8> {
        let mut reader = Reader::default();
        if let Some(block) = self.blocks.last() {
            reader.open(&block.routes);
            while reader.advance() {}
        }
        let last = reader.route();
        [last.levels, last.end].concat()
    }
}

/// The shortest bytes above `last` that are not above the route's key.
fn separator(last: &[u8], route: Route<'_>) -> Vec<u8> {
    let mut key = [route.levels, route.end].concat();
    key.truncate(common(last, &key) + 1);
    key
}

/// A position among the routes, which only moves forward.
#[derive(Default)]
pub(super) struct Cursor<'b> {
    blocks: &'b [Block],
    /// The block after the current one.
    next: usize,
    reader: Reader<'b>,
    /// Whether the position is at a route.
    is_at_route: bool,
}

impl<'b> Cursor<'b> {
    /// Moves before the first of other routes.
    pub(super) fn restart(&mut self, routes: &'b Blocks) {
        self.blocks = &routes.blocks;
        self.next = 0;
        self.reader.open(&[]);
        self.is_at_route = false;
    }

    /// The route at the position; `None` before the first and after the last one.
    pub(super) fn route(&self) -> Option<Route<'_>> {
        self.is_at_route.then(|| self.reader.route())
    }

    /// Moves to the next route.
    pub(super) fn advance(&mut self) {
        self.is_at_route = self.reader.advance();
        while !self.is_at_route && self.open(self.next) {
            self.is_at_route = self.reader.advance();
        }
    }

    /// Moves to the first route from here on whose levels are not below these.
    pub(super) fn seek(&mut self, levels: &[u8]) {
        if self.route().is_some_and(|route| route.levels >= levels) {
            return;
        }
        let ahead = self.blocks.get(self.next..).unwrap_or_default();
        let is_behind = |block: &Block| block.from[..] <= *levels;
        if ahead.first().is_some_and(is_behind) {
            // Often only the next block is behind.
            let passed = if ahead.get(1).is_some_and(is_behind) {
                ahead.partition_point(is_behind)
            } else {
                1
            };
            self.open(self.next + passed - 1);
        }
        self.is_at_route = self.reader.advance_to(levels);
        if !self.is_at_route {
            // All routes of the next block are above the levels.
            self.advance();
        }
    }

    /// Moves from before the first route to the first one whose whole key is not below `key`.
    pub(super) fn seek_key(&mut self, key: &[u8]) {
        let after = self.blocks.partition_point(|block| block.from[..] <= *key);
        self.open(after.saturating_sub(1));
        self.advance();
        while (self.route()).is_some_and(|route| route.levels.iter().chain(route.end).lt(key)) {
            self.advance();
        }
    }

    fn open(&mut self, at: usize) -> bool {
        let Some(block) = self.blocks.get(at) else {
            return false;
        };
        self.reader.open(&block.routes);
        self.next = at + 1;
        true
    }
}
