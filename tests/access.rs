//! What sites decide before their cache is asked, as clients see it.
//!
//! - [`around`] ways to a protected page: none gets around its rule
//! - [`passwords`] Basic authentication · [`signed`] signed URLs and cookies
//! - [`signers`] the signers of `edge/access/README.md`, in the languages that this machine has
//! - [`site_rules`] how tests write rules
//! - [`run_time`] rules that change while edges run; front doors, seeds

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a panic is a test's verdict")]

mod around;
mod passwords;
mod run_time;
mod signed;
mod signers;
mod site_rules;
