//! Recognises private keys by their content: they are neither served nor published.
//!
//! Absent on purpose: keys in binary formats, which look like other files.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use meridian_control_tls::pem::extract_ascii;
use parking_lot::Mutex;

/// The beginnings of files that hold keys and certificates as text.
const ARMOUR: [&str; 3] = ["-----BEGIN ", "Bag Attributes", "PuTTY-User-Key-File-"];

/// Bytes that show whether a file begins like this.
const START: usize = 1_024;

/// Bytes that are searched for a key: certificates may come first.
const SEARCHED: usize = 256 << 10;

/// Limit of remembered files.
const MAX_TOLD: usize = 1_000;

/// Whether a file that begins like this may hold keys; nearly all do not.
fn is_armoured(start: &[u8]) -> bool {
    let text = extract_ascii(start.get(..START).unwrap_or(start));
    ARMOUR.iter().any(|armour| text.trim_start().starts_with(armour))
}

/// Whether a file that begins like this is a private key. Pages may show one.
pub fn is_private_key(start: &[u8]) -> bool {
    if !is_armoured(start) {
        return false;
    }
    let text = extract_ascii(start);
    let is_private = |block: &str| {
        block.split_once("-----").is_some_and(|(label, _)| label.contains("PRIVATE KEY"))
    };
    text.trim_start().starts_with("PuTTY") || text.split("-----BEGIN ").skip(1).any(is_private)
}

/// Whether `file` is a private key. Blocks.
pub(crate) fn holds_private_key(file: &File) -> io::Result<bool> {
    let mut start = [0; START];
    let read = file.read_at(&mut start, 0)?;
    if !is_armoured(start.get(..read).unwrap_or_default()) {
        return Ok(false);
    }
    let mut all = vec![0; SEARCHED];
    let read = file.read_at(&mut all, 0)?;
    Ok(is_private_key(all.get(..read).unwrap_or_default()))
}

/// The private keys that the log has named.
#[derive(Debug, Default)]
pub(crate) struct Told(Mutex<Vec<PathBuf>>);

impl Told {
    /// Names `path` in the log, once.
    pub(crate) fn tell(&self, path: PathBuf) {
        let mut told = self.0.lock();
        if told.len() < MAX_TOLD && !told.contains(&path) {
            tracing::warn!(?path, "not serving a private key in the folder");
            told.push(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};

    use super::{START, holds_private_key};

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
            (certificate.repeat(START / 10) + &key("EC PRIVATE KEY"), true),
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
                let found = holds_private_key(&File::open(&file).unwrap()).unwrap();
                assert_eq!(found, want, "{text}");
            }
        }
    }
}
