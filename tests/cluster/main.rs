//! End-to-end tests with the real program: complete clusters and single edges.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "a failing helper fails its test"
)]

mod bad_input;
mod cache_hits;
mod command_line;
mod compatibility;
mod console;
mod console_files;
mod control_plane;
mod crash_recovery;
mod cross_site_requests;
mod demo_output;
mod demo_own_site;
mod demos;
mod eviction;
mod external_origin;
mod fail_closed;
mod figures;
mod front_door;
mod front_downloads;
mod front_posts;
mod frozen_nodes;
mod full_disk;
mod functions;
mod health;
mod http2_pings;
mod https_origin;
mod joined;
mod load_generator;
mod load_visitors;
mod local_ca;
mod log_rotation;
mod logins;
mod memory_accounting;
#[cfg(target_os = "linux")]
mod name_servers;
mod network_faults;
mod openapi;
mod operations;
mod origin_failures;
mod origin_host;
mod outage_steps;
mod publish;
mod purges;
mod region;
mod region_cache;
mod request_collapsing;
mod restart;
mod seed_crawl;
mod seeding;
mod shield;
mod shield_owners;
mod shutdown;
mod site;
mod slowloris;
#[cfg(target_os = "linux")]
mod swapped_addresses;
mod tune;
mod user_files;
mod visitor_loads;
