//! Platform-specific defaults of the access log.

/// The socket of the system log.
pub(super) const SYSLOG: &str =
    if cfg!(target_os = "macos") { "/var/run/syslog" } else { "/dev/log" };
