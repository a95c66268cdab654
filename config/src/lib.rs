//! Configuration files: their keys, units, defaults and checks.
//!
//! - [`load`]: reads a file as a checked role; [`violation`]: errors
//! - [`mod@file`]: the text of a file; [`include`](mod@include): the files that it includes; [`sources`]: which file
//!   a part comes from; [`diff`]: compares two files; [`parse_limits`]: what is too large to parse
//! - [`cluster_check`]: rules for the files of several nodes
//! - [`reload`]: what a changed file changes in a running node
//! - [`stored_site`]: migrates the sites that earlier releases stored
//! - [`role`]: common parts of roles; [`edge`], [`origin`], [`control`] (with the front door): one
//!   role each, with its defaults and checks
//! - [`site_rule`]: exceptions for some requests of a site; [`site_function`]: code that handles them;
//!   [`control_loss`]: behaviour without the control plane
//! - [`site_secrets`]: which texts of a site are secret, and stay hidden; [`signed_path`]: which part of a path is
//! - [`own_paths`]: the files of a node, which it never serves
//! - [`identity`]: the certificate of a node
//! - [`loopback`]: which requests a loopback listener refuses, to protect it from web pages
//! - [`tls`]: HTTPS for clients, at edges and front doors
//! - [`shared`]: tables of all roles; [`units`], [`network`], [`network_set`], [`pattern`],
//!   [`regex_pattern`], [`host_pattern`], [`origin_url`],
//!   [`media`], [`query`]: values
//! - [`text`]: text files as people save them, for every reader of such a file; [`rows`]: tables;
//!   [`network_table`]: the heading of a GeoIP table
//! - [`places`]: points of presence and the round-trip times between them; [`countries`]
//! - [`tracking`]: the cookies and parameters of analytics services
//! - [`atomic_file`]: replaces files; [`hex`], [`timestamp`]: bytes and times as text
//!
//! Between text and role: `document` finds positions, `decode` continues after errors, `decode_error`
//! translates serde's messages, `key` is the path of a value, `checks` has common checks,
//! `environment` inserts variables, `syntax_errors` reports invalid TOML.
//!
//! The doc comments of the configuration structs are the source of the reference page, the example
//! files and the JSON Schemas. `tests/config/generated.rs` describes their format.
//!
//! Absent on purpose: sockets, tasks, and reading files other than configuration. Whether a port is free, a folder exists or a
//! token file is valid is checked by the code that uses it, before it binds any listener.

// The reference is generated from these doc comments.
#![warn(missing_docs)]

pub mod cluster_check;
pub mod diff;
pub mod file;
pub mod include;
pub mod load;
pub mod own_paths;
pub mod parse_limits;
pub mod reload;
pub mod sources;
pub mod stored_site;
pub mod violation;

pub mod control;
pub mod control_loss;
pub mod edge;
pub mod origin;
pub mod role;
pub mod site_function;
pub mod site_rule;
pub mod site_secrets;

pub mod atomic_file;
pub mod countries;
pub mod hex;
pub mod host_pattern;
pub mod identity;
pub mod loopback;
pub mod media;
pub mod network;
pub mod network_set;
pub mod network_table;
pub mod origin_url;
pub mod pattern;
pub mod places;
pub mod preset;
pub mod query;
pub mod regex_pattern;
pub mod rows;
pub mod shared;
pub mod signed_path;
pub mod text;
pub mod timestamp;
pub mod tls;
pub mod tracking;
pub mod units;

mod checks;
mod decode;
mod decode_error;
mod document;
mod environment;
mod key;
mod syntax_errors;
