//! Decides which parts of a path and which cookie names may be shown. Any other may be a token.

use std::collections::HashSet;

use meridian_edge::recording::{Exchange, hash_credential};
use meridian_edge_base::message::cookies::list_cookies;
use percent_encoding::percent_decode_str;

const CODE_EXTENSIONS: [&str; 8] = ["css", "eot", "js", "mjs", "otf", "ttf", "woff", "woff2"];
const MAX_NAME: usize = 24;
/// Max length of a name with digits, such as `v2` or `i18n`.
const MAX_NUMBERED_NAME: usize = 4;
/// Max digits at the end of a word in the path of a page, unless they are a year. A PIN has more.
const MAX_DIGITS: usize = 3;
/// From this length, a run of letters and digits counts as a token.
const MIN_TOKEN: usize = 12;

pub(crate) fn strip_query(target: &str) -> &str {
    target.split_once('?').map_or(target, |(path, _)| path)
}

/// The extension of `path`, if it is that of a script, a style sheet or a font.
pub(crate) fn find_code_extension(path: &str) -> Option<&str> {
    let (_, extension) = path.rsplit_once('.')?;
    CODE_EXTENSIONS.contains(&extension).then_some(extension)
}

/// Whether `text` has a long word with digits or in mixed case, as a UUID or a key has.
pub(crate) fn has_token(text: &str) -> bool {
    text.split(|character: char| !character.is_ascii_alphanumeric()).any(|word| {
        let capitals = word.bytes().filter(u8::is_ascii_uppercase).count();
        let is_mixed = capitals > 3 && capitals < word.len();
        word.len() >= MIN_TOKEN && (is_mixed || word.bytes().any(|byte| byte.is_ascii_digit()))
    })
}

/// The name of a cookie, unless it needs escaping or may contain a token.
pub(crate) fn filter_cookie_name(name: &[u8]) -> Option<&str> {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-.".contains(byte);
    let text = str::from_utf8(name).ok()?;
    ((1..=64).contains(&name.len()) && name.iter().all(is_plain) && !has_token(text))
        .then_some(text)
}

/// Whether `word` is like `About`, `page2` or `2024`.
fn is_plain_word(word: &str) -> bool {
    let letters = word.trim_end_matches(|character: char| character.is_ascii_digit());
    let is_year = word.len() == 4 && (word.starts_with("19") || word.starts_with("20"));
    (word.len() - letters.len() <= MAX_DIGITS || is_year)
        && letters.chars().count() <= MAX_NAME
        && letters.chars().all(char::is_alphabetic)
        && letters.chars().filter(|letter| letter.is_uppercase()).count() <= 3
}

/// Turns the paths of a visit into patterns that have only plain words.
pub(crate) struct PathNames {
    /// Some applications repeat the session in their paths.
    cookie_hashes: HashSet<Vec<u8>>,
}

impl PathNames {
    pub(crate) fn new(visit: &[Exchange]) -> Self {
        let mut cookie_hashes = HashSet::new();
        for exchange in visit {
            let headers = exchange.request_headers();
            let values = list_cookies(&headers).filter_map(|cookie| cookie.value);
            cookie_hashes.extend(values.map(<[u8]>::to_vec));
        }
        Self { cookie_hashes }
    }

    fn is_name(&self, segment: &str) -> bool {
        let has_digit = segment.bytes().any(|byte| byte.is_ascii_digit());
        let max_length = if has_digit { MAX_NUMBERED_NAME } else { MAX_NAME };
        (1..=max_length).contains(&segment.len())
            && !segment.bytes().all(|byte| byte.is_ascii_digit()) // the id of a record, or a PIN
            && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.@+".contains(&byte))
            && segment.bytes().filter(u8::is_ascii_uppercase).count() <= 2
            && !self.is_cookie(segment)
    }

    fn is_cookie(&self, segment: &str) -> bool {
        self.cookie_hashes.contains(hash_credential(segment.as_bytes()).as_bytes())
    }

    /// Whether the path of a page may be shown in full. Its slug may be longer than a folder's name.
    pub(crate) fn may_show_page(&self, path: &str) -> bool {
        let is_plain = |segment: &str| {
            let text = percent_decode_str(segment).decode_utf8_lossy();
            let is_slug = text.split(['-', '_', '.', '+', ':', '@', ' ']).all(is_plain_word);
            self.is_name(segment)
                || is_slug && !segment.starts_with(':') && !self.is_cookie(segment)
        };
        path.is_ascii() && !has_token(path) && path.split('/').all(is_plain)
    }

    /// The patterns of the folders that contain `path`, the widest first. The top folder is the
    /// whole site, so a file there stands only for itself.
    pub(crate) fn list_patterns(&self, path: &str) -> Vec<String> {
        let Some((folders, file)) = path.rsplit_once('/') else { return Vec::new() };
        if folders.is_empty() && (file.is_empty() || self.is_name(file)) {
            return vec![path.to_owned()];
        }
        let mut patterns = Vec::new();
        let mut prefix = String::new();
        for folder in folders.split('/').skip(1) {
            if self.is_name(folder) {
                prefix = format!("{prefix}/{folder}");
                patterns.push(format!("{prefix}/*"));
            } else if !prefix.ends_with('*') {
                prefix.push_str("/*");
            }
        }
        // A folder such as `/-/` only sets the application's own paths apart.
        let has_word = |pattern: &String| pattern.bytes().any(|byte| byte.is_ascii_alphanumeric());
        if patterns.iter().any(has_word) {
            patterns.retain(has_word);
        }
        // Bundles often have a hash in their name, and no folder.
        if patterns.is_empty() {
            patterns.extend(find_code_extension(path).map(|extension| format!("/*.{extension}")));
        }
        patterns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_have_only_plain_words() {
        let session = hash_credential(b"opensesame").into_bytes();
        let names = PathNames { cookie_hashes: HashSet::from([session]) };
        let rows: [(&str, &[&str]); 10] = [
            ("/", &["/"]),
            ("/app.js", &["/app.js"]),
            ("/main.3f2a9c.js", &["/*.js"]),
            ("/k7Hq2xLp.png", &[]),
            ("/static/v2/a.css", &["/static/*", "/static/v2/*"]),
            ("/s/k7Hq2xLp/9/img/a.png", &["/s/*", "/s/*/img/*"]),
            ("/opensesame/img/a.png", &["/*/img/*"]),
            ("/a\"]b/c*/%0A/a.png", &[]),
            ("/-/static/a.js", &["/-/static/*"]),
            ("/aBcDeFgH/a.png", &[]),
        ];
        for (path, want) in rows {
            assert_eq!(names.list_patterns(path), want, "{path}");
        }
    }

    #[test]
    fn pages_are_named_only_by_plain_words() {
        let session = hash_credential(b"opensesame").into_bytes();
        let names = PathNames { cookie_hashes: HashSet::from([session]) };
        for path in ["/", "/blog/2024/top-10-tips/", "/products/42", "/wiki/Help:Caf%C3%A9"] {
            assert!(names.may_show_page(path), "{path}");
        }
        for path in
            ["/pin/4711", "/s/k7Hq2xLp", "/opensesame/a", "/a*", "/a\"b", "/%0A", "/aBcDeFgH"]
        {
            assert!(!names.may_show_page(path), "{path}");
        }
    }

    #[test]
    fn tokens_differ_from_slugs() {
        for text in ["/r/123e4567-e89b-12d3-a456-426614174000", "/login?t=aBcDeFgHiJkLm"] {
            assert!(has_token(text), "{text}");
        }
        for text in ["/blog/2024/internationalization-in-10-steps", "/Special:RecentChanges"] {
            assert!(!has_token(text), "{text}");
        }
    }
}
