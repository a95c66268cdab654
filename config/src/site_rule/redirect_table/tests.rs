//! Tables as people, spreadsheets and plugins write them.

use proptest::prelude::*;
use proptest::sample::select;
use serde_json::json;

use super::RedirectTable;
use crate::edge::site_json::{site_from_json, stored_site_from_json, to_stored_site};
use crate::load::parse_site;
use crate::text::read_all_text;
use crate::violation::KeyPath;

const REDIRECTION: &str = "source,target,regex,code,type,hits,title,status\n\
    \"/a\",\"/b\",0,301,\"url\",302,\"\",\"active\"\n\"/c\",\"/d\",0,307,\"url\",0,\"\",\"disabled\"\n";

fn format_entries(table: &RedirectTable) -> String {
    let entries = table.list_entries().map(|one| format!("{} {} {}", one.from, one.to, one.status));
    entries.collect::<Vec<_>>().join("; ")
}

fn read(text: &str) -> Result<String, String> {
    let table = RedirectTable::parse_sheet(text)?;
    // Other nodes get the stored form.
    assert_eq!(RedirectTable::parse_sheet(&table.to_string()).as_ref(), Ok(&table), "{text}");
    Ok(format_entries(&table))
}

#[test]
fn reads_tables_as_people_save_them() {
    let rows = [
        ("/a,/b", "/a /b 302"),
        ("# old shop\n\n/a ; /b ; 301\r\n", "/a /b 301"),
        ("# old,\"shop\n/a,/b\n/c,/d", "/a /b 302; /c /d 302"),
        ("sep=;\nVon;Nach\n/a;/b", "/a /b 302"),
        ("Neu;Alt;Art\n/b;/a;301", "/a /b 301"),
        ("Hits\tTarget URL\tSource URL\tCode\n9\t/b\t/a\t308", "/a /b 308"),
        ("from,to,Redirect Type\n/a,/b,301", "/a /b 301"),
        ("from,to,HTTP Status\n/a,/b,301 Moved Permanently", "/a /b 301"),
        ("from,to,type\n/a,/b,Permanent", "/a /b 301"),
        ("from,to\n/a,/b,301", "/a /b 301"),
        ("New.url,Old.url\n/b,/a", "/a /b 302"),
        ("from,to,hits\n/a,/b,301", "/a /b 302"),
        ("from,to,Content type\n/a,/b,page", "/a /b 302"),
        ("from,to\n/a,/b,moved in May", "/a /b 302"),
        ("New page,Old page\n/b,/a", "/a /b 302"),
        ("URL,Old URL\n/b,/a", "/a /b 302"),
        ("Old title,Old page,newPage\nA,/a,/b", "/a /b 302"),
        ("Redirect from,Redirect to\n/a,/b", "/a /b 302"),
        ("Redirects, May\nSite;https://a.example\n\nfrom;to\n/a;/b", "/a /b 302"),
        ("Redirects\n/a,/b", "/a /b 302"),
        ("old.example/,https://shop.example/,308", "old.example/ https://shop.example/ 308"),
        ("from,to\n/a, \"/map?at=48.1,11.5\"", "/a /map?at=48.1,11.5 302"),
        ("\"/a,b?c=1\",/é x#top", "/a,b?c=1 /%C3%A9%20x#top 302"),
        (
            "HTTP://Bücher.example:80,https://b.example:8443",
            "xn--bcher-kva.example/ https://b.example:8443/ 302",
        ),
        ("/a,/b,301.0", "/a /b 301"),
        ("/a\u{200b},\u{a0}/b", "/a /b 302"),
        (REDIRECTION, "/a /b 301"),
        ("/a,/a?v=2", "/a /a?v=2 302"),
        ("http://h/a,https://h/a", "h/a https://h/a 302"),
        ("/::marker,/css/::marker", "/::marker /css/::marker 302"),
        ("/:),/smileys/:)", "/:) /smileys/:) 302"),
        ("/:hover,/css/%3Ahover", "/:hover /css/%3Ahover 302"),
        ("from,to", ""),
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
        ("about,contact", "line 1 must have a path such as /a"),
        ("a.html,b.html\n/c,/d", "line 1 must have a path such as /a"),
        ("about,/b\n/c,/d", "line 1 must have a path such as /a"),
        ("/a,/b\n#N/A,/d", "line 2 has * or #"),
        ("/a,/b,200", "line 1 must have the status"),
        ("from,to,Redirect type\n/a,/b,forever", "line 2 must have the status"),
        ("source,destination,permanent\n/a,/b,true", "line 2 must have the status"),
        ("/a,//other.example", "as its target"),
        ("/a,javascript://x", "as its target"),
        ("a/b,/b", "as its source"),
        ("index.php/a,/b", "as its source"),
        ("\u{201c}/a\u{201d},/b", "is not the quote of a keyboard"),
        ("/a/*,/b", "use redirect"),
        ("/a/:id,/b/:id", "use redirect"),
        ("/a,/b,301,x", "more than three columns"),
        ("from,to\n/a,/map?at=48.1,11.5", "line 2 has 3 columns, but line 1 names 2"),
        ("from,to,note\n/a,/b,a b,301", "line 2 has 4 columns, but line 1 names 3"),
        ("from,to,status\n/a,/b,301,regex", "line 2 has 4 columns, but line 1 names 3"),
        ("from,to,status\no.example/a,https://s.example/,301,FALSE,TRUE", "Bulk Redirects"),
        ("from,to,status,,\no.example/a,https://s.example/,,,1", "Bulk Redirects"),
        ("from,to\no.example/a,https://s.example/,301,FALSE", "Bulk Redirects"),
        ("URL,Source file,Target\n/a,/x,/b", "column A or B may be the source"),
        ("/a,/map?at=48.1,11.5", "put a URL with the separator in quotes"),
        ("/a,/b\n/c,\"/d\n/e,/f", "line 2: a quote (\") is not closed"),
        ("from,to,note\n/a,/b,\"\n/c,/d,\"", "line 2 continues in the next line"),
        ("/a,/b # moved", "line 1 has a comment after its target"),
        ("/a,/b;301", "use one separator"),
        ("/a,/b;;", "use one separator"),
        ("New redirects, May\n/a,/b", "line 1 has no column of sources"),
        ("Old page,Old link,to\n/a,/b,/c", "column A or B may be the source"),
        (&REDIRECTION.replace("0,301", "1,301"), "line 2 is not an exact redirect"),
        (&REDIRECTION.replace("\"url\"", "\"pass\""), "according to column E"),
        (&REDIRECTION.replace("/b", "/unknown"), "line 2 has conditions"),
        ("/a,/b\n\n/a,/c", "line 3 has the same source as line 1"),
        ("/é,/b\n/%c3%a9,/c", "line 2 has the same source as line 1"),
    ];
    for (text, want) in rows {
        let error = read(text).expect_err(text);
        assert!(error.contains(want), "{text}: {error}");
    }
}

#[test]
fn reads_bulk_redirects_of_cloudflare() {
    let heading = "source_url,target_url,status_code,preserve_query_string,include_subdomains,\
                   subpath_matching,preserve_path_suffix\n";
    let rows = [
        ("/b,301,TRUE,FALSE,FALSE,FALSE", Ok("/b 301")),
        ("/b,302,FALSE,FALSE,FALSE,TRUE", Ok("/b? 302")),
        ("/b#top,,,,,", Ok("/b?#top 301")),
        ("/b?c,308,false", Ok("/b?c 308")),
        ("/b,,WAHR,FALSCH", Ok("/b 301")),
        ("/b,,1\nx.example,http://y.example", Ok("/b 301; x.example/ http://y.example/? 301")),
        ("/b,,1\nhttp://x/,https://x/", Ok("/b 301; x/ https://x/ 301")),
        ("/b,301,TRUE,TRUE,FALSE,FALSE", Err("sets include_subdomains in column E")),
        ("/b,301,,,TRUE,TRUE", Err("sets subpath_matching in column F")),
        ("/b,,1\n/c,/d,,ture", Err("TRUE or FALSE as preserve_query_string in column D")),
    ];
    for above in ["", heading] {
        for (rest, want) in rows {
            let text = format!("{above}old.example/a,https://shop.example{rest}");
            match want {
                Ok(want) => {
                    assert_eq!(read(&text), Ok(format!("old.example/a https://shop.example{want}")))
                }
                Err(want) => assert!(read(&text).unwrap_err().contains(want), "{text}"),
            }
        }
    }
    let reordered = "Subpath matching;Source;Target;Preserve query string\nFALSE;/a;/b;FALSE";
    let want = "1 redirect, from column B to column C, all 301; Cloudflare's Bulk Redirects, \
                1 without the request's query; heading in line 1";
    assert_eq!(RedirectTable::parse_sheet(reordered).unwrap().summarize(), Ok(want));
    // Without hosts, the column may as well mean "enabled".
    assert!(read("/a,/b,301,FALSE").unwrap_err().contains("more than three columns"));
}

#[test]
fn rejects_a_loop_at_a_host_of_the_site() {
    let table = "/a,http://shop.example/b\n/b,http://shop.example/a";
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("r.csv"), table).unwrap();
    let rows = [
        ("shop.example", "", true),
        ("shop.example", "when.host = ['*.example']", true),
        ("shop.example", "when.host = ['old.example']", false),
        ("shop.example", "unless.host = ['shop.example']", false),
        ("shop.example", "[[rule]]\nredirects = '/b,/c'", false),
        ("other.example", "", false),
    ];
    for key in ["redirects_file = 'r.csv'".to_owned(), format!("redirects = {table:?}")] {
        for (host, more, is_loop) in rows {
            let head = format!("hosts = ['old.example', '{host}']\norigin = 'http://o.example'");
            let text = format!("{head}\n[[rule]]\n{key}\n{more}");
            let error = parse_site(&text, &folder.path().join("site.toml")).err();
            let want = "line 1 leads to a redirect loop at shop.example";
            let found = error.map(|error| error.to_string().contains(want));
            assert_eq!(found, is_loop.then_some(true), "{text}");
        }
    }
    let stored = build_site("/a,https://h.example/b\n/b,/a");
    assert!(site_from_json("s", &stored).is_err() && stored_site_from_json("s", &stored).is_ok());
}

#[test]
fn finds_loops_in_every_spelling() {
    let tables = [
        "/a,/a",
        "/a,/%61",
        "/a,/b\n/b,/a",
        "/a,/b#top\n/b,/a",
        "/a,/b?x=1\n/b,/a",
        "/a,/x/../b\n/b,/a",
        "/é,/b\n/b,/%c3%a9",
        "h.example/a,/b\nh.example/b,/a",
        "http://h.example/a,https://H.example:443/b\n/b,/a",
    ];
    for text in tables {
        assert_eq!(read(text).unwrap_err(), "line 1 leads to a redirect loop", "{text}");
    }
}

#[test]
fn says_what_it_understood() {
    let rows = (0..1_204).map(|n| format!("/a{n},x,/b{n},{}\n", if n < 4 { "" } else { "301" }));
    let large = format!("Shop\nfrom,note,to,status\n{}", rows.collect::<String>());
    let tables = [
        ("/a,/b", "1 redirect, from column A to column B, all 302"),
        ("", "0 redirects"),
        (
            &large,
            "1,204 redirects, from column A to column C, 1,200 of them 301 and 4 of them 302; \
             heading in line 2; ignored: column B \"note\", 1 title row",
        ),
        (
            REDIRECTION,
            "1 redirect, from column A to column B, all 301; heading in line 1; ignored: \
             column F \"hits\", column G \"title\", 1 disabled row",
        ),
    ];
    for (text, want) in tables {
        assert_eq!(RedirectTable::parse_sheet(text).unwrap().summarize(), Ok(want));
    }
}

fn build_site(table: &str) -> serde_json::Value {
    json!({"hosts": ["h.example"], "origins": ["o"], "rule": [{"name": "r", "redirects": table}]})
}

#[test]
fn warns_of_what_may_have_been_meant_otherwise() {
    let rows = [
        ("Mistä,Minne\n/a,/b", Some("line 1 is read as a heading with unknown names")),
        ("from,to,note\n/a,/map?at=1,2\n/c,/d", Some("line 2 has a query that is read as ending")),
        ("from,to,hits\n/a,/map?at=1,2\n/c,/d,3", None),
        ("/cafe\u{301},/b", Some("line 1 has an accent as a separate character")),
        ("/a,https://h.example:81/b\n/b,/a", Some("if this rule also applies to h.example:81")),
        ("/a,https://h.example/b\n/b,https://other.example/a", None),
        ("o.example/a,https://s.example/?b,301,TRUE", Some("the query of its target is sent")),
        ("/a,https://other.example/b\n/b,/a", None),
    ];
    for (text, want) in rows {
        let site = site_from_json("s", &build_site(text)).unwrap();
        let found = site.warnings(&KeyPath::root("s"));
        assert_eq!(found.len(), usize::from(want.is_some()), "{text}: {found:?}");
        assert!(found.iter().all(|one| one.rule.contains(want.unwrap())), "{text}: {found:?}");
    }
}

#[test]
fn tables_that_a_release_stored_still_load() {
    let mut value = build_site("/a,/b#top\n/b,/a\n/c,/d");
    value["preset"] = json!("wordpress");
    assert!(site_from_json("s", &value).unwrap_err().to_string().contains("redirect loop"));
    let site = stored_site_from_json("s", &value).unwrap();
    let table = site.rule.last().unwrap().redirects.as_ref().unwrap();
    assert_eq!(format_entries(table), "/a /b#top 302; /b /a 302; /c /d 302");
    assert!(site.rule.len() > 1, "the preset still applies");
    let warnings = site.warnings(&KeyPath::root("s"));
    assert!(warnings.iter().any(|warning| warning.rule.contains("redirect loop")));
}

#[test]
fn tables_are_rewritten_only_if_a_release_would_misread_them() {
    let plain = "# shop\nVon;Nach\n/a;/b;301\n";
    let rows = [(plain, plain), ("New page,Old page\n/b,/a", "from,to,status\n/a,/b,302\n")];
    for (text, want) in rows {
        let site = build_site(text);
        let stored = to_stored_site(&site, &site_from_json("shop", &site).unwrap());
        assert_eq!(stored["rule"][0]["redirects"], want);
    }
}

/// One way to save a table.
#[derive(Debug, Clone)]
struct Form {
    /// The names of source, target, status and a column of notes. Without them, no notes.
    names: Option<[&'static str; 4]>,
    order: Vec<usize>,
    separator: &'static str,
    padding: &'static str,
    quotes_all: bool,
    above: &'static str,
    between: &'static str,
    line_end: &'static str,
    encoding: u8,
}

fn generate_form() -> impl Strategy<Value = Form> {
    let names = [
        select(&["from", "Old page", "SOURCE_URL", "Redirect from", "Alte Adresse"][..]),
        select(&["to", "New page", "targetUrl", "Destination", "Ziel"][..]),
        select(&["status", "Redirect Type", "HTTP Status", "Weiterleitung"][..]),
        select(&["note", "Old title", "Hits"][..]),
    ];
    let form = (
        prop::option::weighted(0.8, names),
        Just(vec![0, 1, 2, 3]).prop_shuffle(),
        select(&[",", ";", "\t", "|"][..]),
        select(&["", " ", "\u{a0}"][..]),
        any::<bool>(),
        select(&["", "Redirects\n\n", "# it's \"old,\"new\n", "sep=SEP\n", "ShopSEPSEP\n"][..]),
        select(&["", "\n", "SEPSEP\n", "# a,\"b\n", " \n"][..]),
        select(&["\n", "\r\n", "\r"][..]),
        0..4_u8,
    );
    form.prop_map(
        |(names, order, separator, padding, quotes_all, above, between, line_end, encoding)| Form {
            names,
            order: if names.is_some() { order } else { vec![0, 1, 2] },
            separator,
            padding,
            quotes_all,
            above,
            between,
            line_end,
            encoding,
        },
    )
}

fn save_table(rows: &[[&str; 4]], form: &Form) -> Vec<u8> {
    let format_cell = |cell: &str| {
        let needs_quotes = form.quotes_all || cell.contains([',', ';', '"']);
        let quoted = format!("\"{}\"", cell.replace('"', "\"\""));
        format!("{0}{1}{0}", form.padding, if needs_quotes { &quoted } else { cell })
    };
    let mut text = form.above.to_owned();
    for row in form.names.iter().chain(rows) {
        let cells: Vec<String> = form.order.iter().map(|index| format_cell(row[*index])).collect();
        text += &format!("{}\n{}", cells.join("SEP"), form.between);
    }
    let text = text.replace("SEP", form.separator).replace('\n', form.line_end);
    let marked = format!("\u{feff}{text}");
    match form.encoding {
        0 => text.into_bytes(),
        1 => marked.into_bytes(),
        2 => marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        _ => marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    }
}

proptest! {
    #[test]
    fn a_table_reads_alike_in_every_form(form in generate_form(), count in 1..=4_usize) {
        let rows = [
            ["/about.html", "/map?at=48.1,11.5", "301", "About, \"us\""],
            ["old.example/café", "https://shop.example/#top", "308", ""],
            ["/p?id=1;2", "/p", "", "7"],
            ["https://a.example/a b", "/c", "307.0", "x"],
        ];
        let want = [
            "/about.html /map?at=48.1,11.5 301",
            "old.example/caf%C3%A9 https://shop.example/#top 308",
            "/p?id=1;2 /p 302",
            "a.example/a%20b /c 307",
        ];
        let text = read_all_text(save_table(&rows[..count], &form).as_slice(), 9_999).unwrap();
        prop_assert_eq!(read(&text), Ok(want[..count].join("; ")), "{}", text);
    }

    #[test]
    fn a_stray_quote_hides_no_row(offset in 0..60_usize, other in 0..60_usize) {
        let mut text = "from,to,note\n/a,/b,one\n# moved,2\n/c,/d,two\n/e,/f,three\n/g,/h,four".to_owned();
        text.insert(offset, '"');
        text.insert(other, '"');
        if let Ok(table) = RedirectTable::parse_sheet(&text) {
            prop_assert_eq!(table.list_entries().count(), 4, "{}", text);
        }
    }
}
