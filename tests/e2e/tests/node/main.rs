//! One node as its operator sees it: commands, files, clocks, the HTTP API and the servers that it calls.

mod api_access;
mod api_generated;
mod api_memory;
mod auth_methods;
mod backup;
mod chaos;
mod cli;
mod clock;
mod commands;
mod dashboard;
mod data_folder;
mod descriptors;
mod devices;
mod doctor;
mod fairness;
mod first_steps;
mod import;
mod listeners;
mod low_memory;
mod reference;
mod service_manager;
mod sinks;
mod slow_receivers;
mod sockets;
mod tls;
mod tls_files;
