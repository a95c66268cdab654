//! What a desktop browser requests for a page or a style sheet: only the elements in
//! `Page::read_element` load anything. [`crate::references`] lists all that any browser might need.
//!
//! `tests/cluster/visitor_loads` has a page with every kind of element, and Chromium's requests.
//!
//! Absent on purpose: what scripts request, and the fonts and images of style sheets, since only
//! running and laying out a page would show them. Lazy images load, as for a visitor who scrolls.

use cssparser::{Parser, Token as CssToken};
use html5gum::{DefaultEmitter, StartTag, Token, Tokenizer};

use crate::css;
use crate::html::join_base;
use crate::references::{Reference, add_reference};
use crate::screen::{matches_media, select_image};
use crate::url_ref::UrlRef;

/// Browsers request it for a page that names no icon.
pub const FAVICON: &str = "/favicon.ico";

/// The values of `as` for which a `preload` is fetched.
const PRELOADS: [&str; 6] = ["script", "style", "font", "image", "fetch", "track"];
/// The subtypes of `image/` that a `<picture>` may select.
const IMAGE_TYPES: [&str; 9] =
    ["avif", "webp", "jxl", "jpeg", "jpg", "png", "apng", "gif", "svg+xml"];
/// Max depth of `srcdoc` within `srcdoc`.
const MAX_INLINE_FRAMES: usize = 4;

/// How a document is used.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Document {
    /// The HTML of a tab.
    Page,
    /// HTML within another page. It has no icon.
    Frame,
    /// A style sheet.
    Styles,
}

/// What a browser loads for the response at `path`, and the links that a visitor can follow.
pub fn list_requests(document: Document, path: &str, text: &str) -> Vec<Reference> {
    let mut page = Page { base: path.to_owned(), ..Page::default() };
    if document == Document::Styles {
        page.read_imports(text);
    } else {
        page.read_html(text);
    }
    if document == Document::Page {
        let favicon = Reference {
            base: path.to_owned(),
            url: FAVICON.to_owned(),
            is_link: false,
            is_nofollow: false,
        };
        page.references.push(page.icon.take().map_or(favicon, |(_, icon)| icon));
    }
    page.references
}

struct Element(StartTag<()>);

impl Element {
    fn has(&self, name: &str) -> bool {
        self.0.attributes.contains_key(name.as_bytes())
    }

    /// Empty if the attribute is absent.
    fn get(&self, name: &str) -> &str {
        let value = self.0.attributes.get(name.as_bytes());
        value.and_then(|value| str::from_utf8(value).ok()).unwrap_or_default().trim()
    }

    fn has_word(&self, name: &str, word: &str) -> bool {
        self.get(name).split_ascii_whitespace().any(|found| found.eq_ignore_ascii_case(word))
    }

    /// Its `type`, in lower case and without parameters.
    fn read_type(&self) -> String {
        self.get("type").split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
    }

    /// The URL of an SVG element.
    fn get_href(&self) -> &str {
        self.get(if self.has("href") { "href" } else { "xlink:href" })
    }

    fn is_executed(&self) -> bool {
        let kind = self.read_type();
        let is_classic = kind.is_empty() || kind.ends_with("/javascript");
        kind == "module" || is_classic && !self.has("nomodule")
    }

    /// Whether its `media` and `type` let a `<source>` or a preload apply to an image.
    fn is_usable_image(&self) -> bool {
        let kind = self.read_type();
        let is_known = IMAGE_TYPES.contains(&kind.trim_start_matches("image/"));
        (kind.is_empty() || is_known) && matches_media(self.get("media"))
    }
}

/// The open element that chooses one of its `<source>` children.
#[derive(Default)]
enum Chooser {
    #[default]
    None,
    /// A `<picture>`, with the URL of its first usable source.
    Picture(Option<String>),
    /// A `<video>` or `<audio>` that still needs a source.
    Player,
}

#[derive(Default)]
struct Page {
    base: String,
    has_base: bool,
    references: Vec<Reference>,
    /// The best icon so far, and whether it has the size for a tab.
    icon: Option<(bool, Reference)>,
    chooser: Chooser,
    /// The number of `srcdoc` attributes around this document.
    depth: usize,
}

impl Page {
    fn read_html(&mut self, text: &str) {
        let mut emitter = DefaultEmitter::default();
        // The content of `<script>`, `<noscript>`, `<iframe>` and the like is text.
        emitter.naively_switch_states(true);
        let mut open_templates = 0_usize;
        let mut is_in_style = false;
        for token in Tokenizer::new_with_emitter(text, emitter).flatten() {
            let follows_style = std::mem::take(&mut is_in_style);
            match token {
                Token::StartTag(tag) => {
                    let element = Element(tag);
                    let name = element.0.name.as_slice();
                    if name == b"template" {
                        let is_inert = open_templates > 0 || !element.has("shadowrootmode");
                        open_templates += usize::from(is_inert);
                    } else if open_templates == 0 {
                        is_in_style = name == b"style";
                        self.read_element(&element);
                        self.read_style_attribute(&element);
                    }
                }
                Token::EndTag(tag) => match tag.name.as_slice() {
                    b"template" => open_templates = open_templates.saturating_sub(1),
                    b"picture" | b"video" | b"audio" => self.chooser = Chooser::None,
                    _ => {}
                },
                Token::String(text) if follows_style => {
                    self.read_imports(&String::from_utf8_lossy(&text));
                }
                _ => {}
            }
        }
    }

    /// The elements that load.
    fn read_element(&mut self, element: &Element) {
        let src = element.get("src");
        match element.0.name.as_slice() {
            b"base" if element.has("href") && !self.has_base => {
                self.base = join_base(&self.base, element.get("href"));
                self.has_base = true;
            }
            b"a" | b"area" if !element.has_word("rel", "nofollow") => {
                self.add_reference(element.get_href(), true);
            }
            b"link" => self.read_link(element),
            b"script" if element.is_executed() => self.load(src),
            b"picture" => self.chooser = Chooser::Picture(None),
            b"source" => self.read_source(element),
            b"img" => match std::mem::take(&mut self.chooser) {
                Chooser::Picture(Some(url)) => self.load(&url),
                _ => self.load(select_image(src, element.get("srcset"), element.get("sizes"))),
            },
            b"video" | b"audio" => {
                self.load(element.get("poster"));
                if element.has("autoplay") || !element.has_word("preload", "none") {
                    self.load(src);
                    self.chooser = if src.is_empty() { Chooser::Player } else { Chooser::None };
                }
            }
            b"track" if element.has("default") => self.load(src),
            b"input" if element.read_type() == "image" => self.load(src),
            b"iframe" if element.has("srcdoc") => self.read_inline_frame(element.get("srcdoc")),
            b"iframe" | b"frame" | b"embed" => self.load(src),
            b"object" => self.load(element.get("data")),
            b"image" | b"use" | b"feimage" => self.load(element.get_href()),
            b"body" | b"table" | b"td" | b"th" => self.load(element.get("background")),
            _ => {}
        }
    }

    fn read_link(&mut self, link: &Element) {
        let href = link.get("href");
        let has_rel = |word| link.has_word("rel", word);
        let is_css = matches!(link.read_type().as_str(), "" | "text/css");
        let is_styles = has_rel("stylesheet") && is_css && !link.has("disabled");
        if is_styles || has_rel("modulepreload") || has_rel("prefetch") {
            self.load(href);
        } else if has_rel("preload") && link.has_word("as", "image") {
            if link.is_usable_image() {
                self.load(select_image(href, link.get("imagesrcset"), link.get("imagesizes")));
            }
        } else if has_rel("preload") {
            let has_destination = PRELOADS.iter().any(|kind| link.has_word("as", kind));
            if has_destination && matches_media(link.get("media")) {
                self.load(href);
            }
        } else if has_rel("icon") && !href.is_empty() && matches_media(link.get("media")) {
            let fits = ["any", "16x16", "32x32"].iter().any(|size| link.has_word("sizes", size));
            if self.icon.as_ref().is_none_or(|(has_fit, _)| fits && !has_fit) {
                let url = href.to_owned();
                self.icon = Some((
                    fits,
                    Reference { base: self.base.clone(), url, is_link: false, is_nofollow: false },
                ));
            }
        }
    }

    fn read_source(&mut self, source: &Element) {
        match self.chooser {
            Chooser::Picture(None) if source.has("srcset") && source.is_usable_image() => {
                let url = select_image("", source.get("srcset"), source.get("sizes"));
                self.chooser = Chooser::Picture(Some(url.to_owned()));
            }
            Chooser::Player if source.has("src") && matches_media(source.get("media")) => {
                self.load(source.get("src"));
                self.chooser = Chooser::None;
            }
            _ => {}
        }
    }

    fn read_inline_frame(&mut self, html: &str) {
        if self.depth < MAX_INLINE_FRAMES {
            let mut frame =
                Self { base: self.base.clone(), depth: self.depth + 1, ..Self::default() };
            frame.read_html(html);
            for found in frame.references.iter().filter(|found| !found.is_link) {
                add_reference(&mut self.references, &found.base, &found.url, false);
            }
        }
    }

    /// Loads the images in the `style` of a visible element.
    fn read_style_attribute(&mut self, element: &Element) {
        let style = element.get("style");
        if element.has("hidden") || style.replace(' ', "").contains("display:none") {
            return;
        }
        let mut urls = Vec::new();
        css::rewrite(&self.base, style, &mut |found: UrlRef<'_>| {
            urls.push(found.url.to_owned());
            None
        });
        // Load only the first image of an `image-set`: the others are for denser screens.
        let count = if style.contains("image-set(") { 1 } else { urls.len() };
        urls.iter().take(count).for_each(|url| self.load(url));
    }

    /// Loads the `@import` rules of a style sheet, which only take effect before its first block.
    fn read_imports(&mut self, text: &str) {
        let mut parser = Parser::new(text);
        while let Ok(token) = parser.next().cloned() {
            match token {
                CssToken::CurlyBracketBlock => return,
                CssToken::AtKeyword(name) if name.eq_ignore_ascii_case("import") => {
                    if let Ok(url) = parser.expect_url_or_string() {
                        self.load(&url);
                    }
                }
                _ => {}
            }
        }
    }

    fn load(&mut self, url: &str) {
        self.add_reference(url, false);
    }

    fn add_reference(&mut self, url: &str, is_link: bool) {
        if !url.is_empty() && !url.starts_with('#') {
            add_reference(&mut self.references, &self.base, url, is_link);
        }
    }
}
