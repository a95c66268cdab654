//! Code that is too large for one register: compressed parts, and an index that lists them.
//!
//! Each is an ordinary `code/HASH` register, so every kind of replica stores it, and purges are committed between two
//! parts. A site names the index. That is a module which throws if it is run.
//!
//! # Invariants
//! - A part belongs to one index, so the two can be removed together.

use std::io::{self, Read};

use base64::prelude::{BASE64_STANDARD, Engine};
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use meridian_config::units::CodeName;
use sha2::{Digest, Sha256};

/// The max size of a function's code.
pub const MAX_CODE_SIZE: u64 = 5 << 20;
/// With base64, this fits the default `journal.register_size`.
const PART_SIZE: usize = 45 << 10;
/// Enough for code that does not compress.
const MAX_PARTS: usize = 128;
const INDEX_START: &str =
    "throw new Error('upgrade this edge: it cannot load code in parts, format 1');\n//";

/// The registers of large code.
#[derive(Debug)]
pub struct CodeParts {
    /// The register that a site references.
    pub index: String,
    /// The registers that the index lists.
    pub parts: Vec<String>,
}

/// The name of the register with this text.
pub fn hash_code(text: &str) -> CodeName {
    CodeName::from_digest(&Sha256::digest(text))
}

/// Compresses and splits `source`.
///
/// # Errors
/// If the compressor fails.
pub fn split_code(source: &str) -> io::Result<CodeParts> {
    let mut compressed = Vec::new();
    GzEncoder::new(source.as_bytes(), Compression::default()).read_to_end(&mut compressed)?;
    let owner = CodeName::from_digest(&Sha256::digest(&compressed));
    let encode = |part| format!("{owner} {}", BASE64_STANDARD.encode(part));
    let parts: Vec<_> = compressed.chunks(PART_SIZE).map(encode).collect();
    let names: Vec<_> = parts.iter().map(|part| hash_code(part).to_string()).collect();
    Ok(CodeParts { index: format!("{INDEX_START}{}", names.join(" ")), parts })
}

/// The parts that the index `text` lists. Empty if `text` is ordinary code.
pub fn list_parts(text: &str) -> Vec<CodeName> {
    let names = text.strip_prefix(INDEX_START).unwrap_or_default().split(' ');
    names.map_while(|name| name.parse().ok()).take(MAX_PARTS).collect()
}

/// The reverse of [`split_code`]. `None`: the parts are invalid, or the code is too large.
pub(crate) fn join_parts(parts: &[impl AsRef<str>]) -> Option<String> {
    let mut compressed = Vec::new();
    let mut source = String::new();
    for part in parts {
        BASE64_STANDARD.decode_vec(part.as_ref().split_once(' ')?.1, &mut compressed).ok()?;
    }
    // Allow one extra byte, to tell code at the size limit from code beyond it.
    let mut reader = GzDecoder::new(compressed.as_slice()).take(MAX_CODE_SIZE + 1);
    reader.read_to_string(&mut source).ok()?;
    (reader.limit() > 0).then_some(source)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joins_only_complete_code_within_the_limit() {
        let source: String = (0..3_000).map(|n| hash_code(&n.to_string()).to_string()).collect();
        let CodeParts { index, parts } = split_code(&source).unwrap();
        assert_eq!(list_parts(&index), Vec::from_iter(parts.iter().map(|part| hash_code(part))));
        assert_eq!(list_parts(&source), []);
        assert_eq!(join_parts(&parts[..parts.len() - 1]), None);
        assert_ne!(split_code(&format!("{source};")).unwrap().parts[0], parts[0]);
        assert_eq!(join_parts(&parts), Some(source));
        assert_eq!(join_parts(&split_code(&" ".repeat((5 << 20) + 1)).unwrap().parts), None);
    }
}
