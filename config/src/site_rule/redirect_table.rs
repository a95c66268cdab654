//! `redirects` and `redirects_file` of a rule: a table of exact redirects in CSV.
//!
//! - `sheet`: the table as its author wrote it; `columns`: what its columns mean
//! - `cloudflare`: the flags of Bulk Redirects
//! - `loops`: duplicates and loops
//! - `stored`: the form in which nodes exchange it; [`entry`]: one redirect
//!
//! # Invariants
//! - A table is serialized as it was written if released versions read the same redirects from that
//!   text. Otherwise it is rewritten for them.
//! - A stored table that is now an error still loads, with the redirects that it always had.

mod cloudflare;
mod columns;
pub mod entry;
mod loops;
mod sheet;
mod stored;

use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use crate::file::read_limited_file;
use crate::site_rule::redirect_table::entry::{Entry, strip_port};
use crate::site_rule::redirect_table::loops::{PossibleLoop, check_entries};
use crate::site_rule::redirect_table::sheet::{Sheet, convert_spaces, describe_nginx_map};
use crate::site_rule::redirect_table::stored::{format_entries, read_entries};
use crate::units::{ByteSize, serde_as_text};

/// Max size of `redirects_file`: a million rows with two URLs of 130 characters fit.
const MAX_FILE_SIZE: ByteSize = ByteSize::mib(256);

/// A table of redirects. Clones share the data, because a node clones its configuration often.
#[derive(Clone)]
pub struct RedirectTable {
    /// The stored form.
    text: Arc<str>,
    /// An error if only released versions accept the table.
    report: Arc<Result<Report, String>>,
}

/// What was understood of a table.
struct Report {
    summary: String,
    warnings: Vec<String>,
    possible_loops: Vec<PossibleLoop>,
}

impl RedirectTable {
    /// Reads and validates the table in the file at `path`. Blocks.
    pub(crate) fn read_file(path: &Path) -> Result<Self, String> {
        let text = read_limited_file(path, MAX_FILE_SIZE)?;
        let table = Self::parse_sheet(&text).or_else(|rule| {
            convert_spaces(&text).map_or(Err(rule), |table| Self::parse_sheet(&table))
        });
        let explain = |rule| describe_nginx_map(&text).unwrap_or(rule);
        table.map_err(|rule| format!("{}: {}", path.display(), explain(rule)))
    }

    fn parse_sheet(text: &str) -> Result<Self, String> {
        let sheet = Sheet::parse(text)?;
        let possible_loops = check_entries(&sheet.entries, &sheet.lines)?;
        let report =
            Report { summary: sheet.summarize(), warnings: sheet.list_warnings(), possible_loops };
        let is_stored_form = read_entries(text).eq(sheet.entries.iter().cloned().map(Some));
        let text = if is_stored_form { text.into() } else { format_entries(&sheet.entries).into() };
        Ok(Self { text, report: Arc::new(Ok(report)) })
    }

    /// The stored form.
    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// Parses the table into its redirects.
    pub fn list_entries(&self) -> impl Iterator<Item = Entry> {
        read_entries(&self.text).flatten()
    }

    /// What was understood of the table: the numbers of redirects, the columns, and what is ignored.
    ///
    /// # Errors
    /// If the table is invalid, and loads only because a released version has stored it.
    pub fn summarize(&self) -> Result<&str, &str> {
        self.report.as_ref().as_ref().map(|report| report.summary.as_str()).map_err(String::as_str)
    }

    /// Describes a loop through hosts for which `applies` is true.
    pub(crate) fn find_loop(&self, applies: impl Fn(&str) -> bool) -> Option<String> {
        let loops = &self.report.as_ref().as_ref().ok()?.possible_loops;
        let found = loops.iter().find(|found| found.hosts.iter().all(|host| applies(host)))?;
        Some(format!("line {} leads to a redirect loop at {}", found.line, found.format_hosts()))
    }

    /// What may have been meant otherwise. `may_serve` tells whether a host may belong to the site.
    pub(crate) fn list_warnings(&self, may_serve: impl Fn(&str) -> bool) -> Vec<String> {
        let Ok(report) = self.report.as_ref() else { return Vec::new() };
        let is_possible =
            |found: &&PossibleLoop| found.hosts.iter().all(|host| may_serve(strip_port(host)));
        let loops = report.possible_loops.iter().filter(is_possible).map(|found| {
            let hosts = found.format_hosts();
            format!(
                "line {} leads to a redirect loop if this rule also applies to {hosts}",
                found.line
            )
        });
        report.warnings.iter().cloned().chain(loops).collect()
    }
}

impl FromStr for RedirectTable {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::parse_sheet(text).or_else(|rule| {
            if read_entries(text).any(|entry| entry.is_none()) {
                return Err(rule);
            }
            Ok(Self { text: text.into(), report: Arc::new(Err(rule)) })
        })
    }
}

impl PartialEq for RedirectTable {
    fn eq(&self, other: &Self) -> bool {
        self.text == other.text
    }
}

impl Eq for RedirectTable {}

impl fmt::Display for RedirectTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Omits the text, which may have a million rows.
impl fmt::Debug for RedirectTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedirectTable").field("bytes", &self.text.len()).finish_non_exhaustive()
    }
}

serde_as_text! {
    RedirectTable: "lines of CSV such as \"/old,/new,301\"",
}

#[cfg(test)]
mod tests;
