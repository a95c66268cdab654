//! Lists of URLs, as people and programs save them.
//!
//! | line | means |
//! | --- | --- |
//! | `/a`, `http://host/a`, `host.example/a` | a URL |
//! | `/a SHA256 SIZE` | with the expected body |
//! | `SHA256  ./a b.png` | the output of `sha256sum` |
//! | `url;clicks`, then `/a;7` | a table with names of columns |
//! | `"/a","7"` | a table without names |
//!
//! # Invariants
//! - Without names or quotes, a comma or semicolon is a part of the URL, as it can be one.
//! - Only lines above the first URL are names or titles. Any other line without a URL is an error.

use meridian_config::rows::{Row, parse_rows, detect_separator};
use meridian_control_wire::seed::{Digest, SeedUrl};

use crate::typed;

/// Size limit of lists and sitemaps, unpacked; the largest that the sitemap protocol allows.
pub(super) const LONGEST_LIST: u64 = 50 << 20;

/// Names of the column with URLs, the most precise first.
const URLS: [&str; 14] = [
    "url", "urls", "pageurl", "fullurl", "loc", "link", "href", "address", "path", "pagepath",
    "uri", "page", "pages", "toppages",
];
const SUMS: [&str; 3] = ["sha256", "sha256sum", "digest"];
const SIZES: [&str; 4] = ["size", "bytes", "sizebytes", "length"];

/// Length limit of values in errors, in characters.
const SHOWN: usize = 60;

/// The URLs of a list.
#[derive(Debug, Default)]
pub(super) struct List {
    pub(super) urls: Vec<SeedUrl>,
    /// What may have been meant otherwise.
    pub(super) remarks: Vec<String>,
}

/// Reads a list. Ignores empty lines and lines that start with `#`.
pub(super) fn manifest(text: &str) -> Result<List, String> {
    let lines = (1..).zip(text.lines()).map(|(number, line)| (number, line.trim()));
    let lines: Vec<(usize, &str)> =
        lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).collect();
    let lines = match lines.as_slice() {
        [(1, first), rest @ ..] if first.starts_with("sep=") => rest, // written by Excel
        lines => lines,
    };
    let Some((above, all @ [(_, first), ..])) = lines
        .iter()
        .position(|(_, line)| is_entry(line) || has_url(line))
        .and_then(|at| lines.split_at_checked(at))
    else {
        let wrong = |(number, line): &(usize, &str)| format!("line {number}: {}", unlike(line));
        return lines.first().map_or_else(|| Ok(List::default()), |line| Err(wrong(line)));
    };
    let names = above.last().copied();
    let has = |mark: &u8| parse_rows(first, Some(*mark)).any(|row| row.cells.len() > 1);
    let mark = names.and_then(|(_, names)| detect_separator(names)).filter(has);
    if mark.is_some() || !is_entry(first) {
        let mark = mark.or_else(|| detect_separator(first));
        return table(text, mark, names.map_or(0, |(number, _)| number), all);
    }
    let read = |(number, line): &(usize, &str)| {
        entry(line).map_err(|rule| format!("line {number}: {rule}"))
    };
    let urls = all.iter().map(read).collect::<Result<_, _>>()?;
    Ok(List { urls, remarks: doubts(names, all) })
}

/// Whether `line` begins with a URL or a hash, without quotes.
fn is_entry(line: &str) -> bool {
    let first = line.split_whitespace().next().unwrap_or_default();
    is_url(first) || first.parse::<Digest>().is_ok()
}

/// Whether a column of `line` holds a whole URL or path.
fn has_url(line: &str) -> bool {
    parse_rows(line, detect_separator(line)).any(|row| row.cells.iter().any(|cell| is_whole(cell)))
}

fn is_whole(text: &str) -> bool {
    let scheme = text.split_once("://").map(|(scheme, _)| scheme);
    let is_scheme = |scheme: &str| scheme.bytes().all(|byte| byte.is_ascii_alphanumeric());
    text.starts_with('/') || scheme.is_some_and(is_scheme)
}

/// Whether `text` looks like a URL: whole, or with a dot or slash as in `about.html` and `img/a`.
fn is_url(text: &str) -> bool {
    let is_part = text.contains(['.', '/']) && text.contains(|c: char| c.is_ascii_alphabetic());
    is_whole(text) || is_part && !text.contains(['"', ' ', ',', ';', '|'])
}

fn unlike(text: &str) -> String {
    let text: String = text.chars().take(SHOWN).collect();
    format!("{text:?} is not a URL: write http://host/path or /path")
}

fn url(text: &str) -> Result<SeedUrl, String> {
    if is_url(text) { SeedUrl::new(typed::url(text)?) } else { Err(unlike(text)) }
}

/// Why a list without names of columns may have been meant as a table.
fn doubts(names: Option<(usize, &str)>, all: &[(usize, &str)]) -> Vec<String> {
    let is_name = |line: &str| parse_rows(line, None).any(|row| row.find_column(&URLS).is_some());
    let skipped = names.filter(|(_, line)| !is_name(line));
    let skipped =
        skipped.map(|(number, line)| format!("line {number} is read as a heading: {line}"));
    let mark = all.first().and_then(|(_, line)| detect_separator(line)).filter(|mark| *mark != b'\t');
    let is_in_all = |mark: &u8| all.iter().all(|(_, line)| line.as_bytes().contains(mark));
    let mark = mark.filter(|mark| all.len() > 1 && is_in_all(mark));
    let joined = mark.zip(all.first()).map(|(mark, (number, line))| {
        let mark = char::from(mark);
        format!(
            "line {number} is read as one URL: {line}; if '{mark}' separates columns, write their \
             names above: url{mark}clicks"
        )
    });
    skipped.into_iter().chain(joined).collect()
}

/// Reads a table whose names, if it has any, are in the line `names`.
fn table(
    text: &str,
    separator: Option<u8>,
    names: usize,
    lines: &[(usize, &str)],
) -> Result<List, String> {
    let begin = lines.first().map_or(0, |(number, _)| *number);
    let (mut header, mut columns, mut urls) = (None, None, Vec::new());
    for row in parse_rows(text, separator) {
        if row.line < begin {
            header = Some(row).filter(|row| row.line == names).or(header);
            continue;
        }
        let wrong = |rule: String| format!("line {}: {rule}", row.line);
        let named = |names: &[&str]| header.as_ref().and_then(|row: &Row| row.find_column(names));
        let column = *columns.get_or_insert_with(|| {
            let whole = |column: &usize| is_url(row.cell(*column));
            let first = row.cells.iter().position(|cell| is_whole(cell));
            named(&URLS).filter(whole).or(first).unwrap_or(0)
        });
        let width = row.cells.iter().rposition(|cell| !cell.is_empty()).map_or(0, |last| last + 1);
        if let Some(header) = header.as_ref().filter(|header| header.cells.len() < width) {
            let most = header.cells.len();
            let rule = format!("has {width} columns, but line {names} names {most}");
            return Err(wrong(format!("{rule}: put a URL with separators in quotes")));
        }
        if row.cell(column).is_empty() {
            continue; // such as the line with the total
        }
        let url = url(row.cell(column)).map_err(wrong)?;
        let cell = |names: &[&str]| named(names).map_or("", |column| row.cell(column));
        // Other programs write sizes in many ways; a URL is also complete without one.
        let (sha256, size) = (cell(&SUMS).parse().ok(), cell(&SIZES).parse().ok());
        urls.push(SeedUrl { sha256, size, ..url });
    }
    let title = header.filter(|header| header.find_column(&URLS).is_none());
    let title = title.map(|row| format!("line {} is read as names of columns", row.line));
    Ok(List { urls, remarks: title.into_iter().collect() })
}

fn entry(line: &str) -> Result<SeedUrl, String> {
    if let Some((sum, file)) = line.split_once([' ', '\t'])
        && let Ok(sha256) = sum.parse::<Digest>()
    {
        // The second space or star is the read mode of `sha256sum`.
        let file = file.trim_start_matches([' ', '*']);
        let path =
            file.strip_prefix("./").map_or_else(|| file.to_owned(), |rest| format!("/{rest}"));
        let path =
            if path.starts_with('/') || path.contains("://") { path } else { format!("/{path}") };
        return Ok(SeedUrl { sha256: Some(sha256), ..SeedUrl::new(escaped(&path))? });
    }
    let mut words = line.split_whitespace();
    let mut url = url(words.next().unwrap_or_default())?;
    for word in words {
        if let Ok(size) = word.parse() {
            url.size = Some(size);
        } else {
            url.sha256 = Some(word.parse().map_err(|rule| {
                format!("{word:?}: {rule}; a space within a URL is written %20")
            })?);
        }
    }
    Ok(url)
}

/// Converts a file name to a URL path.
fn escaped(path: &str) -> String {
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
    use super::manifest;

    fn urls(text: &str) -> Vec<String> {
        let list = manifest(text).unwrap_or_else(|error| panic!("{text:?}: {error}"));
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
            let found = manifest(&text).unwrap().urls.remove(0);
            assert_eq!((found.url.as_str(), found.size), (url, size), "{line}");
            assert_eq!(found.sha256.is_some(), hashed, "{line}");
        }
        assert!(manifest("# nothing\n").unwrap().urls.is_empty());
    }

    #[test]
    fn reads_lists_as_people_save_them() {
        let plain = ["/a?b=1,2", "http://h/b"];
        let texts = [
            "/a?b=1,2\r\nhttp://h/b\r\n",
            "  /a?b=1,2  \n\thttp://h/b\n",
            "URL\n/a?b=1,2\nhttp://h/b\n",
            "Pages of May\n\n/a?b=1,2\nhttp://h/b\n",
            "\"/a?b=1,2\"\n\"http://h/b\"\n",
            "url,clicks\n\"/a?b=1,2\",7\nhttp://h/b,8\n",
            "Top pages;Clicks\n/a?b=1,2;7\nhttp://h/b;8\n;15\n",
            "sep=;\nClicks;Page URL;Title\n7;/a?b=1,2;/A\n8;http://h/b;\"B; b\"\n",
            "Report 2026\n\nClicks\tSeite\n7\t/a?b=1,2\n8\thttp://h/b\n",
            "\"/a?b=1,2\";\"7\"\n\"http://h/b\";\"8\"\n",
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
        let full = manifest(&format!("path,size,sha256\n/a b,7,{sum}\n/c,7 KB,\n")).unwrap().urls;
        assert_eq!((full[0].url.as_str(), full[0].size), ("/a%20b", Some(7)));
        assert!(full[0].sha256.is_some() && full[1].size.is_none());
    }

    #[test]
    fn tells_what_may_have_been_meant_otherwise() {
        let rows = [
            ("/a;1\n/b;2", Some("line 1 is read as one URL: /a;1; if ';' separates columns")),
            ("/a;1\n/b", None),
            ("url;clicks\n/a;1", None),
            ("Seite;Klicks\n/a;1", Some("line 1 is read as names of columns")),
            ("about\n/contact", Some("line 1 is read as a heading: about")),
        ];
        for (text, want) in rows {
            let remarks = manifest(text).unwrap().remarks.join("\n");
            assert_eq!(want.is_some(), !remarks.is_empty(), "{text}: {remarks}");
            assert!(remarks.contains(want.unwrap_or_default()), "{text}: {remarks}");
        }
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        let rows = [
            ("/x\n\na", "line 3: \"a\" is not a URL: write http://host/path or /path"),
            ("/x\n\n/a 1z", "line 3: \"1z\": a sha256 is 64 hexadecimal digits; a space"),
            ("a\nb", "line 1: \"a\" is not a URL"),
            ("url;clicks\n/a;7\nTotal;7", "line 3: \"Total\" is not a URL"),
            ("url,clicks\n/a,b,7", "line 2: has 3 columns, but line 1 names 2: put a URL"),
            ("/a\n/b#c", "line 2: url \"/b#c\" must be"),
        ];
        for (text, want) in rows {
            let error = manifest(text).unwrap_err();
            assert!(error.contains(want), "{text:?}: {error}");
        }
    }
}
