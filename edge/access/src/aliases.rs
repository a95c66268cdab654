//! Path aliases: other paths that common frameworks route to the same handler. An access rule also
//! applies to them.
//!
//! | rule | also matches | as in |
//! | --- | --- | --- |
//! | `/a` | `/a/` | Express, Rails, Laravel, ASP.NET |
//! | `/a/`, `/a/*` | `/a` | the same |
//! | `/a` | `/a.json` | Rails, Spring |
//! | `/a` | `/a.`, `/a%20` | IIS |
//! | `/a/` | `/a/index.html`, and the reverse | web servers |
//! | `/a.html`, `/a.php` | `/a` | `try_files`, `MultiViews` |
//! | `/a.php` | `/a.php/b` | `PATH_INFO` |
//! | `/a/b` | `/index.php/a/b`, `/a/index.php/b` | front controllers |
//!
//! Paths are decoded and in lower case, as in [`crate::interpretations`]. Allocates only for
//! regular expressions, and for a front controller in a directory.

use std::borrow::Cow;
use std::iter;

/// Extensions of scripts that take the rest of a path as their `PATH_INFO`.
const SCRIPT_EXTENSIONS: [&[u8]; 8] =
    [b"php", b"cgi", b"pl", b"py", b"asp", b"aspx", b"jsp", b"cfm"];
/// Extensions that web servers add to a path.
const IMPLIED_EXTENSIONS: [&str; 3] = [".html", ".htm", ".php"];
const INDEX: &str = "index.";
const FRONT_CONTROLLER: &[u8] = b"index.php/";

/// The paths whose handlers may get a request for one of [`list_roots`], without trailing slashes.
/// Match them against a pattern and its [`short_forms`].
pub fn handler_paths(root: &[u8]) -> impl Iterator<Item = &[u8]> {
    let route = trim_end(root);
    let (directory, name) = split_name(route);
    let is_dot = |byte: &u8| *byte == b'.';
    let dots = [name.iter().position(is_dot), name.iter().rposition(is_dot)];
    let dots = dots.into_iter().flatten().filter(|dot| *dot > 0);
    let stems = dots.filter_map(move |dot| route.get(..directory.len() + 1 + dot));
    let index = name.starts_with(INDEX.as_bytes()).then_some(directory);
    iter::once(route).chain(stems).chain(index).chain(find_script(root))
}

/// `path` with and without a front controller. That may follow any prefix, since a route, a rewrite
/// or the origin itself can put an application there.
pub fn list_roots(path: &[u8]) -> impl Iterator<Item = Cow<'_, [u8]>> {
    iter::once(Cow::Borrowed(path)).chain(remove_front_controller(path))
}

fn remove_front_controller(path: &[u8]) -> Option<Cow<'_, [u8]>> {
    let at = path.windows(FRONT_CONTROLLER.len()).position(|part| part == FRONT_CONTROLLER)?;
    match path.split_at_checked(at)? {
        (b"/", _) => path.get(FRONT_CONTROLLER.len()..).map(Cow::Borrowed),
        (prefix, rest) => Some([prefix, rest.strip_prefix(FRONT_CONTROLLER)?].concat().into()),
    }
}

/// The shorter spellings of `pattern`, which must be in lower case.
pub fn short_forms(pattern: &str) -> impl Iterator<Item = &str> {
    let without_slash = pattern.strip_suffix('/');
    let index = pattern.rsplit_once('/').filter(|(_, name)| name.starts_with(INDEX));
    let implied =
        IMPLIED_EXTENSIONS.into_iter().filter_map(|extension| pattern.strip_suffix(extension));
    // Without its file name, `*.php` would match every path.
    let files = index.map(|(directory, _)| directory).into_iter().chain(implied);
    without_slash.into_iter().chain(files.filter(|form| !form.ends_with('*')))
}

/// Whether `path` is a short form of a path that a regular expression matches. As in
/// [`short_forms`], an expression that matches any file name, such as `\.php$`, has no short forms.
pub fn is_short_form(path: &[u8], matches: impl Fn(&[u8]) -> bool) -> bool {
    let any_name = || [split_name(path).0, b"/any-other-name"].concat();
    let fits = |start: &str, extension: &str| {
        let complete = |stem: &[u8]| [stem, start.as_bytes(), extension.as_bytes()].concat();
        matches(&complete(path)) && !matches(&complete(&any_name()))
    };
    matches(&[path, b"/"].concat())
        || IMPLIED_EXTENSIONS.iter().any(|end| fits("", end) || fits("/index", end))
}

/// The common prefix of all short forms of the paths that start with `prefix`.
pub fn shorten_prefix(prefix: &str) -> &str {
    let (directory, name) = prefix.rsplit_once('/').unwrap_or_default();
    let stem = name.split('.').next().unwrap_or_default();
    let is_index = INDEX.get(..stem.len()).is_some_and(|start| start.eq_ignore_ascii_case(stem));
    if is_index {
        directory
    } else {
        prefix.get(..=directory.len() + stem.len()).unwrap_or_default()
    }
}

/// The directory of a wildcard pattern: `/a` for `/a/*`.
pub fn directory(pattern: &str) -> Option<&str> {
    pattern.strip_suffix("/*")
}

/// The path that a router may see. Match it against the [`directory`] of a pattern.
pub fn trim_end(mut path: &[u8]) -> &[u8] {
    while let [rest @ .., b'/' | b'.' | b' '] = path {
        path = rest;
    }
    path
}

/// Splits at the last slash.
fn split_name(path: &[u8]) -> (&[u8], &[u8]) {
    let mut parts = path.rsplitn(2, |byte| *byte == b'/');
    let name = parts.next().unwrap_or_default();
    (parts.next().unwrap_or_default(), name)
}

/// `path` up to the first segment that names a script, if more follows.
pub fn find_script(path: &[u8]) -> Option<&[u8]> {
    let slashes = path.iter().enumerate().filter(|(_, byte)| **byte == b'/');
    let is_script = |script: &[u8]| {
        SCRIPT_EXTENSIONS.iter().any(|extension| {
            script.strip_suffix(*extension).is_some_and(|name| name.ends_with(b"."))
        })
    };
    slashes.filter_map(|(at, _)| path.get(..at)).find(|script| is_script(script))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_handlers_of_a_path() {
        let rows: [(&str, &[&str]); 8] = [
            ("/a", &["/a"]),
            ("/a//", &["/a"]),
            ("/.env", &["/.env"]),
            ("/v1.2/a.tar.gz", &["/v1.2/a", "/v1.2/a.tar", "/v1.2/a.tar.gz"]),
            ("/a/index.html", &["/a", "/a/index", "/a/index.html"]),
            ("/a.php/b", &["/a.php", "/a.php/b"]),
            ("/index.php/a/", &["/a", "/index.php", "/index.php/a"]),
            ("/a/index.php/b", &["/a/b", "/a/index.php", "/a/index.php/b"]),
        ];
        for (path, want) in rows {
            let roots: Vec<_> = list_roots(path.as_bytes()).collect();
            let found = roots
                .iter()
                .flat_map(|root| handler_paths(root))
                .map(|path| str::from_utf8(path).unwrap());
            let mut found: Vec<&str> = found.collect();
            found.sort_unstable();
            found.dedup();
            assert_eq!(found, want, "{path}");
        }
    }

    #[test]
    fn regular_expressions_have_short_forms() {
        let is_short = |path: &str, end: &str| {
            is_short_form(path.as_bytes(), |path| path.ends_with(end.as_bytes()))
        };
        assert!(
            is_short("/a", "/a/") && is_short("/a", "/a.php") && is_short("/a", "/a/index.html")
        );
        assert!(!is_short("/a", ".php") && !is_short("/a", "/index.php"));
        let prefixes = ["/a/", "/a/b", "/a/b.php", "/a/Index.html", "/a/in", ""];
        assert_eq!(prefixes.map(shorten_prefix), ["/a", "/a/b", "/a/b", "/a", "/a", ""]);
    }

    #[test]
    fn short_forms_never_match_every_file() {
        let rows: [(&str, &[&str]); 5] = [
            ("/a", &[]),
            ("/a/", &["/a"]),
            ("/a/index.php", &["/a", "/a/index"]),
            ("*.php", &[]),
            ("/*/index.html", &["/*/index"]),
        ];
        for (pattern, want) in rows {
            assert_eq!(short_forms(pattern).collect::<Vec<_>>(), want, "{pattern}");
        }
    }
}
