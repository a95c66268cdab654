//! The group "Run a node": [`run`] runs any role in the foreground, with signals and
//! drain; [`edge_flags`] configures an edge without a file; [`console`] serves the console.

pub(crate) mod console;
pub(crate) mod edge_flags;
pub(crate) mod run;
