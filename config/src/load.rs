//! Reads and validates the configuration file of a role, and returns all its errors.
//!
//! Environment variables are expanded first ([`crate::environment`]).
//!
//! Opens only the given file, the files that it includes, and [the files of its
//! sites](crate::edge::site_file): token files and directories are checked by the code that uses
//! them.

use std::path::Path;

use serde::de::DeserializeOwned;

use crate::control::{Control, Front};
use crate::decode::decode;
use crate::document::Document;
use crate::edge::site_file::{SiteFile, is_site_file};
use crate::edge::{Edge, Site};
use crate::file::read_text;
use crate::include::{INCLUDE, read_included};
use crate::key::{Key, Step};
use crate::origin::Origin;
use crate::role::Role;
use crate::sources::Sources;
use crate::violation::{KeyPath, MAX_VIOLATIONS, Violation, Violations};

/// Whether to open the files and directories that sites refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SiteFiles {
    /// Their content replaces their paths.
    Read,
    /// Their paths stay, so the result can be checked, but must not be run.
    Skip,
}

/// Reads the file at `path` as the role `T`. Relative paths in it are resolved against its
/// directory.
pub fn load<T: Role>(path: &Path) -> Result<T, Violations> {
    parse(&read_text(path)?, path)
}

/// Like [`load`], for `text` instead of the file at `path`, which need not exist.
pub fn parse<T: Role>(text: &str, path: &Path) -> Result<T, Violations> {
    T::parse(text, path)
}

/// The implementation of [`Role::parse`] for every role.
pub(crate) fn parse_role<T: Role>(text: &str, path: &Path) -> Result<T, Violations> {
    let file = path.display().to_string();
    let document = parse_document(&file, text)?;
    let (role, _) = load_role(&file, path, &document, SiteFiles::Read)
        .map_err(|errors| to_error(&file, errors))?;
    Ok(role)
}

/// Parses any configuration table from `text`, without variables, includes or checks. `file` is the
/// name shown in errors.
///
/// Prefer it to `toml::from_str`, which compiles all types below `T` again for another
/// deserializer.
pub fn parse_unchecked<T: DeserializeOwned>(text: &str, file: &str) -> Result<T, Violations> {
    let document =
        Document::parse(file, text, MAX_VIOLATIONS).map_err(|errors| to_error(file, errors))?;
    let decoded = decode(file, &document, MAX_VIOLATIONS);
    decoded
        .value
        .filter(|_| decoded.errors.is_empty())
        .ok_or_else(|| to_error(file, decoded.errors))
}

/// Checks a role built in code. `file` is the name shown in errors.
pub fn check<T: Role>(role: &T, file: &str) -> Result<(), Violations> {
    let mut errors = Vec::new();
    role.check(&KeyPath::root(file), &mut errors);
    Violations::check_empty(errors)
}

/// Like [`check`], for an edge with stored sites: see [`crate::edge::site_json::stored_site_from_json`].
pub fn check_with_stored_sites(edge: &Edge, file: &str) -> Result<(), Violations> {
    let mut errors = Vec::new();
    edge.check(&KeyPath::root(file), &mut errors);
    errors.retain(|violation| !violation.is_tolerated_if_stored());
    Violations::check_empty(errors)
}

/// Whether the file at `path` looks like a site file rather than a node's file.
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
    decode_site(text, path, SiteFiles::Read).map(|(file, _)| file)
}

/// Like [`parse_site`], but also returns the site's warnings, with the keys and lines of `text`.
pub fn parse_site_with_warnings(
    text: &str,
    path: &Path,
) -> Result<(Site, Vec<Violation>), Violations> {
    check_site_text(text, path, SiteFiles::Read)
}

/// Like [`parse_site_with_warnings`], but may skip the `files` of the site.
pub fn check_site_text(
    text: &str,
    path: &Path,
    files: SiteFiles,
) -> Result<(Site, Vec<Violation>), Violations> {
    let (SiteFile { site, explicit_keys }, document) = decode_site(text, path, files)?;
    let file = path.display().to_string();
    let root = KeyPath::root(&file);
    let mut warnings = site.warnings(&root);
    // Only the file shows whether `false` was written or is the default.
    if explicit_keys.contains("preserve_host") && site.preserve_host != site.preserves_host() {
        let text = "has no effect: with a wildcard in hosts, the origin gets the client's Host";
        warnings.push(root.key("preserve_host").error(text));
    }
    let rules = document.root().get("rule").and_then(|rules| rules.get_ref().as_array());
    let preset_rules = site.rule.len().saturating_sub(rules.map_or(0, |rules| rules.len()));
    let locate = |warning: Violation| {
        let at = match warning.at.steps() {
            [Step::Name(name), Step::Index(index), rest @ ..] if name == "rule" => {
                Key::default().name(name).index(index.checked_sub(preset_rules)?).join(rest)
            }
            _ => warning.at.clone(),
        };
        Some(document.locate(Violation { key: at.to_string(), at, ..warning }))
    };
    let mut warnings: Vec<_> = warnings.into_iter().filter_map(locate).collect();
    warnings.sort_by_key(|warning| warning.line);
    Ok((site, warnings))
}

fn decode_site<'t>(
    text: &'t str,
    path: &Path,
    files: SiteFiles,
) -> Result<(SiteFile, Document<'t>), Violations> {
    let file = path.display().to_string();
    let mut document = parse_document(&file, text)?;
    let explicit_keys = document.root().keys().map(|key| key.get_ref().to_string()).collect();
    document.add_site_defaults(false);
    let (site, _) = decode_role::<Site>(&file, path, &document, files)
        .map_err(|errors| to_error(&file, errors))?;
    Ok((SiteFile { site, explicit_keys }, document))
}

/// The configuration of a node of any role.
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

/// Like [`load_any`], but also returns which file each part comes from, so that the caller's own
/// checks can report the right file.
pub fn load_any_with_sources(
    path: &Path,
    files: SiteFiles,
) -> Result<(AnyRole, Sources), Violations> {
    detect_role(&read_text(path)?, path, files)
}

/// Like [`load_any`], for `text` instead of the file at `path`, which need not exist.
pub fn parse_any(text: &str, path: &Path) -> Result<AnyRole, Violations> {
    detect_role(text, path, SiteFiles::Read).map(|(role, _)| role)
}

fn detect_role(
    text: &str,
    path: &Path,
    files: SiteFiles,
) -> Result<(AnyRole, Sources), Violations> {
    let file = path.display().to_string();
    let document = parse_document(&file, text)?;
    let results = [
        load_role(&file, path, &document, files)
            .map(|(role, sources)| (AnyRole::Edge(Box::new(role)), sources)),
        load_role(&file, path, &document, files)
            .map(|(role, sources)| (AnyRole::Origin(Box::new(role)), sources)),
        load_role(&file, path, &document, files)
            .map(|(role, sources)| (AnyRole::Control(Box::new(role)), sources)),
        load_role(&file, path, &document, files)
            .map(|(role, sources)| (AnyRole::Front(Box::new(role)), sources)),
    ];
    let mut best: Option<Vec<Violation>> = None;
    for outcome in results {
        match (outcome, &best) {
            (Ok(role), _) => return Ok(role),
            (Err(errors), Some(min)) if mismatch_score(&errors) >= mismatch_score(min) => {}
            (Err(errors), _) => best = Some(errors), // the first wins a tie
        }
    }
    Err(to_error(&file, best.unwrap_or_default()))
}

/// Scores how badly a file fits a role: the number of unknown and missing top-level keys, then the
/// number of all errors.
fn mismatch_score(errors: &[Violation]) -> (usize, usize) {
    let is_top_level =
        |violation: &&Violation| violation.is_key_error && violation.at.steps().len() == 1;
    (errors.iter().filter(is_top_level).count(), errors.len())
}

fn parse_document<'t>(file: &str, text: &'t str) -> Result<Document<'t>, Violations> {
    Document::parse_file(file, text).map_err(|errors| to_error(file, errors))
}

/// Reads and checks a role, with the files that it includes.
fn load_role<T: Role>(
    file: &str,
    path: &Path,
    document: &Document<'_>,
    files: SiteFiles,
) -> Result<(T, Sources), Vec<Violation>> {
    if T::INCLUDABLE.is_empty() || !document.root().contains_key(INCLUDE) {
        return decode_role(file, path, document, files);
    }
    let included = read_included(path, document)?;
    let mut merged = document.clone();
    let mut errors = Vec::new();
    for part in &included {
        let violations = match Document::parse_file(&part.name, &part.text) {
            Ok(other) => merged.merge(other, &part.name, &part.dir, T::INCLUDABLE),
            Err(violations) => violations,
        };
        errors.extend(violations.into_iter().map(Violation::mark_included));
    }
    // If an included file is invalid, the checks would report every reference to its entries.
    if errors.is_empty() { decode_role(file, path, &merged, files) } else { Err(errors) }
}

/// Decodes and checks a merged document. Violations are sorted by file and line.
fn decode_role<T: Role>(
    file: &str,
    path: &Path,
    document: &Document<'_>,
    files: SiteFiles,
) -> Result<(T, Sources), Vec<Violation>> {
    let mut decoded = decode::<T>(file, document, MAX_VIOLATIONS);
    let mut violations = Vec::new();
    if let Some(role) = &decoded.value {
        role.check(&KeyPath::root(file), &mut violations);
    }
    decoded.add_violations(violations);
    let sources = document.sources();
    let mut errors: Vec<_> =
        decoded.errors.into_iter().map(|error| document.locate(error)).collect();
    errors.sort_by_cached_key(|error| {
        (sources.find(&error.at).map(|(file, _)| file), error.line, error.at.clone())
    });
    match decoded.value {
        Some(mut role) if errors.is_empty() => {
            for (array, index, dir) in sources.list_elements() {
                role.resolve_element(array, index, dir);
            }
            role.resolve(path.parent().unwrap_or(Path::new("")));
            if files == SiteFiles::Read {
                role.read_files(&KeyPath::root(file), &mut errors);
            }
            if errors.is_empty() {
                role.expand_presets(&KeyPath::root(file), &mut errors);
            }
            if errors.is_empty() {
                return Ok((role, sources.clone()));
            }
            Err(errors.into_iter().map(|error| document.locate(error)).collect())
        }
        _ => Err(errors),
    }
}

/// Converts `errors` to `Violations`, truncated to `MAX_VIOLATIONS`.
fn to_error(file: &str, mut errors: Vec<Violation>) -> Violations {
    errors.truncate(MAX_VIOLATIONS);
    match Violations::check_empty(errors) {
        Err(violations) => violations,
        Ok(()) => KeyPath::root(file)
            .error(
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
