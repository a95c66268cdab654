//! The path of a page, and the targets that lead to it.

use crate::privacy::generate::dice::Dice;
use crate::privacy::generate::features::AREAS;
use crate::privacy::site::{Action, Condition, Site};
use crate::privacy::url::PAGE_PREFIX;

/// The path of a page, mostly one that a rule or the function is about.
pub(super) fn generate_path(dice: &mut Dice, site: &Site, name: &str) -> String {
    let mut patterns = vec!["/docs/*", dice.pick(AREAS)];
    for rule in &site.rules {
        let weight = match rule.action {
            Action::Require(_) if rule.path == "/*" => {
                patterns.extend(["/staff/*", "/staff/*", "/staff/*", "/staff/*", "/public/*"]);
                0
            }
            Action::Require(_) => 2,
            _ => usize::from(AREAS.contains(&rule.path) || rule.path == "/staff/open/*"),
        };
        patterns.extend([rule.path].repeat(weight));
        if let Condition::Unless(Condition::Path(exception)) = rule.condition {
            patterns.push(exception);
        }
    }
    if let Some(function) = site.function.as_ref().filter(|function| function.guards) {
        patterns.extend(function.paths.repeat(4));
    }
    if site.function.as_ref().is_some_and(|function| function.guarded_prefix.is_some()) {
        patterns.extend(["/staff/*"; 3]);
    }
    // A bucket gets no query, so the path must name the case.
    patterns.retain(|pattern| site.origin != "bucket" || pattern.contains('*'));
    match dice.pick(&patterns) {
        "/reports/*.html" => format!("/reports/{name}/index.html"),
        "*.pdf" => format!("/docs/{name}.pdf"),
        pattern => pattern.replace('*', name),
    }
}

/// One of the ways to `path`: through a rewrite, a redirect or the function, in some spelling.
pub(super) fn generate_target(dice: &mut Dice, site: &Site, path: &str, name: &str) -> String {
    let is_misspelled = dice.chance(0.35);
    let path = if is_misspelled { misspell_path(dice, path) } else { path.to_owned() };
    let mut ways = vec![path.clone(); if is_misspelled { 9 } else { 3 }];
    if site.origin == "bucket" {
        ways.extend([path.strip_suffix("index.html"); 3].into_iter().flatten().map(str::to_owned));
    }
    if site.function.as_ref().is_some_and(|function| !function.guards) {
        ways.extend(
            ["/fn", "/fn", "/fn", "/go", "/www", "/skip", "/skip/go"]
                .map(|prefix| format!("{prefix}{path}")),
        );
        ways.extend(path.strip_suffix("index.html").map(str::to_owned));
    }
    for rule in site.rules.iter().filter(|rule| !AREAS.contains(&rule.path)) {
        let (Action::Rewrite(to) | Action::Redirect(to)) = rule.action else { continue };
        let way = dice.pick(&ways);
        let start = to.split_once("$1").unwrap().0;
        // From another folder, as with the alias traversal of nginx.
        let rest = way.strip_prefix(start).map_or_else(|| format!("..{way}"), str::to_owned);
        ways.extend([rule.path.replace('*', &rest), rule.path.replace('*', &rest)]);
    }
    let path = dice.pick(&ways);
    if path.contains(name) { path } else { format!("{path}?case={name}") }
}

/// A spelling that some origins route like `path`.
fn misspell_path(dice: &mut Dice, path: &str) -> String {
    let (rest, open) = (&path[1..], dice.pick(&["/public", "/public", "/docs"]));
    let with_slash = |slash: &str| format!("/{}", rest.replacen('/', slash, 1));
    let escaped = format!("/%{:x}{}", rest.as_bytes()[0], &rest[1..]);
    // RFC 3986 §6.2.2 makes these the same URL, so all origins do.
    let equivalents = [
        escaped.clone(),
        escaped,
        format!("/.{path}"),
        format!("{open}/..{path}"),
        format!("{open}/%2e%2e{path}"),
    ];
    let spellings = [
        format!("{path}/"),
        format!("{path}/"),
        format!("{path}//"),
        format!("{path}/."),
        format!("{path};v=1"),
        format!("{path}%2F"),
        format!("{path}.json"),
        format!("/index.php{path}"),
        path.trim_end_matches("/index.html").to_owned(),
        path.rsplit_once(&format!("/{PAGE_PREFIX}")).map_or(path, |(folder, _)| folder).to_owned(),
        format!("/{path}"),
        format!("/{}{}", rest[..1].to_uppercase(), &rest[1..]),
        format!("{open}/..;{path}"),
        format!("{open}/..%2F{rest}"),
        format!("{open}/..\\{rest}"),
        format!("{open}/%252e%252e{path}"),
        format!("/staff/open/..%2F..%2F{rest}"),
        with_slash("//"),
        with_slash("%2f"),
        with_slash("%252F"),
        with_slash("\\"),
        with_slash(";v=1/"),
    ];
    dice.maybe(0.4, &equivalents).unwrap_or_else(|| dice.pick(&spellings))
}
