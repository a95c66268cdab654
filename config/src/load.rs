//! Reads a file as a checked role, or returns all its errors.
//!
//! Environment variables are inserted first ([`crate::environment`]).
//!
//! Opens only the given file: token files and folders are checked by the code that uses them.

use std::path::Path;

use crate::control::{Control, Front};
use crate::decode::decode;
use crate::document::Document;
use crate::edge::Edge;
use crate::environment::expanded;
use crate::origin::Origin;
use crate::role::Role;
use crate::site_secrets::SEALED;
use crate::text::{TextError, text_in};
use crate::violation::{KeyPath, Violation, Violations};

/// Size limit of a file: a hundred times that of a long one.
const MAX_FILE_SIZE: u64 = 1 << 20;

/// Limit of reported violations.
const MAX_VIOLATIONS: usize = 100;

/// Reads the file at `path` as the role `T`. Relative paths in it start at its folder.
pub fn load<T: Role>(path: &Path) -> Result<T, Violations> {
    parse(&read_text(path)?, path)
}

/// Like [`load`], for `text` instead of the file at `path`, which need not exist.
pub fn parse<T: Role>(text: &str, path: &Path) -> Result<T, Violations> {
    let file = path.display().to_string();
    let document = document(&file, text)?;
    judge(&file, path, &document).map_err(|found| violations(&file, found))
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
    found.retain(|violation| !violation.fails_closed);
    Violations::none_of(found)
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

/// Like [`load_any`], for `text` instead of the file at `path`, which need not exist.
pub fn parse_any(text: &str, path: &Path) -> Result<AnyRole, Violations> {
    let file = path.display().to_string();
    let document = document(&file, text)?;
    let tries = [
        judge(&file, path, &document).map(|role| AnyRole::Edge(Box::new(role))),
        judge(&file, path, &document).map(|role| AnyRole::Origin(Box::new(role))),
        judge(&file, path, &document).map(|role| AnyRole::Control(Box::new(role))),
        judge(&file, path, &document).map(|role| AnyRole::Front(Box::new(role))),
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
    let is_key = |line: &str| !line.trim_start().starts_with('#');
    let sealed = text.lines().position(|line| is_key(line) && line.contains(SEALED));
    if let Some(before) = sealed {
        let rule = "contains a value that the control plane has encrypted: write the plaintext secret instead";
        return Err(Violation { line: Some(before + 1), ..KeyPath::root(file).lacks(rule) }.into());
    }
    Document::parse(file, text, MAX_VIOLATIONS).map_err(|found| violations(file, found))
}

/// Reads and checks a role; violations are in the order of the file.
fn judge<T: Role>(file: &str, path: &Path, document: &Document<'_>) -> Result<T, Vec<Violation>> {
    let mut decoded = decode::<T>(file, document, MAX_VIOLATIONS);
    let mut broken = Vec::new();
    if let Some(role) = &decoded.value {
        role.check(&KeyPath::root(file), &mut broken);
    }
    decoded.add_checked(document, broken);
    let mut found = decoded.found;
    for violation in &mut found {
        document.locate(violation);
    }
    found.sort_by(|a, b| (a.line, &a.at).cmp(&(b.line, &b.at)));
    match decoded.value {
        Some(mut role) if found.is_empty() => {
            role.resolve(path.parent().unwrap_or(Path::new("")));
            Ok(role)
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

/// Reads the text of a file.
pub fn read_text(path: &Path) -> Result<String, Violations> {
    let file = path.display().to_string();
    let text = text_in(path, MAX_FILE_SIZE).map_err(|error| {
        let rule = match error {
            TextError::TooLong { .. } => "must be at most 1MiB".to_owned(),
            error => error.to_string(),
        };
        Violations::from(KeyPath::root(&file).lacks(rule))
    })?;
    expanded(&file, &text, |name| std::env::var(name).ok())
}
