//! `meridian up`: a complete local CDN with one process per node. [`run`] starts, monitors and
//! stops the nodes.
//!
//! - Planning: [`args`] the arguments · [`options`] their validated form · [`dir`] the
//!   cluster directory · [`saved_options`] the options of the last run · [`ports`] port reservation
//!   · [`addresses`] listener addresses · [`plan`] node configurations · [`links`] links between
//!   nodes · [`disks`] the caches of the last run · [`stored_site`] the site that it has stored
//! - Running: [`child`] one child process · [`log`] its output · [`registry`] removes edges of
//!   earlier runs · [`report`] messages for the operator · [`hints`] advice for the application ·
//!   [`build_hint`] and for a directory · [`scrape_targets`] for Prometheus ·
//!   [`detach`] in the background
//! - Changes at run time: [`admin_socket`] receives requests, and `run::regions` applies them ·
//!   [`watched_site`] watches the site file, and [`site_file`] applies it · [`function`] the module
//!   of `--function`
//!
//! # Invariants
//! - `cluster.json` exists only while all nodes are ready.
//! - Once the nodes run, no failed write stops them.
//! - No child process outlives `run_up`, however it ends.
//! - Links run in this process, on their own threads, from before the first node starts until after
//!   the last one exits. So they survive restarts of nodes.

mod addresses;
pub mod admin_socket;
pub mod args;
mod build_hint;
mod child;
mod detach;
mod dir;
mod disks;
mod error;
mod function;
mod hints;
mod links;
mod log;
mod options;
mod plan;
mod ports;
mod registry;
mod report;
pub mod run;
mod saved_options;
mod scrape_targets;
mod site_file;
mod stored_site;
mod topology;
mod watched_site;
