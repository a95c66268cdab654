//! Signatures in the path, which relative URLs inherit. The token is the signature in base64url,
//! because players and proxies would decode or reject the escaped slashes of its prefix.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_config::signed_path::MARKER;

use crate::interpretations::decode_lowercase;
use crate::signature::{Signature, is_under_prefix};

/// Prefixes `target` with a path segment that carries `signature`.
pub fn add_signature(signature: &str, target: &str) -> String {
    format!("{MARKER}{}{target}", URL_SAFE_NO_PAD.encode(signature))
}

/// Decodes the signature in `token`, which may be padded. Returns an empty (thus invalid) signature
/// if the token is malformed.
pub fn decode_token(token: &str) -> String {
    let bytes = URL_SAFE_NO_PAD.decode(token.trim_end_matches('=')).unwrap_or_default();
    String::from_utf8(bytes).unwrap_or_default()
}

/// Whether `signature` names a prefix of the normalised `path`. This does not verify it.
pub fn claims_path(signature: &str, path: &str) -> bool {
    let prefix = Signature::parse(signature).and_then(|signature| signature.prefix);
    prefix.is_some_and(|prefix| is_under_prefix(prefix, path))
}

/// Checks that a link to `path` can be signed for `directory`.
///
/// # Errors
/// If the link would not work, or would open more than the directory: `/film/1` also starts `/film/10`.
pub fn check_directory(directory: &str, path: &str) -> Result<(), String> {
    if !directory.starts_with('/') || !directory.ends_with('/') {
        return Err(format!("the directory {directory} must start and end with '/'"));
    }
    if path.split('/').any(|segment| matches!(&*decode_lowercase(segment), b"." | b"..")) {
        return Err(format!("{path} must not have '.' or '..' as a segment"));
    }
    if !is_under_prefix(directory, path) {
        return Err(format!("{path} is not in the directory {directory}"));
    }
    Ok(())
}
