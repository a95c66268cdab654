//! A TOML file, with the position of each value.
//!
//! Finds values; [`crate::decode`] interprets them. Included files are merged into the document of the
//! main file, so that all checks see one configuration.

use std::ops::Range;
use std::path::Path;

use toml::Spanned;
use toml::de::{DeArray, DeTable, DeValue};

use crate::checks::DUPLICATES;
use crate::edge::site_file::{add_defaults, is_site_file};
use crate::key::{Key, Step};
use crate::site_secrets::ENCRYPTED_PREFIX;
use crate::sources::Sources;
use crate::syntax_errors::{SyntaxError, list_syntax_errors};
use crate::violation::{KeyPath, MAX_VIOLATIONS, Violation, display_value};

/// A parsed TOML file, merged with the files that it includes.
#[derive(Clone)]
pub(crate) struct Document<'t> {
    main: SourceText<'t>,
    /// The included files, in the order of `sources`. The span of a value refers to its own file.
    included: Vec<SourceText<'t>>,
    sources: Sources,
    root: DeTable<'t>,
    /// The text is a file that a person has written, rather than one that was generated from JSON.
    is_handwritten: bool,
}

#[derive(Clone)]
struct SourceText<'t> {
    text: &'t str,
    lines: LineIndex,
}

impl<'t> Document<'t> {
    /// Parses the `text` of a node's file.
    pub(crate) fn parse_file(file: &str, text: &'t str) -> Result<Self, Vec<Violation>> {
        let is_key = |line: &str| !line.trim_start().starts_with('#');
        let encrypted =
            text.lines().position(|line| is_key(line) && line.contains(ENCRYPTED_PREFIX));
        if let Some(index) = encrypted {
            let rule = "contains a value that the control plane has encrypted: write the plaintext secret instead";
            return Err(vec![Violation {
                line: Some(index + 1),
                ..KeyPath::root(file).error(rule)
            }]);
        }
        Ok(Self { is_handwritten: true, ..Self::parse(file, text, MAX_VIOLATIONS)? })
    }

    /// Parses `text`, or returns at most `max` syntax errors.
    pub(crate) fn parse(file: &str, text: &'t str, max: usize) -> Result<Self, Vec<Violation>> {
        let (root, errors) = DeTable::parse_recoverable(text);
        if errors.is_empty() {
            let main = SourceText { text, lines: LineIndex::new(text) };
            let root = root.into_inner();
            let included = Vec::new();
            let sources = Sources::default();
            return Ok(Self { main, included, sources, root, is_handwritten: false });
        }
        let locate =
            |SyntaxError { line, rule }| Violation { line, ..KeyPath::root(file).error(rule) };
        Err(list_syntax_errors(text, &errors, max).into_iter().map(locate).collect())
    }

    /// The root table.
    pub(crate) fn root(&self) -> &DeTable<'t> {
        &self.root
    }

    /// Whether the document may use the short forms that [`crate::decode`] describes.
    pub(crate) fn is_handwritten(&self) -> bool {
        self.is_handwritten
    }

    /// The size of the main file in bytes.
    pub(crate) fn size(&self) -> usize {
        self.main.text.len()
    }

    /// Maps each part of the document to the included file that it comes from.
    pub(crate) fn sources(&self) -> &Sources {
        &self.sources
    }

    /// Adds the entries of `other`, the included `file` in `dir`, which may have only the
    /// `allowed` keys. Returns the violations of `other`.
    pub(crate) fn merge(
        &mut self,
        mut other: Self,
        file: &str,
        dir: &Path,
        allowed: &[&str],
    ) -> Vec<Violation> {
        let index = self.sources.add_file(file, dir);
        if is_site_file(&other.root) {
            self.merge_site(other, index);
            return Vec::new();
        }
        let mut errors = Vec::new();
        let mut reject = |key: &Key, span: Range<usize>, rule: String| {
            let line = Some(other.main.lines.line_at(span.start));
            errors.push(Violation { line, ..KeyPath::new(file, key).error(rule) });
        };
        other.root.remove("include");
        for (name, value) in other.root {
            let key = Key::default().name(name.get_ref());
            let span = name.span();
            if !allowed.contains(&&**name.get_ref()) {
                let allowed = allowed.join(", ");
                let rule =
                    format!("cannot be in an included file, which may have: {allowed}, include");
                reject(&key, span, rule);
                continue;
            }
            let is_map = *name.get_ref() == "peers";
            let empty = if is_map {
                DeValue::Table(DeTable::new())
            } else {
                DeValue::Array(DeArray::new())
            };
            let name = Spanned::new(0..0, name.into_inner());
            let merged = self.root.entry(name).or_insert(Spanned::new(0..0, empty));
            match (merged.get_mut(), value.into_inner()) {
                (DeValue::Array(merged), DeValue::Array(elements)) => {
                    for (position, element) in elements.into_iter().enumerate() {
                        self.sources.add_entry(key.index(merged.len()), index, key.index(position));
                        merged.push(element);
                    }
                }
                (DeValue::Table(merged), DeValue::Table(entries)) => {
                    for (name, value) in entries {
                        let entry = key.name(name.get_ref());
                        if merged.contains_key(&**name.get_ref()) {
                            let first = self.sources.find_name(&entry).unwrap_or("the main file");
                            reject(&entry, name.span(), format!("is already set in {first}"));
                        } else {
                            self.sources.add_entry(entry.clone(), index, entry);
                            merged.insert(name, value);
                        }
                    }
                }
                (_, DeValue::Table(_)) if is_map => {} // the main file is wrong, which decoding reports
                (_, DeValue::Array(_)) if !is_map => {}
                _ if is_map => reject(&key, span, "must be a table".to_owned()),
                _ => reject(&key, span, format!("must be an array of tables: write [[{key}]]")),
            }
        }
        self.included.push(other.main);
        errors
    }

    /// Adds the site file `other`, the included file with this `index`, as a `[[site]]`.
    fn merge_site(&mut self, mut other: Self, index: usize) {
        other.add_site_defaults(self.root.contains_key("acme"));
        let empty = Spanned::new(0..0, DeValue::Array(DeArray::new()));
        let sites = self.root.entry(Spanned::new(0..0, "site".into())).or_insert(empty);
        // Otherwise the main file is wrong, which decoding reports.
        if let DeValue::Array(sites) = sites.get_mut() {
            self.sources.add_entry(
                Key::default().name("site").index(sites.len()),
                index,
                Key::default(),
            );
            sites.push(Spanned::new(0..0, DeValue::Table(other.root)));
        }
        self.included.push(other.main);
    }

    /// Adds the defaults of a site file: see [`add_defaults`].
    pub(crate) fn add_site_defaults(&mut self, has_acme: bool) {
        add_defaults(&mut self.root, has_acme);
    }

    /// Adds the file, the line and the value as written to a violation.
    pub(crate) fn locate(&self, mut violation: Violation) -> Violation {
        if let Some((span, value)) = self.find(&violation.at) {
            let SourceText { text, lines } = self.find_text(&violation.at);
            let is_header = |text: &&str| text.starts_with("[[") && !value.get_ref().is_array();
            let raw = text.get(value.span()).filter(|text| !is_header(text));
            let raw = raw.filter(|_| !value.get_ref().is_table());
            // An unknown key may be the misspelled key of a secret.
            let raw = raw.filter(|text| !violation.is_key_error || is_trivial(text));
            violation.line = Some(lines.line_at(span.start));
            // The defaults of a site file do not appear in its text.
            if value.span().is_empty() {
                violation.is_default = violation.value.is_some();
            } else {
                violation.value = raw.and_then(|text| display_value(&violation.at, text));
            }
        } else {
            violation.is_default = violation.value.is_some();
            violation.line = self.nearest_line(&violation.at);
        }
        // An index into the merged array would mean nothing to the user.
        if let Some(first) = violation.related.first()
            && violation.rule.starts_with(DUPLICATES)
            && !self.sources.is_empty()
            && let Some(line) =
                self.nearest_line(first).filter(|_| first.steps().len() == 3 && !first.is_element())
        {
            let file = self.sources.find_name(first).unwrap_or(&violation.file);
            violation.rule = format!("{DUPLICATES} at line {line} of {file}");
        }
        self.sources.relocate(violation)
    }

    /// The text of the file that contains `key`.
    fn find_text(&self, key: &Key) -> &SourceText<'t> {
        let file = self.sources.find(key).and_then(|(file, _)| self.included.get(file));
        file.unwrap_or(&self.main)
    }

    /// The line of the innermost table or array that should contain `key`, other than the root.
    fn nearest_line(&self, key: &Key) -> Option<usize> {
        let steps = key.steps();
        (1..steps.len()).rev().find_map(|length| {
            let entry = self.walk(steps.get(..length)?)?;
            Some(self.find_text(key).lines.line_at(entry.0.start))
        })
    }

    fn find(&self, key: &Key) -> Option<(Range<usize>, &Spanned<DeValue<'t>>)> {
        self.walk(key.steps())
    }

    /// Follows `steps` from the root. Returns the span to report (of the key, or of an array
    /// element) and the value.
    fn walk(&self, steps: &[Step]) -> Option<(Range<usize>, &Spanned<DeValue<'t>>)> {
        let (first, rest) = steps.split_first()?;
        let Step::Name(name) = first else { return None };
        let mut current = entry(&self.root, name)?;
        for step in rest {
            current = match (step, current.1.get_ref()) {
                (Step::Name(name), DeValue::Table(table)) => entry(table, name)?,
                (Step::Index(index), DeValue::Array(array)) => {
                    let value = array.get(*index)?;
                    (value.span(), value)
                }
                (Step::Index(0), _) => current, // a single value in place of a list
                _ => return None,
            };
        }
        Some(current)
    }
}

/// Whether a value is too plain to be a secret, such as `true`, `[]`, `5` or `"1MiB"`.
fn is_trivial(value: &str) -> bool {
    let text = value.trim_matches(['"', '\'']);
    matches!(value, "true" | "false" | "[]")
        || text.len() <= 5 && text.starts_with(|first: char| first.is_ascii_digit())
}

type Entry<'d, 't> = (Range<usize>, &'d Spanned<DeValue<'t>>);

fn entry<'d, 't>(table: &'d DeTable<'t>, name: &str) -> Option<Entry<'d, 't>> {
    table.get_key_value(name).map(|(key, value)| (key.span(), value))
}

/// The byte offsets of the line ends in a text.
#[derive(Clone)]
struct LineIndex(Vec<usize>);

impl LineIndex {
    fn new(text: &str) -> Self {
        Self(text.match_indices('\n').map(|(offset, _)| offset).collect())
    }

    /// The line of the byte `offset`, counted from 1.
    fn line_at(&self, offset: usize) -> usize {
        self.0.partition_point(|end| *end < offset) + 1
    }
}
