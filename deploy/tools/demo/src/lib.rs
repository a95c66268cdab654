//! `meridian demo`: failures, each with and without its protection.
//!
//! Shared parts: [`cluster`] the cluster and its APIs · [`edge_stats`] counters of its edges ·
//! [`load`] background traffic, sampled each second · [`clients`] clients that record each request
//! · [`replica`] calls to single control replicas · [`wait`] polling · [`story`] fixed texts ·
//! [`report`] steps and checks · [`results`] the answer and its table · [`text`] and [`html`] their
//! output · [`width`] line lengths. Each other module is one demo.
//!
//! # Invariants
//! - No verdict depends on the speed of the machine: demos wait for states and check counts.
//! - When a demo ends, by success, failure or a signal, its own cluster is stopped. A cluster that
//!   was already running (`--dir`) gets its links restored and its faults removed.

pub mod args;
mod clients;
mod cluster;
mod cold_region;
mod edge_stats;
mod flapping;
mod herd;
mod html;
mod load;
mod lost_reply;
mod outage;
mod own_site;
mod partition;
mod release;
mod replace;
mod replica;
mod report;
mod restart;
mod results;
mod retry_storm;
pub mod run;
mod slow_origin;
mod stale_purge;
mod story;
mod text;
mod wait;
mod width;
