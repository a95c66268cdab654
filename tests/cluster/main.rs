//! End-to-end tests with the real program: complete clusters and single edges.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a failing helper fails its test"
)]

mod ap_purges;
mod api;
mod available;
mod bad_input;
mod breakers;
mod broken_bodies;
mod classes;
mod console;
mod console_files;
mod control_input;
mod demo_own_site;
mod demos;
mod eviction;
mod fail_closed;
mod foreign_pages;
mod front_door;
mod functions;
mod herd;
mod https_site;
mod hung;
mod joined;
mod links;
mod load;
mod lost_replies;
mod memory;
mod operating;
mod ownership;
mod pacelc;
mod parent_cursors;
mod pings;
mod purge_delivery;
mod purging;
mod recovery;
mod region;
mod region_cache;
mod released;
mod releases;
mod replicas;
mod restart;
mod seeding;
mod serving;
mod shield;
mod shutdown;
mod site;
mod slow_origin;
mod slowloris;
mod stalls;
mod trusting;
mod typed_commands;
mod upstream;
