//! Invalid configurations and their messages: every rule at its limit and one past it.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is a test's verdict")]

mod rows;

pub(crate) mod edge;
mod origin;
mod shield;
mod site_rules;
mod tls;

pub(crate) mod control;
mod disk;
mod front;

mod parsing;
