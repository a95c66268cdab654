//! `redirects` and `redirects_file` of a rule: a table of exact redirects in CSV.

use std::collections::HashMap;
use std::fmt::{self, Write};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::str::FromStr;
use std::sync::Arc;

use crate::rows::{Row, detect_separator, parse_rows};
use crate::site_rule::redirect::STATUSES;
use crate::units::{Host, serde_as_text};

/// Max rows of a table.
const MAX_ROWS: usize = 1_000_000;
/// Max length of a redirect chain before it is reported as a loop. Browsers have the same limit.
const MAX_HOPS: usize = 20;

/// Column names that plugins and spreadsheets use.
const FROM: [&str; 7] = ["from", "source", "sourceurl", "old", "oldurl", "oldpath", "url"];
const TO: [&str; 7] = ["to", "target", "targeturl", "new", "newurl", "newpath", "destination"];
const STATUS: [&str; 4] = ["status", "code", "statuscode", "type"];

/// The CSV text of a validated table. Clones share the data, because a node clones its
/// configuration often.
#[derive(Clone, PartialEq, Eq)]
pub struct RedirectTable(Arc<str>);

/// One redirect, in ASCII.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// The source: an optional host, the path and an optional query: `/a`, `shop.example/a?b`.
    pub from: String,
    /// The target: a path or a URL.
    pub to: String,
    /// The redirect's status code.
    pub status: u16,
    line: usize,
}

impl RedirectTable {
    /// Parses the table into its redirects.
    pub fn list_entries(&self) -> impl Iterator<Item = Entry> {
        read_entries(&self.0).flatten()
    }
}

fn read_entries(text: &str) -> impl Iterator<Item = Result<Entry, String>> {
    let is_row = |line: &&str| !line.trim().is_empty() && !line.trim_start().starts_with('#');
    let first = text.lines().find(is_row).unwrap_or_default();
    let mut rows = parse_rows(text, detect_separator(first).or(Some(b','))).peekable();
    // Every redirect has a path or URL, so a first row without a slash is a header.
    let header = rows.next_if(|row| !row.cells.iter().any(|cell| cell.contains('/')));
    let columns = header.and_then(|row| {
        Some([
            row.find_column(&FROM)?,
            row.find_column(&TO)?,
            row.find_column(&STATUS).unwrap_or(usize::MAX),
        ])
    });
    rows.map(move |row| {
        let entry = if columns.is_none() && row.cells.iter().skip(3).any(|cell| !cell.is_empty()) {
            Err("has more than three columns: put a URL with the separator in quotes".to_owned())
        } else {
            read_entry(&row, columns.unwrap_or([0, 1, 2]))
        };
        entry.map_err(|rule| format!("line {} {rule}", row.line))
    })
}

fn read_entry(row: &Row, [from, to, status]: [usize; 3]) -> Result<Entry, String> {
    let from = row.cell(from);
    let to = row.cell(to);
    if to.is_empty() {
        return Err("must have a source and a target, such as /old,/new".to_owned());
    } else if from.contains(['*', '#']) {
        return Err("has * or # in its source, which must be exact: use redirect".to_owned());
    }
    let status = match row.cell(status) {
        "" => Some(302),
        // Spreadsheets write 301.0 if a cell of the column is empty.
        status => status
            .strip_suffix(".0")
            .unwrap_or(status)
            .parse()
            .ok()
            .filter(|status| STATUSES.contains(status)),
    };
    let status = status.ok_or("must have the status 301, 302, 303, 307 or 308")?;
    let invalid = |what| format!("must have a path or an http(s) URL as its {what}");
    let (_, host, path) = split_url(from).ok_or_else(|| invalid("source"))?;
    let from = format!(
        "{}{path}",
        host.rsplit_once(':').filter(|_| !host.ends_with(']')).map_or(&*host, |(name, _)| name)
    );
    let (scheme, host, path) = split_url(to).ok_or_else(|| invalid("target"))?;
    Ok(Entry { from, to: format!("{scheme}{host}{path}"), status, line: row.line })
}

/// Splits a URL into the scheme with `://`, the host and the rest, in ASCII. For a path, the first
/// two are empty.
fn split_url(url: &str) -> Option<(&'static str, String, String)> {
    if url.starts_with('/') {
        return (!url.starts_with("//")).then(|| ("", String::new(), encode_path(url)));
    }
    let (scheme, rest) = url.split_once("//")?;
    let is_scheme = |known: &&str| known.trim_end_matches('/').eq_ignore_ascii_case(scheme);
    let scheme = ["http://", "https://"].into_iter().find(is_scheme)?;
    let (authority, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let (host, port) = authority.split_at(authority.rfind(':').unwrap_or(authority.len()));
    let host = format!("{}{port}", host.parse::<Host>().ok()?).parse::<Host>().ok()?;
    let slash = if path.starts_with('/') { "" } else { "/" };
    Some((scheme, host.to_string(), format!("{slash}{}", encode_path(path))))
}

/// Percent-encodes the same characters as browsers.
fn encode_path(text: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_graphic() && !b"\"<>\\`".contains(&byte) {
            encoded.push(byte.into());
        } else {
            write!(encoded, "%{byte:02X}").expect("a string takes all text");
        }
    }
    encoded
}

impl FromStr for RedirectTable {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let entries = read_entries(text).take(MAX_ROWS + 1).collect::<Result<Vec<_>, _>>()?;
        if entries.len() > MAX_ROWS {
            return Err(format!("must have at most {MAX_ROWS} redirects"));
        }
        let mut by_source = HashMap::with_capacity(entries.len());
        for entry in &entries {
            if let Some(Entry { line, to, status, .. }) = by_source.insert(&*entry.from, entry)
                && (to, status) != (&entry.to, &entry.status)
            {
                return Err(format!("line {} has the same source as line {line}", entry.line));
            }
        }
        let follow = |entry: &&Entry| by_source.get(&*entry.to).copied();
        for entry in &entries {
            if std::iter::successors(Some(entry), follow).nth(MAX_HOPS).is_some() {
                return Err(format!("line {} leads to a redirect loop", entry.line));
            }
        }
        Ok(Self(text.into()))
    }
}

impl fmt::Display for RedirectTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Prints a hash of the text: short, but different for each table.
impl fmt::Debug for RedirectTable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut hasher = DefaultHasher::new();
        self.0.hash(&mut hasher);
        f.debug_tuple("RedirectTable").field(&hasher.finish()).finish()
    }
}

serde_as_text! {
    RedirectTable: "lines of CSV such as \"/old,/new,301\"",
}

#[cfg(test)]
mod tests {
    use super::RedirectTable;

    fn read(text: &str) -> Result<String, String> {
        let table: RedirectTable = text.parse()?;
        let entries =
            table.list_entries().map(|one| format!("{} {} {}", one.from, one.to, one.status));
        Ok(entries.collect::<Vec<_>>().join("; "))
    }

    #[test]
    fn reads_tables_as_people_save_them() {
        let rows = [
            ("/a,/b", "/a /b 302"),
            ("# old shop\n\n/a ; /b ; 301\r\n", "/a /b 301"),
            ("sep=;\nVon;Nach\n/a;/b", "/a /b 302"),
            ("Hits\tTarget URL\tSource URL\tCode\n9\t/b\t/a\t308", "/a /b 308"),
            ("\"/a,b?c=1\",/é x#top", "/a,b?c=1 /%C3%A9%20x#top 302"),
            (
                "HTTP://Bücher.example:80,https://b.example:8443",
                "xn--bcher-kva.example/ https://b.example:8443/ 302",
            ),
            ("/a,/b,301.0", "/a /b 301"),
            ("", ""),
        ];
        for (text, want) in rows {
            assert_eq!(read(text).as_deref(), Ok(want), "{text}");
        }
    }

    #[test]
    fn names_the_line_that_is_wrong() {
        let rows = [
            ("/a,/b\n/c", "line 2 must have a source and a target"),
            ("/a /b", "line 1 must have a source and a target"),
            ("/a,/b,200", "line 1 must have the status"),
            ("/a,//other.example", "as its target"),
            ("/a,javascript://x", "as its target"),
            ("a/b,/b", "as its source"),
            ("/a/*,/b", "use redirect"),
            ("/a,/b,301,x", "more than three columns"),
            ("/a,/b\n\n/a,/c", "line 3 has the same source as line 1"),
            ("/a,/b\n/b,/a", "line 1 leads to a redirect loop"),
        ];
        for (text, want) in rows {
            let error = read(text).unwrap_err();
            assert!(error.contains(want), "{text}: {error}");
        }
    }
}
