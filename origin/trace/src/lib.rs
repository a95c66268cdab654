//! Parses request traces: CSV tables and the access logs of web servers. The origin serves their
//! objects, and the load generator replays or simulates their requests.
//!
//! Modules in reading order:
//! - [`reader`] reads a file row by row; [`row`] one request; [`error`] why a file is unreadable
//! - [`budget`] limits what callers keep of it
//! - `lines` splits it; `docker` unwraps the lines of a container; `detect` finds their format
//! - `table`, `clf`, `w3c`, `json`, `caddy`, `local_log`, `alb`, `haproxy`, `proxy_manager`: one
//!   format each
//! - `fields` the names of columns and keys, and their values; `log_entry` which log entries are
//!   used; `hosts` logs with both paths and URLs
//! - [`part`] ranges, and the sizes of objects; [`summary`] what was read, and what was assumed
//! - [`path`] paths and hosts; `time` timestamps; `values` numbers and regions; [`outcome`] hits and misses
//!
//! # Invariants
//! - The format is decided once, from the content, never from the name.
//! - Memory does not grow with the length of a file, whatever is in it.
//! - Ambiguous input is rejected with its line, the value and a remedy.

mod alb;
pub mod budget;
mod caddy;
mod clf;
mod detect;
mod docker;
pub mod error;
mod fields;
mod haproxy;
mod hosts;
mod json;
mod lines;
mod local_log;
mod log_entry;
pub mod outcome;
pub mod part;
pub mod path;
mod proxy_manager;
pub mod reader;
pub mod row;
pub mod summary;
mod table;
mod time;
mod values;
mod w3c;
