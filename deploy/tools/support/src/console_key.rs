//! The key of a console, and the link and files that have it.

use std::path::{Path, PathBuf};

use meridian_config::hex;

/// Random bytes in a key: too many to be guessed, and few enough for a link.
const KEY_BYTES: usize = 16;

/// Generates a random console key.
pub fn new_key() -> String {
    let bytes: [u8; KEY_BYTES] = rand::random();
    hex::encode(&bytes)
}

/// The link that passes the key to a browser. The key is in the fragment, so it is not sent to the
/// server.
pub fn login_link(url: &str, key: &str) -> String {
    format!("{url}/#{key}")
}

/// The file with the key of the console that an `up` runs.
pub fn key_file(dir: &Path) -> PathBuf {
    dir.join("console-key")
}

/// The redirect page through which `meridian open` passes a link with the console key or a
/// rehearsal token to a browser.
pub fn page_file(dir: &Path) -> PathBuf {
    dir.join("console.html")
}
