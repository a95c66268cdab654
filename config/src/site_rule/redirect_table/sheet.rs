//! Reads a table as people write it, and as spreadsheets and plugins export it.
//!
//! # Invariants
//! - Each row is a redirect, an error, or is mentioned in the summary: as a title, as the heading or
//!   as disabled.

use crate::rows::{Row, Rows, SEPARATORS, is_comment, name_column, parse_table};
use crate::site_rule::redirect::STATUSES;
use crate::site_rule::redirect_table::cloudflare;
use crate::site_rule::redirect_table::columns::{
    Columns, has_usual_names, is_heading, is_url, parse_status,
};
use crate::site_rule::redirect_table::entry::{DEFAULT_STATUS, Entry};
use crate::text::typography_hint;

const MAX_ROWS: usize = 1_000_000;

/// The first segment of `index.php/a` is not a host.
const SCRIPT_EXTENSIONS: [&str; 8] = ["asp", "aspx", "cfm", "cgi", "htm", "html", "jsp", "php"];

const QUOTE_RULE: &str = "continues in the next line: close its quote (\")";
const QUOTE_HINT: &str = "put a URL with the separator in quotes";

/// The redirects of a table, and how they were found.
#[derive(Debug)]
pub(super) struct Sheet {
    pub(super) entries: Vec<Entry>,
    /// The line of each entry.
    pub(super) lines: Vec<usize>,
    columns: Columns,
    heading: Option<Row>,
    titles: usize,
    disabled: usize,
    /// The first line whose target may continue in the next column.
    cut_line: Option<usize>,
    has_short_rows: bool,
    /// The first line whose source has an accent as a separate character.
    accent_line: Option<usize>,
    /// The first line that should pass the request's query on, but has one in its target.
    query_line: Option<usize>,
}

impl Sheet {
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut rows = parse_table(text);
        let (titles, heading) = take_heading(&mut rows)?;
        let columns = heading.as_ref().map(|heading| Columns::detect(heading, rows.clone()));
        let mut sheet = Self {
            entries: Vec::new(),
            lines: Vec::new(),
            columns: columns.transpose()?.unwrap_or_else(|| Columns::in_order(rows.clone())),
            heading,
            titles,
            disabled: 0,
            cut_line: None,
            has_short_rows: false,
            accent_line: None,
            query_line: None,
        };
        for row in rows {
            let row = row?;
            let hint = || typography_hint(text, row.line);
            sheet.add_row(&row).map_err(|rule| format!("line {} {rule}{}", row.line, hint()))?;
            if sheet.entries.len() > MAX_ROWS {
                return Err(format!("must have at most {MAX_ROWS} redirects"));
            }
        }
        Ok(sheet)
    }

    fn add_row(&mut self, row: &Row) -> Result<(), String> {
        if hides_rows(row) {
            return Err(QUOTE_RULE.to_owned());
        } else if !self.columns.is_enabled(row)? {
            self.disabled += 1;
            return Ok(());
        }
        self.check_width(row)?;
        let from = row.cell(self.columns.from);
        let to = row.cell(self.columns.to);
        let status = self.columns.status.map_or("", |column| row.cell(column));
        let flags = self.columns.flags;
        let default = flags.map_or(DEFAULT_STATUS, |_| cloudflare::DEFAULT_STATUS);
        let code = if status.is_empty() { Some(default) } else { parse_status(status) };
        // In other tables, `shop.example` without a slash may be a file name.
        let has_host =
            starts_with_host(from) || flags.is_some() && starts_with_host(&format!("{from}/"));
        let scheme = if has_host { "http://" } else { "" };
        let mut entry = Entry::new(&format!("{scheme}{from}"), to, code).map_err(|rule| {
            let may_be_cut = !status.is_empty() && code.is_none() && to.contains('?');
            if may_be_cut { format!("{rule}: {QUOTE_HINT}") } else { rule }
        })?;
        if let Some(rule) = find_mistake(from, to, status.is_empty()) {
            return Err(rule.to_owned());
        }
        if let Some(flags) = flags {
            if !flags.keeps_query(row)? {
                entry.drop_query();
            } else if entry.has_target_query() {
                self.query_line.get_or_insert(row.line);
            }
        }
        if from.contains(|c| matches!(c, '\u{300}'..='\u{36f}')) {
            self.accent_line.get_or_insert(row.line);
        }
        self.entries.push(entry);
        self.lines.push(row.line);
        Ok(())
    }

    /// Rejects a row in which a separator without quotes may have cut a URL, or that has a value
    /// beyond the heading: it may change what the row means, as the flags of Bulk Redirects do.
    fn check_width(&mut self, row: &Row) -> Result<(), String> {
        let Some(heading) = self.heading.as_ref().filter(|_| self.columns.is_named) else {
            let rule = "has more than three columns: name them in a heading such as from,to,status";
            let max = self.columns.flags.map_or(3, |_| cloudflare::WIDTH);
            return if row.width() > max {
                Err(format!("{rule}, or {QUOTE_HINT}"))
            } else {
                Ok(())
            };
        };
        let last = self.columns.from.max(self.columns.to);
        let next = row.cell(last + 1);
        let has_query = row.cell(last).contains('?');
        let is_note = next.starts_with('#') || next.contains(' ') && !has_query;
        let may_be_cut = !next.is_empty() && !is_note && self.columns.status != Some(last + 1);
        let is_dropped = |(index, cell): (usize, &String)| {
            let is_remark = cell.starts_with('#') || cell.contains(' ');
            !cell.is_empty() && !is_remark && !self.columns.is_used(index)
        };
        let drops_value = row.cells.iter().enumerate().skip(heading.width()).any(is_dropped);
        if row.width() > heading.width() && may_be_cut || drops_value {
            let remedy = match cloudflare::Flags::from_row(row) {
                Some(_) => "remove that line to read them as Cloudflare's Bulk Redirects",
                None => QUOTE_HINT,
            };
            return Err(format!(
                "has {} columns, but line {} names {}: name them all, or {remedy}",
                row.width(),
                heading.line,
                heading.width()
            ));
        }
        self.has_short_rows |= row.cells.len() < heading.width();
        if may_be_cut && has_query {
            self.cut_line.get_or_insert(row.line);
        }
        Ok(())
    }

    /// What was read in one of several possible ways.
    pub(super) fn list_warnings(&self) -> Vec<String> {
        let unknown = self.heading.as_ref().filter(|_| !self.columns.is_named).map(|heading| {
            format!(
                "line {} is read as a heading with unknown names, and column A as the sources: \
                 write from,to,status to confirm",
                heading.line
            )
        });
        let cut = self.cut_line.filter(|_| self.has_short_rows).map(|line| {
            format!("line {line} has a query that is read as ending at a separator: {QUOTE_HINT}")
        });
        let accent = self.accent_line.map(|line| {
            format!(
                "line {line} has an accent as a separate character, as in file names of macOS, so \
                 its source matches only links that are spelled that way"
            )
        });
        let query = self.query_line.map(|line| {
            format!("line {line} sets preserve_query_string, but the query of its target is sent")
        });
        unknown.into_iter().chain(cut).chain(accent).chain(query).collect()
    }

    /// For example `1,204 redirects, from column A to column C, 1,200 of them 301 and 4 of them 302`.
    pub(super) fn summarize(&self) -> String {
        let format_share = |status: &u16| {
            let count = self.entries.iter().filter(|entry| entry.status == *status).count();
            let is_all = count == self.entries.len();
            let share = if is_all { "all".to_owned() } else { format_digits(count) + " of them" };
            (count > 0).then(|| format!("{share} {status}"))
        };
        let shares: Vec<String> = STATUSES.iter().filter_map(format_share).collect();
        let mut text = format_count(self.entries.len(), "redirect");
        if !shares.is_empty() {
            let from = name_column(self.columns.from);
            let to = name_column(self.columns.to);
            text += &format!(", from column {from} to column {to}, {}", shares.join(" and "));
        }
        if self.columns.flags.is_some() {
            let dropping = self.entries.iter().filter(|entry| entry.has_target_query()).count();
            let dropping = format_digits(dropping);
            text +=
                &format!("; Cloudflare's Bulk Redirects, {dropping} without the request's query");
        }
        let names = self.heading.iter().flat_map(|heading| heading.cells.iter().enumerate());
        let unused =
            names.filter(|(index, name)| !name.is_empty() && !self.columns.is_used(*index));
        let mut ignored: Vec<String> =
            unused.map(|(index, name)| format!("column {} {name:?}", name_column(index))).collect();
        for (count, noun) in [(self.titles, "title row"), (self.disabled, "disabled row")] {
            ignored.extend((count > 0).then(|| format_count(count, noun)));
        }
        if let Some(heading) = &self.heading {
            text += &format!("; heading in line {}", heading.line);
        }
        if !ignored.is_empty() {
            text += &format!("; ignored: {}", ignored.join(", "));
        }
        text
    }
}

/// `text` with tabs between its columns, if each row has two URLs with spaces between them, as in
/// Netlify's `_redirects`.
pub(super) fn convert_spaces(text: &str) -> Option<String> {
    let mut table = String::new();
    for line in text.lines() {
        let words = Vec::from_iter(line.split_whitespace());
        if !words.is_empty() && !is_comment(line) {
            words.get(..2).filter(|urls| urls.iter().all(|url| is_url(url)))?;
            let cells = words.iter().map(|word| format!("\"{}\"", word.replace('"', "\"\"")));
            table += &Vec::from_iter(cells).join("\t");
        }
        table.push('\n');
    }
    Some(table)
}

/// What to change if `text` has a line such as `/old /new;`.
pub(super) fn describe_nginx_map(text: &str) -> Option<String> {
    let is_entry = |line: &str| {
        let words = Vec::from_iter(line.split_whitespace().map(|word| word.trim_matches('"')));
        matches!(words[..], [from, to] if is_url(from) && is_url(to) && to.ends_with(';'))
    };
    let (number, _) = (1..).zip(text.lines()).find(|(_, line)| is_entry(line))?;
    Some(format!(
        "line {number} ends with \";\", as in an nginx map: remove the \";\" from the end of each \
         line, and keep only the lines with two URLs"
    ))
}

/// Takes the rows above the redirects, and returns the number of titles and the heading.
fn take_heading(rows: &mut Rows<'_>) -> Result<(usize, Option<Row>), String> {
    let is_redirect = |row: &Row| {
        let urls = row.cells.iter().filter(|cell| is_url(cell)).count();
        let has_status = row.cells.iter().any(|cell| is_status(cell));
        hides_rows(row)
            || row.cell(0).starts_with('/')
            || (urls > 1 || has_status) && !has_usual_names(row)
    };
    let head = rows.clone().take_head(is_redirect)?;
    // A heading with known names shows that the rows above it are titles, whatever they contain.
    let known = head.iter().rposition(is_heading);
    let unknown = || {
        let title = |row: &&Row| row.width() == 1 && !row.cell(0).contains('/');
        let titles = head.iter().take_while(title).count();
        let is_names = |row: &Row| row.width() > 1 && !row.cells.iter().any(|cell| is_url(cell));
        (titles, head.get(titles).filter(|row| is_names(row)))
    };
    let (titles, heading) = known.map_or_else(unknown, |index| (index, head.get(index)));
    let last = heading.or(head.get(titles.wrapping_sub(1))).map_or(0, |row| row.line);
    let mut below = rows.clone();
    below.take_head(|row| row.line > last)?;
    // Without a redirect below them, these rows are no titles.
    if known.is_none() && below.clone().next().is_none() {
        return Ok((0, None));
    }
    *rows = below;
    Ok((titles, heading.cloned()))
}

fn is_separator(c: char) -> bool {
    u8::try_from(c).is_ok_and(|byte| SEPARATORS.contains(&byte))
}

/// Whether two stray quotes have made other redirects part of a cell of `row`.
fn hides_rows(row: &Row) -> bool {
    let is_redirect = |line: &str| {
        line.starts_with('/') || line.split(is_separator).filter(|cell| is_url(cell)).count() > 1
    };
    row.cells.iter().any(|cell| cell.lines().skip(1).any(is_redirect))
}

fn is_status(cell: &str) -> bool {
    cell.parse().is_ok_and(|status| STATUSES.contains(&status))
}

/// Whether `source` is like `shop.example/a`.
fn starts_with_host(source: &str) -> bool {
    let host = source.split_once('/').map_or("", |(host, _)| host);
    host.rsplit_once('.').is_some_and(|(name, end)| {
        let is_script = SCRIPT_EXTENSIONS.iter().any(|known| end.eq_ignore_ascii_case(known));
        !name.is_empty() && end.len() > 1 && end.chars().all(char::is_alphabetic) && !is_script
    })
}

/// The rule that a row breaks if its URLs are valid, but cannot be what its author meant.
fn find_mistake(from: &str, to: &str, lacks_status: bool) -> Option<&'static str> {
    let is_parameter = |segment: &str| {
        let name = segment.strip_prefix(':').unwrap_or_default();
        name.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_')
            && to.split('/').any(|own| own == segment)
    };
    let last_word = to.rsplit(|c| is_separator(c) || c == ' ').next().unwrap_or_default();
    if from.contains(['\r', '\n']) || to.contains(['\r', '\n']) {
        Some(QUOTE_RULE)
    } else if to.contains(" #") || to.contains("\t#") {
        Some("has a comment after its target: put it in a line of its own")
    } else if from.contains('(') && to.contains("$1") {
        Some("has a pattern as its source, which must be exact: use redirect")
    } else if from.split('/').any(is_parameter) {
        Some("has a pattern such as :id: use redirect, or write a literal : as %3A in the target")
    } else if to.contains('\t') || lacks_status && (last_word.is_empty() || is_status(last_word)) {
        Some("has a target that ends like another column: use one separator, or add the status")
    } else {
        None
    }
}

fn format_count(count: usize, noun: &str) -> String {
    format!("{} {noun}{}", format_digits(count), if count == 1 { "" } else { "s" })
}

/// `1,204`.
fn format_digits(count: usize) -> String {
    match count / 1_000 {
        0 => count.to_string(),
        thousands => format!("{},{:03}", format_digits(thousands), count % 1_000),
    }
}
