//! Converts the node's time to that of the wall clock.

use bifrust_kv::Clock;
use bifrust_model::Hlc;

/// Converts a time of the node's clock to milliseconds since 1970 by the wall clock.
pub fn wall_ms(clock: &Clock, node_ms: u64) -> u64 {
    let (wall, now) = (clock.wall_ms(), clock.now_ms());
    // The clocks differ after a correction of the wall clock. Small differences come from reading them one after the
    // other, and would make the same time look different in each answer.
    if wall.abs_diff(now) < 1000 {
        node_ms
    } else {
        node_ms.saturating_add(wall).saturating_sub(now)
    }
}

/// Like [`wall_ms`], for the stamp that numbers a session or a connection.
pub fn wall_ms_of(clock: &Clock, number: u64) -> u64 {
    wall_ms(clock, Hlc(number).millis())
}

/// The reverse of [`wall_ms`].
pub fn node_ms(clock: &Clock, wall: u64) -> u64 {
    let now = clock.now_ms();
    wall.saturating_add(now).saturating_sub(wall_ms(clock, now))
}
