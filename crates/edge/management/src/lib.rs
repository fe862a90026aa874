//! Manages a node and its cluster. This crate knows nothing of HTTP: an operation takes values, and returns values or an
//! [`error::Error`]. `bifrust-api` gives it a route, and `bifrust-formats` has the types that callers see.
//!
//! A new operation goes into the module of its subject. A module imports only those in the rows below its own.
//!
//! | Module | Subject |
//! |---|---|
//! | [`rights`] | the resulting topic rights of users, and the effect of a change on them |
//! | [`users`] | what nodes tell each other about logins: proofs of passwords, connections, old passwords |
//! | [`clients`], [`dashboard`] | connections, sessions and subscriptions on all nodes; the figures of each node |
//! | [`cluster`] | membership, health, maintenance, checks, splits and recovery |
//! | [`metrics`] | the metrics of the node and of tenants |
//! | [`broker`] | the handles of the running services; published and retained messages |
//! | [`registry`] | changes and lists of tenants, users, keys and objects |
//! | [`access`], [`audit`], [`backup`] | callers and logins; the audit log; backups and restores |
//! | [`nodes`] | requests between nodes, for what only another node knows or can do |
//! | [`outage`], [`node_names`], [`parse`] | calls of services with a time limit; names and values in requests |
//! | [`error`], [`erased`] | why an operation has failed; a shared pointer that keeps the build fast |

pub mod access;
pub mod audit;
pub mod backup;
pub mod broker;
pub mod clients;
pub mod cluster;
pub mod dashboard;
pub mod erased;
pub mod error;
pub mod groups;
pub mod metrics;
pub mod node_names;
pub mod nodes;
pub mod outage;
pub mod parse;
pub mod registry;
pub mod rights;
mod successors;
pub mod users;
pub mod when_full;
