//! The group "Start here": `up`, `status`, `explain`, `purge`, and `help` in [`manual`].

pub(crate) mod explain;
pub(crate) mod manual;
pub(crate) mod purge;
pub(crate) mod status;
pub(crate) mod up;
