//! Finds what the columns of a table mean, from their names and their values.

use crate::rows::{Row, Rows, name_column, normalize_name};
use crate::site_rule::redirect::STATUSES;
use crate::site_rule::redirect_table::cloudflare::Flags;
use crate::site_rule::redirect_table::stored;

/// Words that mark the column of sources, also in German, French, Spanish, Italian and Dutch.
const FROM_WORDS: &str = "from source src old origin original former previous legacy before \
    von alt alte alter quelle ancien ancienne origine origen antigua vecchio vecchia oud oude van";
const TO_WORDS: &str = "to target new destination dest final after \
    nach neu neue neuer ziel nouveau nouvelle cible vers destino nueva nuovo nuova nieuw nieuwe naar";
/// Words that say only that a column has URLs.
const URL_WORDS: &str = "url urls uri path paths page pages link links address request current";
/// The words of names such as `HTTP status` and `Redirect type`.
const STATUS_WORDS: &str = "status code statuscode type permanent http redirect response";
/// Columns of numbers that can look like a status by chance.
const COUNT_WORDS: &str = "id no number hits clicks count visits views sessions impressions";

const ON_WORDS: &str = "active enabled 1 true yes";
const OFF_WORDS: &str = "inactive disabled 0 false no";

/// The columns in which other programs mark a row that is not a plain, exact redirect.
const KIND_NAMES: &str = "regex regexp isregex format match matching matchtype type action";
const SPECIAL_KINDS: &str =
    "1 true yes regex regexp prefix wildcard contains start end pass random nothing error";

/// Max columns that are examined.
const MAX_COLUMNS: usize = 256;

/// The indexes of the columns that have a meaning.
#[derive(Debug)]
pub(super) struct Columns {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) status: Option<usize>,
    /// Whether the heading shows the direction. Otherwise the source is taken to be on the left.
    pub(super) is_named: bool,
    /// Present in a list of Cloudflare's Bulk Redirects.
    pub(super) flags: Option<Flags>,
    /// Switches rows on and off.
    state: Option<usize>,
    kinds: Vec<usize>,
}

/// A column of a heading, and which values it has.
#[derive(Default)]
struct Column {
    index: usize,
    name: String,
    words: Vec<String>,
    has_url: bool,
    has_status: bool,
    has_state: bool,
    /// Whether a value is not the number of a redirect status.
    has_other: bool,
}

impl Column {
    fn has_word(&self, list: &str) -> bool {
        self.words.iter().any(|word| is_listed(word, list))
    }

    fn has_only(&self, list: &str) -> bool {
        !self.words.is_empty() && self.words.iter().all(|word| is_listed(word, list))
    }

    fn add_value(&mut self, value: &str) {
        let status = parse_status(value).filter(|status| STATUSES.contains(status));
        self.has_url = self.has_url || is_url(value);
        self.has_status |= status.is_some();
        self.has_state |= is_listed(value, "active inactive enabled disabled");
        self.has_other |= status.is_none();
    }
}

fn is_listed(word: &str, list: &str) -> bool {
    list.split(' ').any(|known| known.eq_ignore_ascii_case(word))
}

/// The words of `Old URL`, `old_url` or `oldUrl`, in lower case.
fn split_words(name: &str) -> Vec<String> {
    let mut spaced = String::new();
    for c in name.chars() {
        if c.is_uppercase() && spaced.ends_with(char::is_lowercase) {
            spaced.push(' ');
        }
        spaced.push(if c.is_alphabetic() { c } else { ' ' });
    }
    spaced.split_whitespace().map(str::to_lowercase).collect()
}

/// Whether `cell` is meant as a path or URL, even as an invalid one such as `a.html`.
pub(super) fn is_url(cell: &str) -> bool {
    let first = cell.split_whitespace().next().unwrap_or_default();
    let is_relative = || first == cell && cell.contains(['/', '.']) && !cell.ends_with('.');
    first.starts_with('/')
        || first.contains("://")
        || is_relative() && cell.contains(char::is_lowercase)
}

/// Whether `row` has the usual names of both columns, in any spelling, such as `Old.URL,New.URL`.
pub(super) fn has_usual_names(row: &Row) -> bool {
    let has_names =
        row.find_column(&stored::FROM).is_some() && row.find_column(&stored::TO).is_some();
    has_names && !row.cells.iter().any(|cell| cell.contains('/'))
}

/// Whether `row` names a column of sources or targets.
pub(super) fn is_heading(row: &Row) -> bool {
    let mut words = row.cells.iter().flat_map(|cell| split_words(cell));
    let has_name = words.any(|word| is_listed(&word, FROM_WORDS) || is_listed(&word, TO_WORDS))
        || row.find_column(&stored::FROM).is_some();
    has_usual_names(row)
        || has_name && row.width() > 1 && !row.cells.iter().any(|cell| is_url(cell))
}

/// Parses `301`, `301.0`, `301 Moved Permanently` or `permanent`.
pub(super) fn parse_status(cell: &str) -> Option<u16> {
    if is_listed(cell, "permanent") {
        return Some(301);
    } else if is_listed(cell, "temp temporary") {
        return Some(302);
    } else if let Ok(number) = cell.replace(',', ".").parse::<f64>() {
        return number.to_string().parse().ok();
    }
    let wording = "http redirect moved permanent permanently temporary temporarily found see other";
    let words = cell.split([' ', '\u{a0}', '-', '(', ')', ':']).filter(|word| !word.is_empty());
    let mut others = words.filter(|word| !is_listed(word, wording));
    others.next()?.parse().ok().filter(|_| others.next().is_none())
}

impl Columns {
    /// The columns of a table without a heading.
    pub(super) fn in_order(rows: Rows<'_>) -> Self {
        let flags = rows.map_while(Result::ok).find_map(|row| Flags::from_row(&row));
        Self {
            from: 0,
            to: 1,
            status: Some(2),
            is_named: false,
            flags,
            state: None,
            kinds: Vec::new(),
        }
    }

    /// Finds the columns that `heading` names, given the `rows` below it.
    pub(super) fn detect(heading: &Row, rows: Rows<'_>) -> Result<Self, String> {
        let names = heading.cells.iter().take(MAX_COLUMNS).enumerate();
        let new_column = |(index, name): (usize, &String)| Column {
            index,
            name: normalize_name(name),
            words: split_words(name),
            ..Column::default()
        };
        let mut columns: Vec<Column> = names.map(new_column).collect();
        if columns.len() == 2 {
            columns.push(Column { index: 2, ..Column::default() }); // an optional status
        }
        for row in rows.clone() {
            for (column, value) in columns.iter_mut().zip(&row?.cells) {
                if !value.is_empty() {
                    column.add_value(value);
                }
            }
        }
        let invalid = |rule: String| format!("line {} {rule}", heading.line);
        let Some((from, to)) = find_direction(&columns).map_err(invalid)? else {
            return Ok(Self::in_order(rows));
        };
        columns.retain(|column| column.index != from && column.index != to);
        let is_state = |column: &&Column| {
            is_listed(&column.name, "enabled active")
                || column.has_state && is_listed(&column.name, "status state")
        };
        let state = columns.iter().find(is_state).map(|column| column.index);
        columns.retain(|column| Some(column.index) != state);
        let status = find_status(&columns).map_err(invalid)?;
        let kinds = columns.iter().filter(|column| is_listed(&column.name, KIND_NAMES));
        let kinds = kinds.map(|column| column.index).collect();
        Ok(Self {
            from,
            to,
            status,
            is_named: true,
            flags: Flags::from_heading(heading),
            state,
            kinds,
        })
    }

    /// Whether the column at `index` has a meaning.
    pub(super) fn is_used(&self, index: usize) -> bool {
        [Some(self.from), Some(self.to), self.status, self.state].contains(&Some(index))
            || self.kinds.contains(&index)
            || self.flags.is_some_and(|flags| flags.has_column(index))
    }

    /// Whether `row` is switched on. An error if it is, but is no plain redirect.
    pub(super) fn is_enabled(&self, row: &Row) -> Result<bool, String> {
        if let Some(state) = self.state {
            let value = row.cell(state);
            if is_listed(value, OFF_WORDS) {
                return Ok(false);
            } else if !value.is_empty() && !is_listed(value, ON_WORDS) {
                return Err(format!(
                    "must have enabled or disabled in column {}",
                    name_column(state)
                ));
            }
        }
        match self.kinds.iter().find(|kind| is_listed(row.cell(**kind), SPECIAL_KINDS)) {
            Some(kind) => Err(format!(
                "is not an exact redirect, according to column {}: use a rule with redirect or respond",
                name_column(*kind)
            )),
            // The WordPress plugin Redirection exports this in place of conditional targets.
            None if self.kinds.len() > 1 && row.cell(self.to) == "/unknown" => {
                Err("has conditions that were not exported: use a rule with redirect".to_owned())
            }
            None => Ok(true),
        }
    }
}

/// The one column that is `what`: the first with one of the exact `names`, or else the only one.
fn select_column(
    candidates: &[&Column],
    names: &[&str],
    what: &str,
) -> Result<Option<usize>, String> {
    let exact = names.iter().find_map(|name| candidates.iter().find(|column| column.name == *name));
    match (exact, candidates) {
        (Some(column), _) | (None, [column]) => Ok(Some(column.index)),
        (None, []) => Ok(None),
        (None, [first, second, ..]) => Err(format!(
            "is ambiguous: column {} or {} may be the {what}; name the right one {:?}",
            name_column(first.index),
            name_column(second.index),
            names.first().unwrap_or(&what),
        )),
    }
}

/// The columns of sources and targets. `None` if no name shows either.
fn find_direction(columns: &[Column]) -> Result<Option<(usize, usize)>, String> {
    // `Old title` is not a source. If too few columns have URLs, the rows report it.
    let has_urls = columns.iter().filter(|column| column.has_url).count() > 1;
    let urls: Vec<&Column> = columns.iter().filter(|column| column.has_url || !has_urls).collect();
    let find = |names: &[&str], words: &str, opposite: &str, what: &str| {
        let is_named = |column: &&Column| {
            column.name != "url" && names.contains(&column.name.as_str())
                || column.has_word(words) && !column.has_word(opposite)
        };
        select_column(&urls.iter().copied().filter(is_named).collect::<Vec<_>>(), names, what)
    };
    let from = find(&stored::FROM, FROM_WORDS, TO_WORDS, "source")?;
    let to = find(&stored::TO, TO_WORDS, FROM_WORDS, "target")?;
    let (named, missing, name) = match (from, to) {
        (Some(from), Some(to)) => {
            // Next to a vague name such as `Source file`, a column `URL` may be the source too.
            let is_rival = |column: &&Column| column.index == from || column.name == "url";
            let rivals: Vec<&Column> = urls.into_iter().filter(is_rival).collect();
            let exact = stored::FROM.strip_suffix(&["url"]).unwrap_or_default();
            return Ok(select_column(&rivals, exact, "source")?.zip(Some(to)));
        }
        (None, None) => return Ok(None),
        (Some(from), None) => (from, "target", "to"),
        (None, Some(to)) => (to, "source", "from"),
    };
    // Against the usual order, one word is too little evidence: the row may be a title.
    let fits = |column: &&Column| {
        let is_in_order = (column.index > named) == from.is_some();
        column.index != named && (is_in_order && column.has_url || column.has_only(URL_WORDS))
    };
    let others: Vec<&Column> = urls.into_iter().filter(fits).collect();
    let other = select_column(&others, &[name, "url"], missing)?;
    let other = other.ok_or(format!("has no column of {missing}s: name it {name:?}"))?;
    Ok(Some((from.unwrap_or(other), to.unwrap_or(other))))
}

fn find_status(columns: &[Column]) -> Result<Option<usize>, String> {
    let is_named = |column: &Column| {
        column.has_only(STATUS_WORDS) && column.has_word("status code statuscode type permanent")
    };
    let has_statuses = |column: &&Column| {
        let is_likely = !column.has_other || column.has_word(STATUS_WORDS);
        column.has_status && is_likely && !column.has_word(COUNT_WORDS)
    };
    let candidates: Vec<&Column> = columns.iter().filter(has_statuses).collect();
    // A named column without a valid value is still used, so that its rows are rejected.
    let named = columns.iter().find(|column| is_named(column) && column.has_other);
    let found = select_column(&candidates, &stored::STATUS, "status")?;
    Ok(found.or(named.map(|column| column.index)))
}
