//! The table of renamed keys. Each row has a `#[serde(alias)]` on its field, and each alias has a row.

/// The path of a site in the file of an edge.
pub(crate) const SITE: &str = "site";

/// A renamed key, which is accepted under both names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RenamedKey {
    /// The dotted path of its table in a node's file, with new names and without indexes.
    pub table: &'static str,
    /// The key's name up to release 0.2.0.
    pub old: &'static str,
    /// The key's current name.
    pub new: &'static str,
}

const fn row(table: &'static str, old: &'static str, new: &'static str) -> RenamedKey {
    RenamedKey { table, old, new }
}

/// The renamed keys of all roles.
pub const RENAMED: &[RenamedKey] = &[
    row("", "countries", "geoip"),
    row("", "seal_file", "encryption_key_file"),
    row("accept", "head_fields", "max_headers"),
    row("accept", "head_size", "max_header_size"),
    row("accept", "head_timeout", "header_timeout"),
    row("accept", "least_rate", "min_rate"),
    row("acme", "seal_file", "encryption_key_file"),
    row("control", "beat", "heartbeat_interval"),
    row("control", "patience", "lag_timeout"),
    row("control", "seal_file", "encryption_key_file"),
    row("disk", "patience", "purge_sync_timeout"),
    row("geoip", "field", "header"),
    row("health", "edge_lapse", "heartbeat_timeout"),
    row("limits", "head_fields", "max_headers"),
    row("limits", "head_size", "max_header_size"),
    row("limits", "head_timeout", "header_timeout"),
    row("origin", "deadline_field", "deadline_header"),
    row("origin", "head_fields", "max_headers"),
    row("origin", "head_size", "max_header_size"),
    row("origin", "least_rate", "min_rate"),
    row("seeds", "patience", "edge_timeout"),
    row("site", "default_lifetime", "default_ttl"),
    row("site", "expose_surrogate_fields", "expose_surrogate_headers"),
    row("site", "failure_lifetime", "failure_ttl"),
    row("site", "stale_beside_s_maxage", "stale_with_s_maxage"),
    row("site", "stale_patience", "serve_stale_after"),
    row("site.rule", "browser_lifetime", "browser_ttl"),
    row("site.rule", "edge_lifetime", "ttl"),
    row("site.rule", "limits", "rate_limits"),
    row("site.rule", "passwords", "basic_auth"),
    row("site.rule", "security_fields", "security_headers"),
    row("site.rule.rate_limits", "fields", "headers"),
    row("site.upstream", "deadline_field", "deadline_header"),
    row("site.upstream", "head_fields", "max_headers"),
    row("site.upstream", "head_size", "max_header_size"),
    row("site.upstream", "least_rate", "min_rate"),
    row("stream", "gather", "batch_delay"),
    row("stream", "patience", "send_timeout"),
    row("tls", "least", "min_version"),
];

/// The row for the key `name`, old or new, in `table`.
pub(crate) fn find_renamed(table: &str, name: &str) -> Option<&'static RenamedKey> {
    RENAMED.iter().find(|key| key.table == table && (key.old == name || key.new == name))
}

/// Whether some key of a site that was called `old` is now called `name`.
pub(crate) fn is_new_site_name(name: &str, old: &str) -> bool {
    RENAMED.iter().any(|key| key.old == old && key.new == name && key.table.starts_with(SITE))
}
