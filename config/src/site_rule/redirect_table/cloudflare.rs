//! The flags of Cloudflare's Bulk Redirects, which follow the source, the target and the status.
//!
//! A row that matches subdomains or subpaths is an error, because the stored form has only exact
//! sources.

use crate::rows::{Row, name_column, normalize_name};

/// The flags, in the order of a list without a heading.
const NAMES: [&str; 4] =
    ["preserve_query_string", "include_subdomains", "subpath_matching", "preserve_path_suffix"];
const FIRST_COLUMN: usize = 3;
/// The number of columns in a full row.
pub(super) const WIDTH: usize = FIRST_COLUMN + NAMES.len();
pub(super) const DEFAULT_STATUS: u16 = 301;

/// The column of each of [`NAMES`]. A missing flag is false.
#[derive(Debug, Clone, Copy)]
pub(super) struct Flags([Option<usize>; 4]);

impl Flags {
    /// `None` if `heading` names no flag.
    pub(super) fn from_heading(heading: &Row) -> Option<Self> {
        let columns = NAMES.map(|name| heading.find_column(&[&normalize_name(name)]));
        columns.iter().any(Option::is_some).then_some(Self(columns))
    }

    /// `None` unless `row` shows that its table is such a list. All URLs in one have a host.
    pub(super) fn from_row(row: &Row) -> Option<Self> {
        let has_hosts = !row.cell(0).starts_with('/') && row.cell(1).contains("://");
        let has_flags = (row.width() > FIRST_COLUMN || row.cells.len() == WIDTH)
            && row.cells.iter().skip(FIRST_COLUMN).all(|cell| parse_flag(cell).is_some());
        (has_hosts && has_flags).then(|| Self(std::array::from_fn(|at| Some(FIRST_COLUMN + at))))
    }

    pub(super) fn has_column(self, index: usize) -> bool {
        self.0.contains(&Some(index))
    }

    /// Whether `row` passes the request's query on. An error if it is no exact redirect.
    pub(super) fn keeps_query(self, row: &Row) -> Result<bool, String> {
        let mut keeps_query = false;
        for (name, column) in NAMES.into_iter().zip(self.0) {
            let Some(column) = column else { continue };
            let describe = || format!("{name} in column {}", name_column(column));
            let is_set = parse_flag(row.cell(column))
                .ok_or_else(|| format!("must have TRUE or FALSE as {}", describe()))?;
            match name {
                "preserve_query_string" => keeps_query = is_set,
                "include_subdomains" | "subpath_matching" if is_set => {
                    return Err(format!(
                        "sets {}, but a table matches exact URLs: move the row to a rule with \
                         redirect, as in `meridian help redirects`",
                        describe()
                    ));
                }
                _ => {} // an exact source leaves no suffix
            }
        }
        Ok(keeps_query)
    }
}

/// Spreadsheets translate the two words when they save a file.
fn parse_flag(cell: &str) -> Option<bool> {
    match cell.to_ascii_lowercase().as_str() {
        "true" | "1" | "yes" | "wahr" | "vrai" | "verdadero" | "vero" | "waar" => Some(true),
        "" | "false" | "0" | "no" | "falsch" | "faux" | "falso" | "onwaar" => Some(false),
        _ => None,
    }
}
