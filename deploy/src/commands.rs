//! One module for each command, with its name. The arguments are in [`crate::cli`].
//!
//! The exceptions:
//! - [`run`]: `edge`, `origin`, `control`, `front` and `hold`
//! - `up`, `demo` and `tune` are crates in `deploy/tools`
//! - [`manual`]: `help` · [`install`]: `completions` and `man`
//! - [`publish`] also has `rollback`, and [`trust`] has `untrust`

pub(crate) mod api;
pub(crate) mod backup;
pub(crate) mod certificate;
pub(crate) mod check;
pub(crate) mod config;
pub(crate) mod console;
pub(crate) mod explain;
pub(crate) mod function;
pub(crate) mod host;
pub(crate) mod identity;
pub(crate) mod init;
pub(crate) mod install;
pub(crate) mod invite;
pub(crate) mod join;
pub(crate) mod load;
pub(crate) mod logs;
pub(crate) mod manual;
pub(crate) mod net;
pub(crate) mod node;
pub(crate) mod open;
pub(crate) mod outage;
pub(crate) mod password;
pub(crate) mod publish;
pub(crate) mod purge;
pub(crate) mod region;
pub(crate) mod reload;
pub(crate) mod restore;
pub(crate) mod run;
pub(crate) mod seed;
pub(crate) mod sign;
pub(crate) mod site;
pub(crate) mod status;
pub(crate) mod stop;
pub(crate) mod traffic;
pub(crate) mod trust;
pub(crate) mod upgrade;
