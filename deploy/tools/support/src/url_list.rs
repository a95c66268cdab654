//! The one reader for lists of URLs, behind `--manifest`, `--sitemap`, `--paths` and `--list`. A list
//! is a file, standard input or a URL, gzipped or not. Its content decides between the parsers:
//!
//! - [`sitemap`] XML · [`table`] lines and CSV · [`parsed`] their result
//!
//! # Invariants
//! - At most [`MAX_SITEMAPS`] sitemaps are read, each once, so cycles end.
//! - A sitemap from a server cannot refer to a local file.

mod parsed;
mod sitemap;
mod table;

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::time::Duration;

use meridian_config::text::{read_all_text, read_text_file};
use meridian_control_wire::seed::SeedUrl;
use meridian_report::client::error::ClientError;
use meridian_report::client::{Client, Document};
use url::Position;

use crate::error::CommandError;
use crate::output::print_notice;
use crate::url_list::parsed::{MAX_URLS, UrlList};

/// Max decompressed size of a list: the limit of the sitemap protocol.
const MAX_LIST_SIZE: u64 = 50 << 20;

/// Limit of nested sitemaps.
const MAX_SITEMAPS: usize = 1_000;

const MAX_REDIRECTS: usize = 10;

/// Timeout for one sitemap. Generous, because many sites generate their sitemap on each request.
const FETCH_TIMEOUT: Duration = Duration::from_secs(60);

/// A sitemap to read, and the server of the sitemap that refers to it.
#[derive(Debug)]
struct SitemapRef {
    name: String,
    server: Option<Client>,
}

/// The URLs of the list at `source`: a file, `-` or a URL. `ca` is a file with the CAs for `https`
/// servers. Prints the list's warnings.
pub async fn read_urls(source: &str, ca: Option<&Path>) -> Result<Vec<SeedUrl>, CommandError> {
    collect_urls(source, None, ca).await
}

/// Like [`read_urls`], for a list that must not be empty.
pub async fn read_pages(source: &str, ca: Option<&Path>) -> Result<Vec<SeedUrl>, CommandError> {
    require_urls(source, read_urls(source, ca).await?)
}

fn require_urls(source: &str, urls: Vec<SeedUrl>) -> Result<Vec<SeedUrl>, CommandError> {
    if urls.is_empty() {
        return Err(CommandError::Usage(format!("{source}: has no URLs")));
    }
    Ok(urls)
}

/// Parses one document.
pub fn parse_list(text: &str) -> Result<UrlList, String> {
    if text.trim_start().starts_with('<') {
        sitemap::parse_sitemap(text)
    } else {
        table::parse_lines(text)
    }
}

/// The pages of the sitemap at `path` of `server`. Nested sitemaps come from that server too, whatever host they name.
pub async fn read_pages_at(server: &Client, path: &str) -> Result<Vec<SeedUrl>, CommandError> {
    let server = server
        .clone()
        .with_timeout(FETCH_TIMEOUT)
        .with_max_size(usize::try_from(MAX_LIST_SIZE).unwrap_or(usize::MAX));
    require_urls(path, collect_urls(path, Some(&server), None).await?)
}

async fn collect_urls(
    source: &str,
    only_server: Option<&Client>,
    ca: Option<&Path>,
) -> Result<Vec<SeedUrl>, CommandError> {
    let mut pages = Vec::new();
    let mut seen = BTreeSet::new();
    let mut queue = VecDeque::from([SitemapRef { name: source.to_owned(), server: None }]);
    while let Some(SitemapRef { name, server }) = queue.pop_front() {
        if !seen.insert(name.clone()) {
            continue;
        }
        let invalid = |rule: String| CommandError::Usage(format!("{name}: {rule}"));
        let (text, server) = match only_server {
            Some(server) => (fetch_from(server, &name).await?, Some(server.clone())),
            None => load_text(&name, server, ca).await?,
        };
        let map = parse_list(&text).map_err(invalid)?;
        map.warnings.iter().for_each(|warning| print_notice(&format!("{name}: {warning}")));
        pages.extend(map.urls);
        for link in map.nested {
            let name = if link.contains("://") {
                link
            } else if server.is_none() {
                Path::new(&name).with_file_name(link).display().to_string()
            } else {
                return Err(invalid(format!("{link:?} must begin with http:// or https://")));
            };
            queue.push_back(SitemapRef { name, server: server.clone() });
        }
        if seen.len() + queue.len() > MAX_SITEMAPS || pages.len() > MAX_URLS {
            let rule = format!("has more than {MAX_SITEMAPS} nested sitemaps or {MAX_URLS} URLs");
            return Err(CommandError::Usage(format!("{source}: {rule}")));
        }
    }
    Ok(pages)
}

/// Fetches the path of `source` from `server`.
async fn fetch_from(server: &Client, source: &str) -> Result<String, CommandError> {
    let path = source.split_once("://").map_or(source, |(_, rest)| {
        rest.find('/').and_then(|start| rest.get(start..)).unwrap_or("/")
    });
    let (text, _) = follow_redirects(source, server.clone(), path, |_| Ok(server.clone())).await?;
    Ok(text)
}

/// Fetches `path`, and returns its text with the server that had it. `connect` gives the client for
/// the scheme and host of a redirect.
async fn follow_redirects(
    source: &str,
    mut client: Client,
    path: &str,
    connect: impl Fn(&str) -> Result<Client, ClientError>,
) -> Result<(String, Client), CommandError> {
    let invalid = |rule: String| CommandError::Usage(format!("{source}: {rule}"));
    let mut path = path.to_owned();
    for _ in 0..=MAX_REDIRECTS {
        let document = client.get_document(&path).await.map_err(|error| match error {
            ClientError::Tls { .. } => {
                CommandError::Failed(format!("{error} (for this command: --ca FILE)"))
            }
            error => error.into(),
        })?;
        let url = match document {
            Document::Body(bytes) => {
                return Ok((
                    read_all_text(&*bytes, MAX_LIST_SIZE)
                        .map_err(|error| invalid(error.to_string()))?,
                    client,
                ));
            }
            Document::Moved(url) => url,
        };
        if !matches!(url.scheme(), "http" | "https") {
            return Err(invalid("redirects to a URL that is neither http nor https".to_owned()));
        }
        if !client.is_server_of(&url) {
            client = connect(&url.origin().ascii_serialization())?;
        }
        url[Position::BeforePath..Position::AfterQuery].clone_into(&mut path);
    }
    Err(invalid(format!("has more than {MAX_REDIRECTS} redirects")))
}

/// Loads the text at `source`, and returns it with its server, if it has one. An `https://` sitemap
/// that an `http://` sitemap refers to is fetched from the latter's server, because one site serves
/// all of its sitemaps.
async fn load_text(
    source: &str,
    server: Option<Client>,
    ca: Option<&Path>,
) -> Result<(String, Option<Client>), CommandError> {
    let invalid = |error: &dyn std::fmt::Display| CommandError::Usage(format!("{source}: {error}"));
    let Some((scheme, rest)) = source.split_once("://") else {
        let read = match source {
            "-" => read_all_text(io::stdin(), MAX_LIST_SIZE),
            file => read_text_file(Path::new(file), MAX_LIST_SIZE),
        };
        return Ok((read.map_err(|error| invalid(&error))?, None));
    };
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let connect = |url: &str| -> Result<Client, ClientError> {
        let max_size = usize::try_from(MAX_LIST_SIZE).unwrap_or(usize::MAX);
        Ok(Client::for_site(url, ca)?.with_timeout(FETCH_TIMEOUT).with_max_size(max_size))
    };
    let client = match server {
        Some(server) if scheme == "https" && !server.is_https() => server.with_host(host),
        _ => connect(&format!("{scheme}://{host}"))?,
    };
    let path = if path.is_empty() { "/" } else { path };
    let (text, client) = follow_redirects(source, client, path, connect).await?;
    Ok((text, Some(client)))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::{parse_list, read_pages};
    use crate::scripted::{Reaction, Scripted};

    fn gzipped(bytes: &[u8]) -> Vec<u8> {
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        packed.write_all(bytes).unwrap();
        packed.finish().unwrap()
    }

    fn set(urls: &[&str]) -> String {
        let urls = urls.iter().map(|url| format!("<url><loc>{url}</loc></url>\n"));
        format!("<urlset>\n{}</urlset>", urls.collect::<String>())
    }

    fn index(maps: &[&str]) -> String {
        let maps = maps.iter().map(|map| format!("<sitemap><loc>{map}</loc></sitemap>"));
        format!("<sitemapindex>{}</sitemapindex>", maps.collect::<String>())
    }

    async fn found(place: &str) -> Result<Vec<String>, String> {
        let pages = read_pages(place, None).await.map_err(|error| error.to_string())?;
        Ok(pages.into_iter().map(|page| page.url).collect())
    }

    #[test]
    fn finds_pages_and_nested_sitemaps() {
        let text = r#"<?xml version="1.0" encoding="UTF-8"?>
            <urlset xmlns="http://www.sitemaps.org/schemas/sitemap/0.9"
                    xmlns:image="http://www.google.com/schemas/sitemap-image/1.1">
              <url><loc> http://h.example/a?b=1&amp;c=2 </loc><lastmod>2026-01-01</lastmod>
                <image:image><image:loc>http://h.example/i.png</image:loc></image:image></url>
              <!-- no page -->
              <url><loc>http://h.example/b</loc></url>
            </urlset>"#;
        let urls: Vec<String> =
            parse_list(text).unwrap().urls.into_iter().map(|page| page.url).collect();
        assert_eq!(urls, ["http://h.example/a?b=1&c=2", "http://h.example/b"]);
        assert_eq!(parse_list(&index(&["http://h/1.xml"])).unwrap().nested, ["http://h/1.xml"]);
    }

    #[tokio::test]
    async fn sitemaps_are_read_as_sites_write_them() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("sitemap.xml");
        let plain = set(&["http://h/caf\u{e9}?a=1&amp;b=2", "/c"]);
        let wide = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        let files = [
            plain.clone().into_bytes(),
            format!("\u{feff}{}", plain.replace('\n', "\r\n")).into_bytes(),
            wide(&format!("\u{feff}<?xml version=\"1.0\" encoding=\"utf-16\"?>{plain}")),
            gzipped(plain.as_bytes()),
            set(&["<![CDATA[http://h/caf\u{e9}?a=1&b=2]]>", "\n  /c\n"]).into_bytes(),
            set(&["http://h/caf&#xe9;?a=1&b=2", "/c"]).into_bytes(),
            plain.replace("<url", "<s:url").replace("</url", "</s:url").into_bytes(),
            "http://h/caf\u{e9}?a=1&b=2\n/c\n".into(),
        ];
        for bytes in files {
            std::fs::write(&file, &bytes).unwrap();
            let urls = found(file.to_str().unwrap()).await;
            let want = ["http://h/caf%C3%A9?a=1&b=2", "/c"].map(str::to_owned);
            assert_eq!(urls, Ok(want.to_vec()), "{}", String::from_utf8_lossy(&bytes));
        }
    }

    #[tokio::test]
    async fn an_index_may_name_empty_maps_and_files_of_its_folder() {
        let folder = tempfile::tempdir().unwrap();
        let files = [
            ("index.xml", index(&["none.xml", "bare.xml", "some.xml", "index.xml"])),
            ("none.xml", set(&[])),
            ("bare.xml", "<urlset/>".to_owned()),
            ("some.xml", set(&["/a"])),
        ];
        for (name, text) in files {
            std::fs::write(folder.path().join(name), text).unwrap();
        }
        let place = |name: &str| folder.path().join(name).display().to_string();
        assert_eq!(found(&place("index.xml")).await, Ok(vec!["/a".to_owned()]));
        let error = found(&place("none.xml")).await.unwrap_err();
        assert!(error.ends_with("none.xml: has no URLs"), "{error}");
    }

    #[tokio::test]
    async fn https_maps_come_from_the_server_of_the_index() {
        let maps = ["https://shop.example/1.xml.gz"];
        let answers = [index(&maps).into_bytes(), gzipped(set(&["/a"]).as_bytes())];
        let server = Scripted::start(answers.map(Reaction::Content)).await;
        let urls = found(&format!("{}/sitemap.xml", server.url())).await;
        assert_eq!(urls, Ok(vec!["/a".to_owned()]));
        let request = server.requests().remove(1);
        assert!(request.starts_with("GET /1.xml.gz HTTP/1.1\r\n"), "{request}");
        assert!(request.contains("host: shop.example\r\n"), "{request}");

        let server = Scripted::start([Reaction::Content(index(&["/etc/hosts"]).into())]).await;
        let error = found(server.url()).await.unwrap_err();
        assert!(error.contains("\"/etc/hosts\" must begin with http://"), "{error}");
    }

    #[test]
    fn errors_name_the_line_and_the_cause() {
        let rows = [
            (set(&["/a", "b.html"]), "line 3: \"b.html\" must begin with http:// or https://"),
            (set(&["/a", "//h/b"]), "line 3: \"//h/b\" must begin with http://"),
            (set(&["", "/a"]), "line 2: \"\" must begin with http://"),
            (set(&["www.shop.example/a"]), "line 2: \"www.shop.example/a\" must begin"),
            (set(&["/a"]).replace("</urlset>", ""), "ends within <urlset>: a part is missing"),
            ("<urlset>\n<url><loc>/a</url></urlset>".to_owned(), "line 2: is not XML"),
            ("<!doctype html><html><meta></html>".to_owned(), "is a web page, not a sitemap"),
            ("<rss><channel/></rss>".to_owned(), "is <rss>, but a sitemap is <urlset>"),
            ("not found".to_owned(), "line 1: \"not found\" is not a URL"),
        ];
        for (text, want) in rows {
            let error = parse_list(&text).unwrap_err();
            assert!(error.contains(want), "{text}: {error}");
        }
    }
}
