//! Compares two revisions.

pub(crate) use meridian_config::diff::format_diff;
