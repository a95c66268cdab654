//! What differs between operating systems.

/// The socket of the system log.
pub(super) const SYSLOG: &str =
    if cfg!(target_os = "macos") { "/var/run/syslog" } else { "/dev/log" };
