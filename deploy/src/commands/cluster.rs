//! The group "Operate a cluster": `check`, `reload`, `upgrade`, `region`, `certificate`, `backup`
//! and `restore`; `init`, `invite`, `join` and `node` are in [`identity::join`].

pub(crate) mod backup;
pub(crate) mod certificate;
pub(crate) mod check;
pub(crate) mod identity;
pub(crate) mod region;
pub(crate) mod reload;
pub(crate) mod upgrade;
