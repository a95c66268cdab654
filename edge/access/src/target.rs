//! The URL of a request, and the redirect and rewrite templates that are expanded with its parts.

use meridian_config::pattern::PathPattern;
use meridian_config::site_rule::When;
use meridian_config::site_rule::template::{TemplatePart, parse_template};
use regex::bytes::Regex;

/// Most templates make a path longer by less than this.
const TYPICAL_GROWTH: usize = 64;

/// The parts of a request's URL that templates can refer to.
#[derive(Debug, Clone, Copy)]
pub struct RequestUrl<'a> {
    /// `http` or `https`.
    pub scheme: &'a str,
    /// Host and port, as the client wrote them.
    pub host: &'a str,
    /// The path, normalised as in cache keys.
    pub path: &'a str,
    /// The query, without the `?`.
    pub query: Option<&'a str>,
}

/// Paths that start with `client` become paths that start with `origin`, and keep their rest.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct PrefixMap {
    pub client: String,
    pub origin: String,
}

impl PrefixMap {
    pub fn unchanged() -> Self {
        Self { client: "/".to_owned(), origin: "/".to_owned() }
    }
}

/// A template with variables, and the path patterns whose wildcards it refers to.
#[derive(Debug)]
pub struct Template {
    pieces: Vec<TemplatePart>,
    /// The rule's path patterns, in lower case if `ignore_case` is set.
    paths: Box<[PathPattern]>,
    regexes: Box<[Regex]>,
    ignore_case: bool,
    /// Whether the template has a `?`, and so builds the query itself.
    has_query: bool,
}

impl Template {
    /// Compiles a validated template for a rule with these conditions.
    pub fn new(text: &str, when: &When) -> Self {
        // An invalid template expands to nothing rather than to a wrong URL.
        let pieces = parse_template(text).unwrap_or_default();
        let ignore_case = when.ignore_case;
        let fold = |path: &PathPattern| {
            let lower = path.as_str().to_ascii_lowercase().parse().ok().filter(|_| ignore_case);
            lower.unwrap_or_else(|| path.clone())
        };
        let paths = when.path.iter().map(fold).collect();
        let regexes = when.path_regex.iter().map(|regex| regex.compile(ignore_case)).collect();
        Self { pieces, paths, regexes, ignore_case, has_query: text.contains('?') }
    }

    /// The wildcard or regex group captures of the first pattern that matches `path`.
    fn find_captures<'p>(&self, path: &'p str) -> Option<Vec<&'p str>> {
        let part = |range| path.get(range).unwrap_or_default();
        if let Some(groups) = self.regexes.iter().find_map(|regex| regex.captures(path.as_bytes()))
        {
            return Some(
                groups
                    .iter()
                    .skip(1)
                    .map(|group| group.map_or("", |one| part(one.range())))
                    .collect(),
            );
        }
        if !self.ignore_case {
            return self.paths.iter().find_map(|pattern| pattern.captures(path));
        }
        // Match in lower case, but capture the client's original spelling.
        let lower = path.to_ascii_lowercase();
        let stars = self.paths.iter().find_map(|pattern| pattern.captures(&lower))?;
        let start = |star: &str| star.as_ptr().addr() - lower.as_ptr().addr();
        Some(stars.into_iter().map(|star| part(start(star)..start(star) + star.len())).collect())
    }

    /// Expands the template. The request's query is appended unless the template has a `?`.
    pub(crate) fn expand(&self, url: &RequestUrl<'_>) -> String {
        let stars = self.find_captures(url.path);
        let mut text = String::with_capacity(url.path.len() + TYPICAL_GROWTH);
        for piece in &self.pieces {
            text.push_str(match piece {
                TemplatePart::Text(text) => text,
                TemplatePart::Capture(index) => {
                    stars.iter().flatten().nth(*index).copied().unwrap_or_default()
                }
                TemplatePart::Host => url.host,
                TemplatePart::Path => url.path,
                TemplatePart::Query => url.query.unwrap_or_default(),
            });
        }
        match url.query {
            Some(query) if !self.has_query => {
                let fragment = text.find('#').map(|at| text.split_off(at));
                text.push('?');
                text.push_str(query);
                text.push_str(fragment.as_deref().unwrap_or_default());
            }
            _ if text.ends_with('?') => drop(text.pop()),
            _ => {}
        }
        collapse_leading_slashes(text)
    }

    /// Expands the template for `path`, and splits the result at the template's own `*`. A `*` in
    /// `path` stays literal.
    pub fn expand_pattern(&self, path: &str) -> Vec<String> {
        let stars = self.find_captures(path).unwrap_or_default();
        let mut parts = Vec::new();
        let mut part = String::new();
        for piece in &self.pieces {
            match piece {
                TemplatePart::Text(text) => {
                    let mut between = text.split('*');
                    part.extend(between.next());
                    parts.extend(between.map(|next| std::mem::replace(&mut part, next.to_owned())));
                }
                TemplatePart::Capture(index) => part.extend(stars.get(*index).copied()),
                TemplatePart::Path => part.push_str(path),
                TemplatePart::Host | TemplatePart::Query => {}
            }
        }
        parts.push(part);
        parts
    }

    /// The start of every expanded path.
    pub(crate) fn find_start(&self) -> &str {
        match self.pieces.first() {
            Some(TemplatePart::Text(text)) => split_query(text).0,
            _ => "/",
        }
    }

    /// Whether `$query` is a part of the expanded path.
    pub(crate) fn has_query_in_path(&self) -> bool {
        let is_path = |piece: &&TemplatePart| !matches!(piece, TemplatePart::Text(text) if text.contains('?'));
        self.pieces.iter().take_while(is_path).any(|piece| *piece == TemplatePart::Query)
    }

    /// What the template does to each pattern of which it only replaces the prefix.
    pub(crate) fn list_prefixes(&self) -> Vec<PrefixMap> {
        let [TemplatePart::Text(start), rest @ ..] = &*self.pieces else { return Vec::new() };
        let map = |pattern: &PathPattern| {
            let (client, end) = pattern.as_str().split_once('*').unwrap_or((pattern.as_str(), ""));
            let origin = match rest {
                [] if pattern.wildcard_count() == 0 => start.clone(),
                [TemplatePart::Capture(0)] if end.is_empty() => start.clone(),
                [TemplatePart::Path] => format!("{start}{client}"),
                _ => return None,
            };
            Some(PrefixMap { client: client.to_owned(), origin })
        };
        self.paths.iter().filter(|_| !self.has_query).filter_map(map).collect()
    }

    /// A target that [`Self::expand`] may expand to `target`. Wildcards that the template omits are
    /// taken from `url`.
    pub(crate) fn invert(&self, url: &RequestUrl<'_>, target: &str) -> Option<String> {
        let mut shape = String::new();
        let mut variables = Vec::new();
        for piece in &self.pieces {
            match piece {
                TemplatePart::Text(text) => shape.push_str(text),
                TemplatePart::Host => shape.push_str(url.host),
                TemplatePart::Capture(_) | TemplatePart::Path | TemplatePart::Query => {
                    shape.push('*');
                    variables.push(piece);
                }
            }
        }
        let shape: PathPattern = shape.parse().ok()?;
        let (path, query) = split_query(target);
        // An origin that knows its public URL already writes `/api/a` or `/api` for `/api/*` -> `/$1`.
        let prefix_len =
            |pattern: &PathPattern| pattern.as_str().split('*').next().map_or(0, str::len);
        let is_public = |candidate: &PathPattern| {
            prefix_len(candidate) > prefix_len(&shape)
                && (candidate.matches(path) || candidate.matches(&format!("{path}/")))
        };
        if self.paths.iter().any(is_public) {
            return None;
        }
        let full = format!("{path}?{}", query.unwrap_or_default());
        let padded = format!("{full}&"); // for an empty `$query` after other parameters
        let captures = if self.has_query {
            shape.captures(&full).or_else(|| shape.captures(&padded))?
        } else {
            shape.captures(path)?
        };
        let find = |wanted: TemplatePart| {
            let at = variables.iter().position(|piece| **piece == wanted)?;
            captures.get(at).copied()
        };
        let source = match find(TemplatePart::Path) {
            Some(path) => path.to_owned(),
            None => {
                let (pattern, stars) = self
                    .paths
                    .iter()
                    .find_map(|candidate| Some((candidate, candidate.captures(url.path)?)))?;
                let mut parts = pattern.as_str().split('*');
                let mut source = parts.next()?.to_owned();
                for (index, (star, part)) in stars.into_iter().zip(parts).enumerate() {
                    source.push_str(find(TemplatePart::Capture(index)).unwrap_or(star));
                    source.push_str(part);
                }
                source
            }
        };
        let captured_query = find(TemplatePart::Query).filter(|query| !query.is_empty());
        Some(join_query(&source, if self.has_query { captured_query } else { query }))
    }
}

/// Splits a request target into path and optional query.
pub fn split_query(target: &str) -> (&str, Option<&str>) {
    target.split_once('?').map_or((target, None), |(path, query)| (path, Some(query)))
}

pub fn join_query(path: &str, query: Option<&str>) -> String {
    query.map_or_else(|| path.to_owned(), |query| format!("{path}?{query}"))
}

/// Leaves one slash at the start of a path: browsers treat what follows two slashes, or a slash and
/// a backslash, as a host.
fn collapse_leading_slashes(text: String) -> String {
    let path = text.trim_start_matches(['/', '\\']);
    if text.starts_with('/') && text.len() - path.len() > 1 { format!("/{path}") } else { text }
}
