//! Sitemaps (sitemaps.org): finds their pages, and those of nested sitemaps.
//!
//! They may be XML in any declared encoding, or lists of URLs, gzipped or not.
//!
//! # Invariants
//! - It reads at most [`MAX_MAPS`] sitemaps, each once, so cycles end.
//! - A sitemap from a server never names a file of this machine.

use std::collections::{BTreeSet, VecDeque};
use std::path::Path;
use std::time::Duration;

use meridian_config::text::{read_all_text, read_text_file};
use meridian_control_wire::seed::SeedUrl;
use quick_xml::Reader;
use quick_xml::escape::resolve_predefined_entity;
use quick_xml::events::Event;

use crate::client::Client;
use crate::client::error::ClientError;
use crate::error::CommandError;
use crate::output::notice;
use crate::seed::manifest::{LONGEST_LIST, manifest};
use crate::typed;

/// Limit of nested sitemaps.
const MAX_MAPS: usize = 1_000;

/// Limit of pages: what the control plane takes by default.
const MAX_PAGES: usize = 500_000;

/// Time limit for one sitemap: many sites write it for each request.
const PATIENCE: Duration = Duration::from_secs(60);

/// The links in one document.
#[derive(Debug, Default)]
pub(crate) struct Map {
    pub(crate) pages: Vec<SeedUrl>,
    pub(crate) maps: Vec<String>,
    /// What may have been meant otherwise.
    remarks: Vec<String>,
}

/// A sitemap, and the server of the one that names it.
#[derive(Debug)]
struct Place {
    name: String,
    server: Option<Client>,
}

/// The pages of the sitemap at `place`: a file, or a URL. `ca`: a file with the authorities of `https` servers.
pub(crate) async fn pages(place: &str, ca: Option<&Path>) -> Result<Vec<SeedUrl>, CommandError> {
    collect_pages(place, None, ca).await
}

/// The pages of the sitemap at `path` of `server`. Nested sitemaps come from that server too, whatever host they name.
pub(crate) async fn read_pages_at(
    server: &Client,
    path: &str,
) -> Result<Vec<SeedUrl>, CommandError> {
    let server =
        server.clone().within(PATIENCE).up_to(usize::try_from(LONGEST_LIST).unwrap_or(usize::MAX));
    collect_pages(path, Some(&server), None).await
}

async fn collect_pages(
    place: &str,
    only_server: Option<&Client>,
    ca: Option<&Path>,
) -> Result<Vec<SeedUrl>, CommandError> {
    let (mut pages, mut seen) = (Vec::new(), BTreeSet::new());
    let mut next = VecDeque::from([Place { name: place.to_owned(), server: None }]);
    while let Some(Place { name, server }) = next.pop_front() {
        if !seen.insert(name.clone()) {
            continue;
        }
        let named = |rule: String| CommandError::Usage(format!("--sitemap {name}: {rule}"));
        let (text, server) = match only_server {
            Some(server) => (fetch_from(server, &name).await?, Some(server.clone())),
            None => fetched(&name, server, ca).await?,
        };
        let map = read(&text).map_err(named)?;
        map.remarks.iter().for_each(|remark| notice(&format!("--sitemap {name}: {remark}")));
        pages.extend(map.pages);
        for one in map.maps {
            let name = if one.contains("://") {
                one
            } else if server.is_none() {
                Path::new(&name).with_file_name(one).display().to_string()
            } else {
                return Err(named(format!("{one:?} must begin with http:// or https://")));
            };
            next.push_back(Place { name, server: server.clone() });
        }
        if seen.len() + next.len() > MAX_MAPS || pages.len() > MAX_PAGES {
            let rule = format!("has more than {MAX_MAPS} nested sitemaps or {MAX_PAGES} pages");
            return Err(CommandError::Usage(format!("--sitemap {place}: {rule}")));
        }
    }
    if pages.is_empty() {
        return Err(CommandError::Usage(format!("--sitemap {place}: lists no page")));
    }
    Ok(pages)
}

/// The text that `server` has for the path of `place`.
async fn fetch_from(server: &Client, place: &str) -> Result<String, CommandError> {
    let path = place.split_once("://").map_or(place, |(_, rest)| {
        rest.find('/').and_then(|start| rest.get(start..)).unwrap_or("/")
    });
    let bytes = server.bytes(path).await?;
    read_all_text(&*bytes, LONGEST_LIST)
        .map_err(|error| CommandError::Usage(format!("--sitemap {place}: {error}")))
}

/// The text at `place`, and its server, if it has one. An `https://` sitemap that one over `http` names is read
/// from the server of that one, because a site has all of them.
async fn fetched(
    place: &str,
    server: Option<Client>,
    ca: Option<&Path>,
) -> Result<(String, Option<Client>), CommandError> {
    let named =
        |error: &dyn std::fmt::Display| CommandError::Usage(format!("--sitemap {place}: {error}"));
    let Some((scheme, rest)) = place.split_once("://") else {
        let read = read_text_file(Path::new(place), LONGEST_LIST).map_err(|error| named(&error))?;
        return Ok((read, None));
    };
    let (host, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let client = match server {
        Some(server) if scheme == "https" && !server.is_https() => server.naming(host),
        _ => Client::of_site(&format!("{scheme}://{host}"), ca)?
            .within(PATIENCE)
            .up_to(usize::try_from(LONGEST_LIST).unwrap_or(usize::MAX)),
    };
    let bytes = client.bytes(if path.is_empty() { "/" } else { path }).await;
    let bytes = bytes.map_err(|error| match error {
        ClientError::Unproven { .. } => {
            CommandError::Failed(format!("{error} (for this command: --ca FILE)"))
        }
        error => error.into(),
    })?;
    Ok((read_all_text(&*bytes, LONGEST_LIST).map_err(|error| named(&error))?, Some(client)))
}

/// Reads the `<loc>` of every `<url>` and `<sitemap>`, or the lines of a plain list.
pub(crate) fn read(text: &str) -> Result<Map, String> {
    if !text.trim_start().starts_with('<') {
        let list = manifest(text)?;
        return Ok(Map { pages: list.urls, maps: Vec::new(), remarks: list.remarks });
    }
    let mut reader = Reader::from_str(text);
    reader.config_mut().allow_dangling_amp = true; // `&` in a URL is often not escaped
    reader.config_mut().expand_empty_elements = true;
    let mut open = Open::default();
    loop {
        let event = reader.read_event().map_err(|error| match open.root.as_str() {
            "html" | "HTML" => "is a web page, not a sitemap".to_owned(),
            _ => format!("line {}: is not XML: {error}", line_at(text, reader.error_position())),
        })?;
        match event {
            Event::Eof => return open.end(),
            event => open.take(&event, reader.buffer_position()).map_err(|(at, rule)| {
                format!("line {}: {rule}", line_at(text, at)) // counted only here, for speed
            })?,
        }
    }
}

/// The line of a position in `text`.
fn line_at(text: &str, position: u64) -> usize {
    let before = usize::try_from(position).ok().and_then(|end| text.as_bytes().get(..end));
    before.unwrap_or_default().iter().filter(|byte| **byte == b'\n').count() + 1
}

/// A document that is being read.
#[derive(Debug, Default)]
struct Open {
    map: Map,
    root: String,
    /// The open elements.
    within: Vec<String>,
    /// The content of an open `<loc>`, and where it begins.
    link: Option<(u64, String)>,
}

impl Open {
    /// Takes an event that ends at `position`.
    ///
    /// # Errors
    /// The rule that a URL breaks, and its position.
    fn take(&mut self, event: &Event<'_>, position: u64) -> Result<(), (u64, String)> {
        match (event, &mut self.link) {
            (Event::Start(element), _) => {
                let name = element.local_name().as_ref().to_owned();
                if name == "loc" {
                    self.link = Some((position, String::new()));
                }
                if self.within.is_empty() {
                    self.root.clone_from(&name);
                }
                self.within.push(name);
            }
            (Event::Text(part), Some((_, url))) => url.push_str(part),
            (Event::CData(part), Some((_, url))) => url.push_str(part),
            (Event::GeneralRef(name), Some((_, url))) => match name.resolve_char_ref() {
                Ok(Some(letter)) => url.push(letter),
                _ => match resolve_predefined_entity(name) {
                    Some(letter) => url.push_str(letter),
                    None => url.push_str(&format!("&{};", &**name)),
                },
            },
            (Event::End(_), _) => {
                self.within.pop();
                if let Some((at, url)) = self.link.take() {
                    self.add(url.trim()).map_err(|rule| (at, rule))?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Adds the `<loc>` of the innermost element. Those of images and videos do not count.
    fn add(&mut self, url: &str) -> Result<(), String> {
        match self.within.last().map(String::as_str) {
            Some("url") => {
                let is_path = url.starts_with('/') && !url.starts_with("//");
                if !is_path && !url.contains("://") {
                    return Err(format!("{url:?} must begin with http:// or https://"));
                }
                self.map.pages.push(SeedUrl::new(typed::url(url)?)?);
            }
            Some("sitemap") => self.map.maps.push(url.to_owned()),
            _ => {}
        }
        Ok(())
    }

    fn end(self) -> Result<Map, String> {
        let Self { map, root, within, .. } = self;
        let is_known = matches!(root.as_str(), "urlset" | "sitemapindex");
        match within.last() {
            Some(name) => Err(format!("ends within <{name}>: a part is missing")),
            None if is_known || !map.pages.is_empty() || !map.maps.is_empty() => Ok(map),
            None => Err(format!("is <{root}>, but a sitemap is <urlset> or <sitemapindex>")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::{pages, read};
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
        let pages = pages(place, None).await.map_err(|error| error.to_string())?;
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
            read(text).unwrap().pages.into_iter().map(|page| page.url).collect();
        assert_eq!(urls, ["http://h.example/a?b=1&c=2", "http://h.example/b"]);
        assert_eq!(read(&index(&["http://h/1.xml"])).unwrap().maps, ["http://h/1.xml"]);
    }

    #[tokio::test]
    async fn sitemaps_are_read_as_sites_write_them() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("sitemap.xml");
        let plain = set(&["http://h/caf\u{e9}?a=1&amp;b=2", "/c"]);
        let wide = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
        let latin = format!("<?xml version='1.0' encoding='ISO-8859-1'?>{plain}");
        let files = [
            plain.clone().into_bytes(),
            format!("\u{feff}{}", plain.replace('\n', "\r\n")).into_bytes(),
            latin.chars().map(|letter| u8::try_from(u32::from(letter)).unwrap()).collect(),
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
        assert!(error.ends_with("none.xml: lists no page"), "{error}");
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
            let error = read(&text).unwrap_err();
            assert!(error.contains(want), "{text}: {error}");
        }
    }
}
