//! The commands, in the groups of `meridian --help`. Their arguments are in [`crate::cli`].

pub(crate) mod cluster;
pub(crate) mod content;
pub(crate) mod local;
pub(crate) mod measure;
pub(crate) mod node;
pub(crate) mod other;
pub(crate) mod start;
