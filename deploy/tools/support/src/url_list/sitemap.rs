//! Parses the XML of a sitemap (sitemaps.org), or of an index of sitemaps.

use meridian_config::rows::MAX_ROW_SIZE;
use meridian_control_wire::seed::SeedUrl;
use meridian_report::url_input;
use quick_xml::Reader;
use quick_xml::escape::resolve_predefined_entity;
use quick_xml::events::Event;

use crate::url_list::parsed::{MAX_URLS, UrlList};

/// Max open elements of XML. High enough to recognise a web page with unclosed ones.
const MAX_DEPTH: usize = 10_000;

/// Reads the `<loc>` of every `<url>` and `<sitemap>`.
pub(super) fn parse_sitemap(text: &str) -> Result<UrlList, String> {
    let mut reader = Reader::from_str(text);
    reader.config_mut().allow_dangling_amp = true; // `&` in a URL is often not escaped
    reader.config_mut().expand_empty_elements = true;
    let mut parser = SitemapParser::default();
    loop {
        let event = reader.read_event().map_err(|error| match parser.root.as_str() {
            "html" | "HTML" => "is a web page, not a sitemap".to_owned(),
            _ => format!("line {}: is not XML: {error}", line_at(text, reader.error_position())),
        })?;
        match event {
            Event::Eof => return parser.finish(),
            event => parser.on_event(&event, reader.buffer_position()).map_err(|(at, rule)| {
                format!("line {}: {rule}", line_at(text, at)) // lines are only counted on errors, for speed
            })?,
        }
    }
}

/// The line of a position in `text`.
fn line_at(text: &str, position: u64) -> usize {
    let before = usize::try_from(position).ok().and_then(|end| text.as_bytes().get(..end));
    before.unwrap_or_default().iter().filter(|byte| **byte == b'\n').count() + 1
}

/// The state of parsing one XML document.
#[derive(Debug, Default)]
struct SitemapParser {
    map: UrlList,
    root: String,
    /// The open elements.
    stack: Vec<String>,
    /// The content of an open `<loc>`, and where it begins.
    link: Option<(u64, String)>,
}

impl SitemapParser {
    /// Handles an XML event that ends at `position`.
    ///
    /// # Errors
    /// The position of an invalid URL, and the reason.
    fn on_event(&mut self, event: &Event<'_>, position: u64) -> Result<(), (u64, String)> {
        match (event, &mut self.link) {
            (Event::Start(_), _) if self.stack.len() >= MAX_DEPTH => {
                return Err((position, format!("must have at most {MAX_DEPTH} nested elements")));
            }
            (Event::Start(element), _) => {
                let name = element.local_name().as_ref().to_owned();
                if name == "loc" {
                    self.link = Some((position, String::new()));
                }
                if self.stack.is_empty() {
                    self.root.clone_from(&name);
                }
                self.stack.push(name);
            }
            (Event::Text(part), Some((_, url))) => url.push_str(part),
            (Event::CData(part), Some((_, url))) => url.push_str(part),
            (Event::GeneralRef(name), Some((_, url))) => match name.resolve_char_ref() {
                Ok(Some(c)) => url.push(c),
                _ => match resolve_predefined_entity(name) {
                    Some(c) => url.push_str(c),
                    None => url.push_str(&format!("&{};", &**name)),
                },
            },
            (Event::End(_), _) => {
                self.stack.pop();
                if let Some((at, url)) = self.link.take() {
                    self.add_loc(url.trim()).map_err(|rule| (at, rule))?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Adds the `<loc>` of the innermost element. Those of images and videos are ignored.
    fn add_loc(&mut self, url: &str) -> Result<(), String> {
        if url.len() > MAX_ROW_SIZE || self.map.urls.len() + self.map.nested.len() >= MAX_URLS {
            return Err(format!("must have at most {MAX_URLS} URLs, each of at most 1MiB"));
        }
        match self.stack.last().map(String::as_str) {
            Some("url") => {
                let is_path = url.starts_with('/') && !url.starts_with("//");
                if !is_path && !url.contains("://") {
                    return Err(format!("{url:?} must begin with http:// or https://"));
                }
                self.map.urls.push(SeedUrl::new(url_input::parse_url(url)?)?);
            }
            Some("sitemap") => self.map.nested.push(url.to_owned()),
            _ => {}
        }
        Ok(())
    }

    fn finish(self) -> Result<UrlList, String> {
        let Self { map, root, stack, .. } = self;
        let is_known = matches!(root.as_str(), "urlset" | "sitemapindex");
        match stack.last() {
            Some(name) => Err(format!("ends within <{name}>: a part is missing")),
            None if is_known || !map.urls.is_empty() || !map.nested.is_empty() => Ok(map),
            None => Err(format!("is <{root}>, but a sitemap is <urlset> or <sitemapindex>")),
        }
    }
}
