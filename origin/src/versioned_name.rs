//! Names with a content hash, from `meridian publish` (`app.3f9a1c2e.js`) or a bundler (`app-Bx_3a-9Z.js`). Each
//! version of such a file is a compression dictionary for the others (RFC 9842).

use http::HeaderMap;
use meridian_edge_semantics::dictionary::set_pattern;

use crate::manifest::encode_path;

/// The usual length of a hash. Longer ones have only letters and digits.
const MIN_HASH: usize = 8;
/// Extensions of files that change little between releases, and are not already compressed.
const EXTENSIONS: [&str; 6] = [".css", ".js", ".json", ".mjs", ".svg", ".wasm"];

/// Splits `path` into the parts before and after its hash. `None` if it has no hash, or its type
/// does not benefit from delta compression.
pub fn split_at_hash(path: &str) -> Option<[&str; 2]> {
    let (stem, extension) = path.split_at(path.rfind('.')?);
    let hash_start = stem.trim_end_matches(|c: char| c.is_ascii_alphanumeric()).len();
    let (before, hash) =
        stem.split_at_checked(hash_start.min(stem.len().checked_sub(MIN_HASH)?))?;
    let is_hash = hash.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
    (is_hash && before.ends_with(['.', '-']) && EXTENSIONS.contains(&extension))
        .then_some([before, extension])
}

/// Adds `Use-As-Dictionary` for the immutable file at `path`. The pattern is relative, so that it survives a rewrite.
pub(crate) fn announce_dictionary(path: &str, headers: &mut HeaderMap) {
    if let Some(parts) = path.rsplit('/').next().and_then(split_at_hash) {
        set_pattern(headers, &parts.map(encode_path));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_hashes_of_publish_and_bundlers() {
        let rows = [
            ("/js/app.min.3f9a1c2e.js", Some(["/js/app.min.", ".js"])),
            ("/my-app-Bx_3a-9Z.css", Some(["/my-app-", ".css"])),
            ("/main-0123456789abcdef0123.js", Some(["/main-", ".js"])),
            ("/logo.3f9a1c2e.png", None),
            ("/0123456789abcdef.js", None),
            ("/a-b/app-12.js", None),
            ("/ééééé1.js", None),
            ("/a.js", None),
        ];
        for (path, want) in rows {
            assert_eq!(split_at_hash(path), want, "{path}");
        }
    }
}
