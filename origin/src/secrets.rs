//! Recognises private keys and PHP code by their content: they are neither served nor published.
//!
//! Keys in binary formats are not detected, because they look like other files.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use meridian_control_tls::pem::extract_ascii;

use crate::php::has_php_tag;

/// How text files with keys and certificates start.
const PEM_PREFIXES: [&str; 3] = ["-----BEGIN ", "Bag Attributes", "PuTTY-User-Key-File-"];

/// Bytes that are read to check for such a prefix.
const PROBE_LEN: usize = 1_024;

/// Bytes that are searched for a key: certificates may come first.
const SEARCH_LEN: usize = 256 << 10;

/// Whether a file with this `start` may contain keys; nearly all files do not.
pub(crate) fn has_pem_prefix(start: &[u8]) -> bool {
    let text = extract_ascii(start.get(..PROBE_LEN).unwrap_or(start));
    PEM_PREFIXES.iter().any(|prefix| text.trim_start().starts_with(prefix))
}

/// Whether a file with this `start` is a private key. A page that merely quotes a key is not.
fn is_private_key(start: &[u8]) -> bool {
    if !has_pem_prefix(start) {
        return false;
    }
    let text = extract_ascii(start);
    let is_private = |block: &str| {
        block.split_once("-----").is_some_and(|(label, _)| label.contains("PRIVATE KEY"))
    };
    text.trim_start().starts_with("PuTTY") || text.split("-----BEGIN ").skip(1).any(is_private)
}

/// The reason to withhold a file with this `start`, if any.
pub fn find_secret(start: &[u8]) -> Option<&'static str> {
    if is_private_key(start) {
        return Some("is a private key");
    }
    has_php_tag(start.get(..PROBE_LEN).unwrap_or(start)).then_some("is PHP source code")
}

/// Like [`find_secret`], and reads as little as possible. Blocks.
pub(crate) fn find_secret_in(file: &File) -> io::Result<Option<&'static str>> {
    let mut start = [0; PROBE_LEN];
    let read = file.read_at(&mut start, 0)?;
    let start = start.get(..read).unwrap_or_default();
    if !has_pem_prefix(start) {
        return Ok(find_secret(start));
    }
    let mut all = vec![0; SEARCH_LEN];
    let read = file.read_at(&mut all, 0)?;
    Ok(find_secret(all.get(..read).unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::{PROBE_LEN, find_secret_in};

    #[test]
    fn recognises_private_keys_by_their_content() {
        let key =
            |label: &str| format!("-----BEGIN {label}-----\nMC4CAQAw\n-----END {label}-----\n");
        let certificate = key("CERTIFICATE");
        let rows = [
            (key("PRIVATE KEY"), true),
            (key("RSA PRIVATE KEY"), true),
            (key("OPENSSH PRIVATE KEY"), true),
            (key("PGP PRIVATE KEY BLOCK"), true),
            (certificate.repeat(PROBE_LEN / 10) + &key("EC PRIVATE KEY"), true),
            (format!("\u{feff}\r\n{}", key("PRIVATE KEY")), true),
            (format!("Bag Attributes\n{}", key("ENCRYPTED PRIVATE KEY")), true),
            (format!("{}{}", certificate.trim_end(), key("PRIVATE KEY")), true),
            (certificate, false),
            (key("PUBLIC KEY"), false),
            (format!("How to write a key:\n{}", key("PRIVATE KEY")), false),
            (String::new(), false),
        ];
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("server.crt");
        for (text, want) in rows {
            let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for bytes in [text.as_bytes(), utf16.as_slice()] {
                fs::write(&file, bytes).unwrap();
                let found = find_secret_in(&File::open(&file).unwrap()).unwrap().is_some();
                assert_eq!(found, want, "{text}");
            }
        }
    }
}
