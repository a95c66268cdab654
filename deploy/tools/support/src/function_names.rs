//! Short version names for display.

use meridian_config::units::CodeName;

/// Abbreviates a version name to the first 12 digits of its hash.
pub fn short_name(name: &str) -> &str {
    let hash = name.split_once(':').map_or(name, |(_kind, hash)| hash);
    hash.get(..12).unwrap_or(hash)
}

/// Like `short_name`, for a parsed name.
pub fn short_code_name(name: &CodeName) -> &str {
    short_name(name.as_str())
}

/// Formats a version name for messages.
pub fn format_version(name: &str) -> String {
    format!("version {}", short_name(name))
}
