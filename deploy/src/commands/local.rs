//! The group "Use the local CDN": `open` in [`browse`], `logs`, `stop`, `trust` and `untrust`.

pub(crate) mod browse;
pub(crate) mod logs;
pub(crate) mod stop;
pub(crate) mod trust;
