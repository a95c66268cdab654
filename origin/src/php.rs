//! Recognises PHP source code, which applications keep among their public files, with passwords.

const EXTENSIONS: [&str; 3] = ["php", "phtml", "phar"];
const TAG: &[u8] = b"<?php";

/// Whether the decoded `path` names a script, or a copy such as `config.php.bak`, `config.php_old` or
/// `config.phpsave`. `logo.pharmacy.png` is none.
pub fn has_php_name(path: &str) -> bool {
    let name = path.rsplit('/').next().unwrap_or_default().to_ascii_lowercase();
    let mut extensions = name.match_indices('.').filter_map(|(dot, _)| name.get(dot + 1..));
    extensions.any(|extension| {
        let mut rests = EXTENSIONS.iter().filter_map(|script| extension.strip_prefix(script));
        rests.any(|rest| !rest.contains('.') || !rest.starts_with(char::is_alphabetic))
    })
}

/// Whether a file starts like PHP, as a copy named `config.old` does.
pub(crate) fn has_php_tag(start: &[u8]) -> bool {
    let text = start.strip_prefix("\u{feff}".as_bytes()).unwrap_or(start).trim_ascii_start();
    text.get(..TAG.len()).is_some_and(|tag| tag.eq_ignore_ascii_case(TAG))
}
