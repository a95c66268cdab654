//! The group "Other commands": `api`; completions and man pages are in [`install`].

pub(crate) mod api;
pub(crate) mod install;
