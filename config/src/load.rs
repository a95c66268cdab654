//! Reads a file as a checked role, or returns all its errors.
//!
//! Environment variables are inserted first ([`crate::environment`]).
//!
//! Opens only the given file, those that it includes, and [those of its sites](crate::edge::site_file): token files and folders are checked by the
//! code that uses them.

use std::path::Path;

use serde::de::DeserializeOwned;

use crate::control::{Control, Front};
use crate::decode::decode;
use crate::document::Document;
use crate::edge::site_file::{SiteFile, is_site_file};
use crate::edge::{Edge, Site};
use crate::file::read_text;
use crate::include::{INCLUDE, read_included};
use crate::old_names::SITE;
use crate::origin::Origin;
use crate::role::Role;
use crate::sources::Sources;
use crate::violation::{KeyPath, MAX_VIOLATIONS, Violation, Violations};

/// Reads the file at `path` as the role `T`. Relative paths in it start at its folder.
pub fn load<T: Role>(path: &Path) -> Result<T, Violations> {
    parse(&read_text(path)?, path)
}

/// Like [`load`], for `text` instead of the file at `path`, which need not exist.
pub fn parse<T: Role>(text: &str, path: &Path) -> Result<T, Violations> {
    T::parse(text, path)
}

/// What [`Role::parse`] does for every role.
pub(crate) fn parse_role<T: Role>(text: &str, path: &Path) -> Result<T, Violations> {
    let file = path.display().to_string();
    let document = document(&file, text)?;
    let (role, _) = judge(&file, path, &document).map_err(|found| violations(&file, found))?;
    Ok(role)
}

/// Reads any table of a configuration from `text`, without variables, includes or checks. Errors name it `file`.
///
/// Prefer it to `toml::from_str`, which compiles all types below `T` again for another deserializer.
pub fn parse_unchecked<T: DeserializeOwned>(text: &str, file: &str) -> Result<T, Violations> {
    let document =
        Document::parse(file, text, MAX_VIOLATIONS).map_err(|found| violations(file, found))?;
    let decoded = decode(file, &document, MAX_VIOLATIONS);
    decoded
        .value
        .filter(|_| decoded.found.is_empty())
        .ok_or_else(|| violations(file, decoded.found))
}

/// Checks a role built in code; errors name it `file`.
pub fn check<T: Role>(role: &T, file: &str) -> Result<(), Violations> {
    let mut found = Vec::new();
    role.check(&KeyPath::root(file), &mut found);
    Violations::none_of(found)
}

/// Like [`check`], for an edge with stored sites: see [`crate::edge::site_value::stored_site_from_json`].
pub fn check_with_stored_sites(edge: &Edge, file: &str) -> Result<(), Violations> {
    let mut found = Vec::new();
    edge.check(&KeyPath::root(file), &mut found);
    found.retain(|violation| !violation.is_tolerated_if_stored());
    Violations::none_of(found)
}

/// Whether the file at `path` looks like a site file rather than that of a node.
pub fn is_site(path: &Path) -> bool {
    // A pipe can be read only once.
    let text = path.is_file().then(|| read_text(path).ok()).flatten().unwrap_or_default();
    Document::parse_file("", &text).is_ok_and(|document| is_site_file(document.root()))
}

/// Reads the site file at `path`.
pub fn load_site(path: &Path) -> Result<SiteFile, Violations> {
    parse_site(&read_text(path)?, path)
}

/// Like [`load_site`], for `text` instead of the file at `path`, which need not exist.
pub fn parse_site(text: &str, path: &Path) -> Result<SiteFile, Violations> {
    let file = path.display().to_string();
    let mut document = document(&file, text)?.rooted_at(SITE);
    let written = document.root().keys().map(|key| key.get_ref().to_string()).collect();
    document.add_site_defaults(false);
    let (site, _) =
        judge_merged::<Site>(&file, path, &document).map_err(|found| violations(&file, found))?;
    Ok(SiteFile { site, written })
}

/// A file of any role.
#[derive(Debug, Clone, PartialEq)]
pub enum AnyRole {
    /// An edge.
    Edge(Box<Edge>),
    /// An origin.
    Origin(Box<Origin>),
    /// A control replica.
    Control(Box<Control>),
    /// A front door.
    Front(Box<Front>),
}

impl AnyRole {
    /// The role's name on the command line.
    pub fn role(&self) -> &'static str {
        match self {
            Self::Edge(_) => Edge::NAME,
            Self::Origin(_) => Origin::NAME,
            Self::Control(_) => Control::NAME,
            Self::Front(_) => Front::NAME,
        }
    }
}

/// Reads the file at `path` as the role that fits best: the one with the fewest unknown and missing
/// keys.
pub fn load_any(path: &Path) -> Result<AnyRole, Violations> {
    parse_any(&read_text(path)?, path)
}

/// Like [`load_any`], for callers with checks of their own, which must name the right file.
pub fn load_any_with_sources(path: &Path) -> Result<(AnyRole, Sources), Violations> {
    judge_any(&read_text(path)?, path)
}

/// Like [`load_any`], for `text` instead of the file at `path`, which need not exist.
pub fn parse_any(text: &str, path: &Path) -> Result<AnyRole, Violations> {
    judge_any(text, path).map(|(role, _)| role)
}

fn judge_any(text: &str, path: &Path) -> Result<(AnyRole, Sources), Violations> {
    let file = path.display().to_string();
    let document = document(&file, text)?;
    let tries = [
        judge(&file, path, &document).map(|(role, from)| (AnyRole::Edge(Box::new(role)), from)),
        judge(&file, path, &document).map(|(role, from)| (AnyRole::Origin(Box::new(role)), from)),
        judge(&file, path, &document).map(|(role, from)| (AnyRole::Control(Box::new(role)), from)),
        judge(&file, path, &document).map(|(role, from)| (AnyRole::Front(Box::new(role)), from)),
    ];
    let mut best: Option<Vec<Violation>> = None;
    for outcome in tries {
        match (outcome, &best) {
            (Ok(role), _) => return Ok(role),
            (Err(found), Some(min)) if misfit(&found) >= misfit(min) => {}
            (Err(found), _) => best = Some(found), // the first of equal ones
        }
    }
    Err(violations(&file, best.unwrap_or_default()))
}

/// How badly a file fits a role: unknown and missing top-level keys first, then the others.
fn misfit(found: &[Violation]) -> (usize, usize) {
    let at_the_top = |violation: &&Violation| violation.misfit && violation.at.steps().len() == 1;
    (found.iter().filter(at_the_top).count(), found.len())
}

fn document<'t>(file: &str, text: &'t str) -> Result<Document<'t>, Violations> {
    Document::parse_file(file, text).map_err(|found| violations(file, found))
}

/// Reads and checks a role, with the files that it includes.
fn judge<T: Role>(
    file: &str,
    path: &Path,
    document: &Document<'_>,
) -> Result<(T, Sources), Vec<Violation>> {
    if T::INCLUDABLE.is_empty() || !document.root().contains_key(INCLUDE) {
        return judge_merged(file, path, document);
    }
    let included = read_included(path, document)?;
    let (mut merged, mut found) = (document.clone(), Vec::new());
    for one in &included {
        let broken = match Document::parse_file(&one.name, &one.text) {
            Ok(other) => merged.merge(other, &one.name, &one.folder, T::INCLUDABLE),
            Err(broken) => broken,
        };
        found.extend(broken.into_iter().map(Violation::mark_included));
    }
    // Without a part, the checks would report all references to it.
    if found.is_empty() { judge_merged(file, path, &merged) } else { Err(found) }
}

/// Violations are in the order of the files and their lines.
fn judge_merged<T: Role>(
    file: &str,
    path: &Path,
    document: &Document<'_>,
) -> Result<(T, Sources), Vec<Violation>> {
    let mut decoded = decode::<T>(file, document, MAX_VIOLATIONS);
    let mut broken = Vec::new();
    if let Some(role) = &decoded.value {
        role.check(&KeyPath::root(file), &mut broken);
    }
    decoded.add_checked(document, broken);
    let sources = document.sources();
    let mut found: Vec<_> = decoded.found.into_iter().map(|one| document.locate(one)).collect();
    found.sort_by_cached_key(|one| {
        (sources.find(&one.at).map(|(file, _)| file), one.line, one.at.clone())
    });
    match decoded.value {
        Some(mut role) if found.is_empty() => {
            for (array, index, folder) in sources.list_elements() {
                role.resolve_element(array, index, folder);
            }
            role.resolve(path.parent().unwrap_or(Path::new("")));
            role.read_files(&KeyPath::root(file), &mut found);
            if found.is_empty() {
                return Ok((role, sources.clone()));
            }
            let respell = |one: Violation| Violation { at: document.respell(&one.at), ..one };
            Err(found.into_iter().map(|one| document.locate(respell(one))).collect())
        }
        _ => Err(found),
    }
}

/// Converts `found` to an error, limited to the number that is reported.
fn violations(file: &str, mut found: Vec<Violation>) -> Violations {
    found.truncate(MAX_VIOLATIONS);
    match Violations::none_of(found) {
        Err(violations) => violations,
        Ok(()) => KeyPath::root(file)
            .lacks(
                "is not the configuration of an edge, origin, control \
                                             replica or front door",
            )
            .into(),
    }
}

#[cfg(test)]
mod tests {
    use super::parse_unchecked;
    use crate::edge::Site;

    #[test]
    fn unchecked_tables_still_need_known_keys_of_the_right_type() {
        let parse = |text: &str| parse_unchecked::<Site>(&format!("name = 's'\n{text}"), "file");
        assert!(parse("").is_ok_and(|site| site.origins.is_empty()));
        let rows = [
            ("hosts = ", "is not valid TOML"),
            ("host = []", "unknown key"),
            ("hosts = 'a'", "must be an array, not a string"),
            ("hosts = {}", "must be an array, not a table"),
            ("query = 1", "must be a table, not a whole number"),
            ("query = []", "must be a table, not an array"),
            ("profile = true", "must be a string, not a boolean"),
        ];
        for (text, rule) in rows {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(rule), "{text}: {error}");
        }
    }
}
