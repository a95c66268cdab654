//! The files of the console's pages: small, self-contained, without markup from texts, and each path that they
//! name is answered by a node or by the console.

use std::fs;
use std::io::Write as _;
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use meridian_tests::process::Process;
use serde_json::Value;

/// Of all files, gzipped. It leaves room for growth, and catches a library or an image that is added by mistake.
const MAX_SIZE: usize = 150_000;

/// What browsers read as markup or code: text from a cluster must not get there.
const MARKUP: [&str; 8] = [
    "innerHTML",
    "outerHTML =",
    "insertAdjacentHTML",
    "document.write",
    "createContextualFragment",
    "setHTML",
    "eval(",
    "new Function",
];

/// Paths of the origin's admin listener, which has no OpenAPI document, and what precedes those of nodes.
const OTHERS: [&str; 2] = ["/v1/faults", "/v1/nodes/{name}/{path}"];

/// The name and the text of each file.
fn files() -> Vec<(String, String)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/tools/console/web");
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap());
    entries
        .map(|entry| {
            let name = entry.file_name().into_string().unwrap();
            (name, fs::read_to_string(entry.path()).unwrap())
        })
        .collect()
}

/// URLs of other hosts in a text, without names of XML.
fn foreign(text: &str) -> Vec<&str> {
    let urls = text.match_indices("://").filter_map(|(at, _)| {
        let start = text[..at].rfind(|c: char| !c.is_ascii_alphabetic()).map_or(0, |at| at + 1);
        let rest = &text[start..];
        rest.split(['"', '\'', '`', ' ', ')', '<']).next()
    });
    // A scheme alone, or before what a visitor types, names no host.
    let names_host = |url: &&str| {
        let host = url.split_once("://").map_or("", |(_, host)| host);
        !host.is_empty() && !host.starts_with('$') && !host.starts_with("www.w3.org/")
    };
    urls.filter(names_host).collect()
}

/// The paths below `/v1/` in the strings of a module; what is computed becomes `{}`.
fn paths(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    for (at, _) in text.match_indices("v1/") {
        let before = text[..at].trim_end_matches('/');
        let Some(quote) = before.chars().next_back().filter(|c| "\"`".contains(*c)) else {
            continue;
        };
        let mut path = String::from("/");
        let mut depth = 0_usize;
        for letter in text[at..].chars() {
            match letter {
                '{' => depth += 1,
                '}' if depth == 1 => {
                    depth = 0;
                    path.push_str("{}");
                }
                '}' => depth = depth.saturating_sub(1),
                _ if depth > 0 || letter == '$' => {}
                '?' => break,
                letter if letter == quote => break,
                letter => path.push(letter),
            }
        }
        found.push(path);
    }
    found
}

/// Whether `path` is one of the `known` ones, whose parameters take any segment.
fn is_known(path: &str, known: &[String]) -> bool {
    let fits = |known: &String| {
        let (path, known): (Vec<_>, Vec<_>) =
            (path.split('/').collect(), known.split('/').collect());
        path.len() == known.len()
            && path.iter().zip(&known).all(|(one, known)| one == known || known.starts_with('{'))
    };
    known.iter().any(fits)
}

#[test]
fn the_pages_of_the_console_are_small_and_self_contained() {
    let files = files();
    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    files.iter().for_each(|(_, text)| gzip.write_all(text.as_bytes()).unwrap());
    let size = gzip.finish().unwrap().len();
    assert!(size <= MAX_SIZE, "{size} bytes, more than {MAX_SIZE}");
    for (name, text) in &files {
        assert_eq!(foreign(text), [""; 0], "{name} names another host");
        let markup: Vec<_> = MARKUP.iter().filter(|word| text.contains(**word)).collect();
        assert!(markup.is_empty(), "{name} makes markup or code of a text: {markup:?}");
    }
}

#[tokio::test]
async fn each_path_of_the_console_is_answered() {
    let mut known: Vec<String> = OTHERS.map(str::to_owned).to_vec();
    for role in ["control", "edge", "console"] {
        let document: Value =
            serde_json::from_str(&Process::run(&["api", role]).await.stdout).unwrap();
        known.extend(document["paths"].as_object().unwrap().keys().cloned());
    }
    let files = files();
    let named: Vec<_> = files
        .iter()
        .flat_map(|(name, text)| paths(text).into_iter().map(move |path| (name, path)))
        .collect();
    assert!(named.len() > 15, "the pages ask for more than {named:?}");
    let unknown: Vec<_> = named.iter().filter(|(_, path)| !is_known(path, &known)).collect();
    assert!(unknown.is_empty(), "no node answers {unknown:?}");
}

#[test]
fn finds_hosts_and_paths_in_modules() {
    assert_eq!(foreign("a \"https://x.example/y\" b"), ["https://x.example/y"]);
    let own = "\"http://www.w3.org/2000/svg\" `http://${typed}` text.includes(\"://\")";
    assert_eq!(foreign(own), [""; 0]);
    let text = "get(\"/v1/loads\"); at(name, `v1/purges/${encode({ a } ?? b)}`); `${at(x, \"v1/explain\")}?url=`; // v1/none";
    assert_eq!(paths(text), ["/v1/loads", "/v1/purges/{}", "/v1/explain"]);
    let known = ["/v1/purges/{id}".to_owned()];
    assert!(is_known("/v1/purges/{}", &known) && !is_known("/v1/purge/{}", &known));
}
