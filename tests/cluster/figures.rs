//! The figures of `load`, `status` and the console are those of the origin and its clients.
//!
//! - [`case`] clusters with shields, drains and cuts, and how a seed selects them
//! - [`generated`] counts in each of them
//! - [`load`] single cases of `meridian load`, and [`plan`] of `meridian load plan`

mod case;
mod generated;
mod load;
mod plan;
