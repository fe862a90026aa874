//! Tests a complete server with raw packets. Rules and deadlines are tested on a [`node`] in memory, whose time passes
//! only when the test says so. Only [`sockets`] uses the network, threads and the clock.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

mod buffers;
mod catching_up;
mod client;
mod connections;
mod declared;
mod deliveries;
mod delivery_events;
mod dormant;
mod events;
mod fast_paths;
mod groups;
mod keep_alive;
mod late_connects;
mod late_requests;
mod leases;
mod leaving;
mod limits;
mod low_memory;
mod marks;
mod meters;
mod neighbours;
mod node;
mod overload;
mod packet_order;
mod permission;
mod persistent;
mod protocol;
mod providers;
mod qos2;
mod rates;
mod real_clients;
mod redirect;
mod repeated_subscribe;
mod retained;
mod review;
mod room;
mod round_trips;
mod rules;
mod seeds;
mod series;
mod sessions;
mod shortcut;
mod slow_clients;
mod sockets;
mod statistics;
mod stored_expiry;
mod transient;
mod turns;
mod unacknowledged;
mod untold;
mod users;
mod wills;
mod window;
