//! Parses lists of URLs in the formats that users and programs commonly save.
//!
//! | line | means |
//! | --- | --- |
//! | `/a`, `http://host/a`, `host.example/a` | a URL |
//! | `/a SHA256 SIZE` | with the expected body |
//! | `SHA256  ./a b.png` | the output of `sha256sum` |
//! | `url;clicks`, then `/a;7` | a table with a header row |
//! | `"/a","7"` | a table without a header row |
//!
//! # Invariants
//! - A header row decides what the columns are. Without one, a comma or semicolon is part of the
//!   URL, and a list is refused if it looks like a table.
//! - Only lines above the first URL are headers or titles. Any other line without a URL is an
//!   error.

use meridian_config::rows::{MAX_ROW_SIZE, Row, detect_separator, is_comment, parse_rows};
use meridian_config::text::list_lines;
use meridian_control_wire::seed::{Digest, SeedUrl};
use meridian_report::url_input;

use crate::url_list::parsed::{MAX_URLS, UrlList};

/// Names of the column with URLs, the most precise first.
const URL_COLUMNS: [&str; 20] = [
    "url",
    "urls",
    "pageurl",
    "fullurl",
    "requesturl",
    "requesturi",
    "clientrequesturi",
    "loc",
    "link",
    "href",
    "address",
    "path",
    "pagepath",
    "requestpath",
    "uri",
    "csuristem",
    "page",
    "pages",
    "toppages",
    "landingpage",
];
const HASH_COLUMNS: [&str; 3] = ["sha256", "sha256sum", "digest"];
const SIZE_COLUMNS: [&str; 4] = ["size", "bytes", "sizebytes", "length"];

/// Length limit of values in errors, in characters.
const MAX_QUOTED: usize = 60;

/// Parses a list. Ignores empty lines and lines that start with `#`.
pub(super) fn parse_lines(text: &str) -> Result<UrlList, String> {
    let lines: Vec<(usize, &str)> =
        list_lines(text).filter(|(_, line)| !is_comment(line)).take(MAX_URLS + 1).collect();
    if lines.len() > MAX_URLS {
        return Err(format!("must have at most {MAX_URLS} lines: split it"));
    }
    if let Some((number, _)) = lines.iter().find(|(_, line)| line.len() > MAX_ROW_SIZE) {
        return Err(format!("line {number}: must have at most 1MiB"));
    }
    let Some((above, entries @ [(_, first), ..])) = lines
        .iter()
        .position(|(_, line)| is_entry(line) || has_url(line))
        .and_then(|at| lines.split_at_checked(at))
    else {
        let invalid =
            |(number, line): &(usize, &str)| format!("line {number}: {}", not_a_url(line));
        return lines.first().map_or_else(|| Ok(UrlList::default()), |line| Err(invalid(line)));
    };
    // A row of units may follow the names.
    let header = above.iter().rfind(|(_, line)| names_urls(line)).or(above.last()).copied();
    let is_used = |delimiter: &u8| {
        // An unclosed quote is reported when the table is read.
        let splits = |line: &str| {
            parse_rows(line, Some(*delimiter))
                .any(|row| row.map_or(true, |row| row.cells.len() > 1))
        };
        // A title such as `Pages, May` is no heading.
        let splits_most =
            || entries.iter().filter(|(_, line)| splits(line)).count() * 2 >= entries.len();
        splits(first) || header.is_some_and(|(_, line)| names_urls(line)) && splits_most()
    };
    let delimiter = header.and_then(|(_, header)| detect_separator(header)).filter(is_used);
    if delimiter.is_some() || !is_entry(first) {
        let delimiter = delimiter.or_else(|| detect_separator(first));
        return parse_table(text, delimiter, header.map_or(0, |(number, _)| number), entries);
    }
    let read = |(number, line): &(usize, &str)| {
        parse_entry(line).map_err(|rule| format!("line {number}: {rule}"))
    };
    let warnings = check_single_column(header, entries)?;
    let urls = entries.iter().map(read).collect::<Result<_, _>>()?;
    Ok(UrlList { urls, nested: Vec::new(), warnings })
}

fn names_urls(line: &str) -> bool {
    let mut rows = parse_rows(line, detect_separator(line)).flatten();
    rows.any(|row| row.width() > 1 && row.find_column(&URL_COLUMNS).is_some())
}

/// Whether `line` begins with a URL or a hash, without quotes.
fn is_entry(line: &str) -> bool {
    let first = line.split_whitespace().next().unwrap_or_default();
    is_url(first) || first.parse::<Digest>().is_ok()
}

/// Whether a column of `line` has an absolute URL or path.
fn has_url(line: &str) -> bool {
    // A line with an unclosed quote is no title: reading it as a row reports the error.
    parse_rows(line, detect_separator(line)).any(|row| match row {
        Ok(row) => row.cells.iter().any(|cell| is_absolute(cell)),
        Err(_) => line.contains('/'),
    })
}

fn is_absolute(text: &str) -> bool {
    let scheme = text.split_once("://").map(|(scheme, _)| scheme);
    let is_scheme = |scheme: &str| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric());
    text.starts_with('/') || scheme.is_some_and(is_scheme)
}

/// Whether `text` looks like a URL: absolute, or with a dot or slash as in `about.html` and
/// `img/a`.
fn is_url(text: &str) -> bool {
    let is_part = text.contains(['.', '/']) && text.contains(|c: char| c.is_ascii_alphabetic());
    is_absolute(text) || is_part && !text.contains(['"', ' ', ',', ';', '|'])
}

fn not_a_url(text: &str) -> String {
    let text: String = text.chars().take(MAX_QUOTED).collect();
    format!("{text:?} is not a URL: write http://host/path or /path")
}

fn parse_url(text: &str) -> Result<SeedUrl, String> {
    if is_url(text) { SeedUrl::new(url_input::parse_url(text)?) } else { Err(not_a_url(text)) }
}

/// Refuses a list that was probably meant as a table, and returns warnings if that is only possible.
fn check_single_column(
    header: Option<(usize, &str)>,
    entries: &[(usize, &str)],
) -> Result<Vec<String>, String> {
    let is_name = |line: &str| {
        parse_rows(line, None).flatten().any(|row| row.find_column(&URL_COLUMNS).is_some())
    };
    if header.is_some_and(|(_, line)| is_name(line)) {
        return Ok(Vec::new());
    }
    let skipped =
        header.map(|(number, line)| format!("line {number} is read as a heading: {line}"));
    let mut warnings = Vec::from_iter(skipped);
    let Some((number, first)) = entries.first() else { return Ok(warnings) };
    let is_in_all = |delimiter: &char| {
        *delimiter != '\t' && entries.iter().all(|(_, line)| line.contains(*delimiter))
    };
    let Some(delimiter) = detect_separator(first).map(char::from).filter(is_in_all) else {
        return Ok(warnings);
    };
    let remedy = format!(
        "if '{delimiter}' separates columns, write their names above: url{delimiter}clicks"
    );
    if let Some((number, line)) = entries.iter().find(|(_, line)| has_value_column(line, delimiter))
    {
        let line: String = line.chars().take(MAX_QUOTED).collect();
        return Err(format!(
            "line {number}: {line:?} does not say what its columns are: {remedy}; if it is one URL, \
             write the heading url"
        ));
    }
    if entries.len() > 1 {
        warnings.push(format!("line {number} is read as one URL: {first}; {remedy}"));
    }
    Ok(warnings)
}

/// Whether `line` is like `/a,5` or `/a;Home`, and unlike `/a?b=1,2`, `/a;id=1` or `/w_1,h_2/a.png`.
fn has_value_column(line: &str, delimiter: char) -> bool {
    let word = line.split_whitespace().next().unwrap_or_default();
    let Some((url, rest)) = word.split_once(delimiter) else { return false };
    let is_value = |cell: &str| !cell.contains('=') && !is_url(cell);
    !url.contains('?') && rest.rsplit(delimiter).next().is_some_and(is_value)
}

/// Parses a table whose header row, if it has one, is at the line number `names`.
fn parse_table(
    text: &str,
    separator: Option<u8>,
    names: usize,
    lines: &[(usize, &str)],
) -> Result<UrlList, String> {
    let begin = lines.first().map_or(0, |(number, _)| *number);
    let mut header = None;
    let mut columns = None;
    let mut urls = Vec::new();
    let mut bad_hash = None;
    let mut bad_size = None;
    for row in parse_rows(text, separator) {
        let row = row?;
        if row.line < begin {
            header = Some(row).filter(|row| row.line == names).or(header);
            continue;
        }
        let invalid = |rule: String| format!("line {}: {rule}", row.line);
        let named = |names: &[&str]| header.as_ref().and_then(|row: &Row| row.find_column(names));
        let column = *columns.get_or_insert_with(|| {
            // Of several such names, one may have a title or an IP address.
            let has_url_cell =
                |column: &usize| row.cell(*column).is_empty() || is_url(row.cell(*column));
            let mut candidates = URL_COLUMNS.iter().filter_map(|name| named(&[*name]));
            let first = || row.cells.iter().position(|cell| is_absolute(cell));
            candidates
                .find(has_url_cell)
                .or_else(|| named(&URL_COLUMNS))
                .or_else(first)
                .unwrap_or(0)
        });
        let width = row.width();
        if let Some(header) = header.as_ref().filter(|header| header.cells.len() < width) {
            let max = header.cells.len();
            let rule = format!("has {width} columns, but line {names} names {max}");
            return Err(invalid(format!("{rule}: put a URL with separators in quotes")));
        }
        if row.cell(column).is_empty() {
            continue; // for example a row with totals
        }
        if row.cell(column).contains('\n') {
            return Err(invalid("the URL continues in the next line: close its quote".to_owned()));
        }
        let url = parse_url(row.cell(column)).map_err(invalid)?;
        let cell = |names: &[&str]| named(names).map_or("", |column| row.cell(column));
        let sha256 = cell(&HASH_COLUMNS).parse::<Digest>().ok();
        if sha256.is_none() && !cell(&HASH_COLUMNS).is_empty() {
            bad_hash.get_or_insert_with(|| {
                invalid("has no valid sha256, so its body is not verified".to_owned())
            });
        }
        let size = cell(&SIZE_COLUMNS).parse::<u64>().ok();
        if size.is_none() && !cell(&SIZE_COLUMNS).is_empty() {
            bad_size.get_or_insert_with(|| {
                invalid("has a size that is not plain digits, so it is ignored".to_owned())
            });
        }
        urls.push(SeedUrl { sha256, size, ..url });
    }
    let title = header.filter(|header| header.find_column(&URL_COLUMNS).is_none());
    let title = title.map(|row| format!("line {} is read as names of columns", row.line));
    let warnings = title.into_iter().chain(bad_hash).chain(bad_size).collect();
    Ok(UrlList { urls, nested: Vec::new(), warnings })
}

fn parse_entry(line: &str) -> Result<SeedUrl, String> {
    if let Some((sum, file)) = line.split_once([' ', '\t'])
        && let Ok(sha256) = sum.parse::<Digest>()
    {
        // The second space or star is the read mode of `sha256sum`.
        let file = file.trim_start_matches([' ', '*']);
        let path =
            file.strip_prefix("./").map_or_else(|| file.to_owned(), |rest| format!("/{rest}"));
        let path =
            if path.starts_with('/') || path.contains("://") { path } else { format!("/{path}") };
        return Ok(SeedUrl { sha256: Some(sha256), ..SeedUrl::new(encode_path(&path))? });
    }
    let mut parts = line.split_whitespace();
    let mut url = parse_url(parts.next().unwrap_or_default())?;
    for part in parts {
        if let Ok(size) = part.parse() {
            url.size = Some(size);
        } else {
            url.sha256 = Some(part.parse().map_err(|rule| {
                format!("{part:?}: {rule}; a space within a URL is written %20")
            })?);
        }
    }
    Ok(url)
}

/// Converts a file name to a URL path.
fn encode_path(path: &str) -> String {
    let mut url = String::with_capacity(path.len());
    for byte in path.bytes() {
        if byte.is_ascii_graphic() && !b"%?#\"<>\\^`{|}".contains(&byte) {
            url.push(char::from(byte));
        } else {
            url.push_str(&format!("%{byte:02X}"));
        }
    }
    url
}

#[cfg(test)]
mod tests {
    use super::parse_lines;

    fn urls(text: &str) -> Vec<String> {
        let list = parse_lines(text).unwrap_or_else(|error| panic!("{text:?}: {error}"));
        list.urls.into_iter().map(|url| url.url).collect()
    }

    #[test]
    fn reads_urls_and_sha256sum_output() {
        let sum = "ab".repeat(32);
        let rows = [
            ("/a".to_owned(), "/a", false, None),
            (format!("/a {sum} 7"), "/a", true, Some(7)),
            (format!("/a\t{sum}\t7"), "/a", true, Some(7)),
            ("http://h/a 7".to_owned(), "http://h/a", false, Some(7)),
            (format!("{sum}  ./img/a b.png"), "/img/a%20b.png", true, None),
            (format!("{sum} *img/a.png"), "/img/a.png", true, None),
            (format!("{sum}  a,b;c.png"), "/a,b;c.png", true, None),
        ];
        for (line, url, hashed, size) in rows {
            let text = format!("# a comment\n\n{line}\n");
            let found = parse_lines(&text).unwrap().urls.remove(0);
            assert_eq!((found.url.as_str(), found.size), (url, size), "{line}");
            assert_eq!(found.sha256.is_some(), hashed, "{line}");
        }
        assert!(parse_lines("# nothing\n").unwrap().urls.is_empty());
    }

    #[test]
    fn reads_lists_as_people_save_them() {
        let plain = ["/a?b=1,2", "http://h/b"];
        let texts = [
            "/a?b=1,2\r\nhttp://h/b\r\n",
            "  /a?b=1,2  \n\thttp://h/b\n",
            "# a,\"b\nurl;title\n/a?b=1,2\u{200b};A\nhttp://h/b;B\n",
            "URL\n/a?b=1,2\nhttp://h/b\n",
            "Pages of May\n\n/a?b=1,2\nhttp://h/b\n",
            "\"/a?b=1,2\"\n\"http://h/b\"\n",
            "url,clicks\n\"/a?b=1,2\",7\nhttp://h/b,8\n",
            "Top pages;Clicks\n/a?b=1,2;7\nhttp://h/b;8\n;15\n",
            "sep=;\nClicks;Page URL;Title\n7;/a?b=1,2;/A\n8;http://h/b;\"B; b\"\n",
            "Report 2026\n\nClicks\tSeite\n7\t/a?b=1,2\n8\thttp://h/b\n",
            "\"/a?b=1,2\";\"7\"\n\"http://h/b\";\"8\"\n",
            "referrer;url\n/r;\n/r;/a?b=1,2\n/r;http://h/b\n",
            "url;clicks\n/a?b=1,2\nhttp://h/b;8\n",
            "referer;request_uri\nhttp://r/;/a?b=1,2\n-;http://h/b\n",
            "Home;/a?b=1,2\nB;http://h/b\n",
        ];
        for text in texts {
            assert_eq!(urls(text), plain, "{text:?}");
        }
        let typed = urls("about.html\nimg/a.png\nshop.example/über-uns\nwww.shop.example\n");
        let want = ["/about.html", "/img/a.png", "http://shop.example/%C3%BCber-uns"];
        assert_eq!(typed[..3], want);
        assert_eq!(typed[3], "http://www.shop.example");
        let sum = "ab".repeat(32);
        let full =
            parse_lines(&format!("path,size,sha256\n/a b,7,{sum}\n/c,7 KB,\n")).unwrap().urls;
        assert_eq!((full[0].url.as_str(), full[0].size), ("/a%20b", Some(7)));
        assert!(full[0].sha256.is_some() && full[1].size.is_none());
    }

    #[test]
    fn tells_what_may_have_been_meant_otherwise() {
        let rows = [
            ("/a;b=1\n/b;b=2", Some("line 1 is read as one URL: /a;b=1; if ';' separates")),
            ("url\n/a,1\n/b,2", None),
            ("/w_1,h_2/a.png", None),
            ("/a;1\n/b", None),
            ("url;clicks\n/a;1", None),
            ("Seite;Klicks\n/a;1", Some("line 1 is read as names of columns")),
            ("url,sha256\n/a,1.2E+63", Some("line 2: has no valid sha256")),
            ("url;size\n;bytes\n/a;1,500", Some("line 3: has a size that is not plain digits")),
            ("about\n/contact", Some("line 1 is read as a heading: about")),
        ];
        for (text, want) in rows {
            let remarks = parse_lines(text).unwrap().warnings.join("\n");
            assert_eq!(want.is_some(), !remarks.is_empty(), "{text}: {remarks}");
            assert!(remarks.contains(want.unwrap_or_default()), "{text}: {remarks}");
        }
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        let rows = [
            ("/x\n\na", "line 3: \"a\" is not a URL: write http://host/path or /path"),
            ("/x\n\n/a 1z", "line 3: \"1z\": a sha256 is 64 hexadecimal digits; a space"),
            ("/a,5", "line 1: \"/a,5\" does not say what its columns are: if ',' separates"),
            ("/a?b=1;5\n/b;Home", "line 2: \"/b;Home\" does not say what its columns are"),
            ("referrer,url\n/r,none", "line 2: \"none\" is not a URL"),
            ("a\nb", "line 1: \"a\" is not a URL"),
            ("url;clicks\n/a;7\nTotal;7", "line 3: \"Total\" is not a URL"),
            ("url,clicks\n/a,b,7", "line 2: has 3 columns, but line 1 names 2: put a URL"),
            ("url,title\n/a,\"A\n/b,B", "line 2: a quote (\") is not closed"),
            ("\"/a\n/b", "line 1: a quote (\") is not closed"),
            ("/a\n/b#c", "line 2: url \"/b#c\" must be"),
        ];
        for (text, want) in rows {
            let error = parse_lines(text).unwrap_err();
            assert!(error.contains(want), "{text:?}: {error}");
        }
    }
}
