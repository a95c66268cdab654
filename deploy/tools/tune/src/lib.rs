//! `meridian tune`: writes a site file from one visit to an application.
//!
//! - [`record`] passes the visit through an edge · [`compare`] repeats it as a [`guest`]
//! - [`rules`] what that evidence allows for assets, and [`pages`] for pages · [`cookies`] which cookies may be hidden
//! - [`names`] the paths and names that may be shown · [`file`](mod@file) the site file
//! - [`input`] the answers · [`estimate`] which rules gain hits · [`report`] the result ·
//!   [`causes`] what stays uncached
//!
//! # Invariants
//! - The visit may have had no login, so a wrong conclusion may cost a feature, but never leak. Each
//!   rule either leaves the guest check in force, or keeps the cookie from the origin.
//! - A page gets a TTL only where the visit has seen it, and after a yes.
//! - The file is written last, and never over another.

pub mod args;
mod causes;
mod compare;
mod cookies;
mod estimate;
mod file;
mod guest;
mod input;
mod names;
mod pages;
mod record;
mod report;
mod rules;
pub mod run;
