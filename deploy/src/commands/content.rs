//! The group "Manage sites and content": `site`, `config`, `publish` and `rollback`, `seed`, `function`;
//! `password` and `sign` are in [`access`].

pub(crate) mod access;
pub(crate) mod config;
pub(crate) mod function;
pub(crate) mod publish;
pub(crate) mod seed;
pub(crate) mod site;
