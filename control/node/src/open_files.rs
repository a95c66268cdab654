//! The process limit of open files (`ulimit -n`), which bounds connections.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::sys::platform::read_max_open_files;

/// The kernel's default ceiling (`fs.nr_open`). Some container runtimes report a thousand times as
/// much.
const MAX: u64 = 1 << 20;

/// Raises the soft limit to the hard limit. If the system refuses, the current limit stays.
pub fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.into_iter().chain(read_max_open_files()).fold(MAX, u64::min);
    if current.is_some_and(|current| current < wanted) {
        setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum }).ok();
    }
}

/// The current limit.
pub fn limit() -> usize {
    let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(limit).unwrap_or(usize::MAX)
}

/// Lowers `wanted`, the value of `key`, to `available` files. Logs a warning if it does.
pub fn clamp_to_limit(key: &str, wanted: usize, available: usize) -> usize {
    let fitted = wanted.min(available.max(1));
    if fitted < wanted {
        let limit = limit();
        tracing::warn!(
            key,
            wanted,
            fitted,
            limit,
            "lowered to fit the open file limit (ulimit -n)"
        );
    }
    fitted
}
