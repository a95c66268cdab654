//! A TOML file, with the position of each value.
//!
//! Finds values; [`crate::decode`] interprets them.

use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::key::{Key, Step};
use crate::old_names::find_renamed;
use crate::renamed::join_path;
use crate::text::look_alike;
use crate::violation::{KeyPath, Violation, shown};

/// A valid TOML file.
pub(crate) struct Document<'t> {
    text: &'t str,
    lines: Lines,
    root: DeTable<'t>,
    /// The path of the root table in a node's file: empty, or `site` for a site on its own.
    base: &'static str,
}

impl<'t> Document<'t> {
    /// Parses `text`, or returns at most `max` syntax errors.
    pub(crate) fn parse(file: &str, text: &'t str, max: usize) -> Result<Self, Vec<Violation>> {
        let (root, errors) = DeTable::parse_recoverable(text);
        let lines = Lines::of(text);
        if errors.is_empty() {
            return Ok(Self { text, lines, root: root.into_inner(), base: "" });
        }
        let violation = |error: toml::de::Error| {
            let line = error.span().map(|span| lines.at(span.start));
            let alike = line.map_or_else(String::new, |line| look_alike(text, line));
            let rule = format!("is not valid TOML: {}{alike}", error.message());
            Violation { line, ..KeyPath::root(file).lacks(rule) }
        };
        Err(errors.into_iter().take(max).map(violation).collect())
    }

    /// The table of the whole file.
    pub(crate) fn root(&self) -> &DeTable<'t> {
        &self.root
    }

    /// Treats the document as the table at `base` of a node's file.
    pub(crate) fn rooted_at(self, base: &'static str) -> Self {
        Self { base, ..self }
    }

    /// `key` as this document spells it: with the old name wherever the document has only that.
    pub(crate) fn respell(&self, key: &Key) -> Key {
        let mut path = self.base.to_owned();
        let mut spelled = Key::default();
        for step in key.steps() {
            spelled = match step {
                Step::Index(index) => spelled.index(*index),
                Step::Name(name) => {
                    let renamed = find_renamed(&path, name);
                    path = join_path(&path, renamed.map_or(name, |key| key.new));
                    let is_written = |name: &str| self.find(&spelled.name(name)).is_some();
                    let old = renamed.filter(|key| !is_written(name) && is_written(key.old));
                    spelled.name(old.map_or(name, |key| key.old))
                }
            };
        }
        spelled
    }

    /// Adds the line and the value as written to a violation.
    pub(crate) fn locate(&self, violation: &mut Violation) {
        let Some((at, value)) = self.find(&violation.at) else {
            violation.by_default = violation.value.is_some();
            violation.line = self.nearest_line(&violation.at);
            return;
        };
        violation.line = Some(self.lines.at(at.start));
        let table = value.get_ref().is_table() || self.written(value).is_none();
        let text = self.written(value).filter(|_| !table);
        violation.value = text.and_then(|text| shown(&violation.at, text));
    }

    fn written(&self, value: &Spanned<DeValue<'_>>) -> Option<&str> {
        let text = self.text.get(value.span())?;
        (!text.starts_with("[[") || value.get_ref().is_array()).then_some(text)
    }

    /// The line of the innermost table or array that should hold `key`; not the root.
    fn nearest_line(&self, key: &Key) -> Option<usize> {
        let steps = key.steps();
        (1..steps.len()).rev().find_map(|length| {
            let found = self.walk(steps.get(..length)?)?;
            Some(self.lines.at(found.0.start))
        })
    }

    fn find(&self, key: &Key) -> Option<(Range<usize>, &Spanned<DeValue<'t>>)> {
        self.walk(key.steps())
    }

    /// The span to report (the key's own, if there is one) and the value.
    fn walk(&self, steps: &[Step]) -> Option<(Range<usize>, &Spanned<DeValue<'t>>)> {
        let (first, rest) = steps.split_first()?;
        let Step::Name(name) = first else { return None };
        let mut found = entry(&self.root, name)?;
        for step in rest {
            found = match (step, found.1.get_ref()) {
                (Step::Name(name), DeValue::Table(table)) => entry(table, name)?,
                (Step::Index(index), DeValue::Array(array)) => {
                    let value = array.get(*index)?;
                    (value.span(), value)
                }
                _ => return None,
            };
        }
        Some(found)
    }
}

type Entry<'d, 't> = (Range<usize>, &'d Spanned<DeValue<'t>>);

fn entry<'d, 't>(table: &'d DeTable<'t>, name: &str) -> Option<Entry<'d, 't>> {
    table.get_key_value(name).map(|(key, value)| (key.span(), value))
}

/// Positions of the line ends of a text.
struct Lines(Vec<usize>);

impl Lines {
    fn of(text: &str) -> Self {
        Self(text.match_indices('\n').map(|(offset, _)| offset).collect())
    }

    /// The line of the byte `offset`, counted from 1.
    fn at(&self, offset: usize) -> usize {
        self.0.partition_point(|end| *end < offset) + 1
    }
}
