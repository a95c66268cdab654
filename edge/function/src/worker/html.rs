//! `HTMLRewriter`: the handlers of a script change HTML.
//!
//! Two parsers read each chunk. The first lists what there are handlers for. The script calls them one after the other, and
//! may wait for each. Then the second makes their changes. So no script holds a part of a parser.
//!
//! # Invariants
//! - Both readings come to the same parts in the same order: changes are not read.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::vec::IntoIter;

use encoding_rs::Encoding;
use lol_html::html_content::{
    Comment, ContentType, Doctype, DocumentEnd, Element, EndTag, TextChunk, UserData,
};
use lol_html::{
    AsciiCompatibleEncoding, DocumentContentHandlers, ElementContentHandlers, HtmlRewriter,
    MemorySettings, Selector, Settings,
};
use rquickjs::function::Func;
use rquickjs::{Array, Ctx, Exception, IntoJs, Object, Result, TypedArray, Value};

use crate::worker::text::octets;

/// Memory of the parser, which is no memory of the script.
const MEMORY: usize = 4 << 20;
/// Memory of all parts of a chunk until the script has them, and of each besides its text.
const OF_PARTS: usize = 16 << 20;
const OF_PART: usize = 256;

type Failure = Box<dyn std::error::Error + Send + Sync>;
type HandlerResult = std::result::Result<(), Failure>;

pub(super) fn define(host: &Object<'_>) -> Result<()> {
    host.set("openRewriter", Func::from(open_rewriter))
}

/// Something that there are handlers for.
struct Part {
    /// The selector of the handlers. Those of the document follow the last one.
    rule: usize,
    kind: &'static str,
    /// Tells elements apart; 0: it is none.
    element: usize,
    /// What the script sees of it.
    data: Vec<String>,
}

impl<'js> IntoJs<'js> for Part {
    fn into_js(self, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        let array = Array::new(ctx.clone())?;
        array.set(0, self.rule)?;
        array.set(1, self.kind)?;
        array.set(2, self.element)?;
        for (at, text) in (3..).zip(self.data) {
            array.set(at, text)?;
        }
        Ok(array.into_value())
    }
}

/// A change: what to do, and with what.
type Change = (String, String, String);

/// One reading of a document.
struct Reading {
    /// What it has come to, if there are no changes yet.
    found: RefCell<Vec<Part>>,
    /// The memory that is left for that.
    room: Cell<usize>,
    /// The changes for each part.
    changes: Option<RefCell<IntoIter<Vec<String>>>>,
    elements: Cell<usize>,
}

impl Reading {
    fn new(changes: Option<Vec<Vec<String>>>) -> Rc<Self> {
        Rc::new(Self {
            found: RefCell::default(),
            room: Cell::new(OF_PARTS),
            changes: changes.map(|changes| RefCell::new(changes.into_iter())),
            elements: Cell::new(0),
        })
    }

    /// Comes to a part, and says what to change there.
    fn at(
        &self,
        rule: usize,
        kind: &'static str,
        element: usize,
        data: impl FnOnce() -> Vec<String>,
    ) -> std::result::Result<Vec<Change>, Failure> {
        if let Some(changes) = &self.changes {
            return Ok(triples(changes.borrow_mut().next().unwrap_or_default()));
        }
        let data = data();
        let size = data.iter().fold(OF_PART, |sum, text| sum + text.len());
        let room = self.room.get().checked_sub(size);
        self.room.set(room.ok_or("the HTML has too many parts that match a handler")?);
        self.found.borrow_mut().push(Part { rule, kind, element, data });
        Ok(Vec::new())
    }

    fn next_element(&self) -> usize {
        self.elements.set(self.elements.get() + 1);
        self.elements.get()
    }
}

/// The changes that a script has written one after the other.
fn triples(flat: Vec<String>) -> Vec<Change> {
    let mut flat = flat.into_iter();
    let mut changes = Vec::new();
    while let (Some(verb), Some(one), Some(other)) = (flat.next(), flat.next(), flat.next()) {
        changes.push((verb, one, other));
    }
    changes
}

fn kind(of: &str) -> ContentType {
    if of == "html" { ContentType::Html } else { ContentType::Text }
}

/// The changes that several parts of a document have in common.
macro_rules! change_content {
    ($part:expr, $verb:expr, $content:expr, $kind:expr) => {
        match $verb {
            "before" => $part.before($content, kind($kind)),
            "after" => $part.after($content, kind($kind)),
            "replace" => $part.replace($content, kind($kind)),
            _ => $part.remove(),
        }
    };
}

fn element(element: &mut Element<'_, '_>, reading: &Rc<Reading>, rule: usize) -> HandlerResult {
    let known = element.user_data().downcast_ref::<usize>().copied();
    let number = known.unwrap_or_else(|| reading.next_element());
    let changes = reading.at(rule, "element", number, || described(element))?;
    for (verb, one, other) in &changes {
        match verb.as_str() {
            "setAttribute" => element.set_attribute(one, other)?,
            "removeAttribute" => element.remove_attribute(one),
            "tagName" => element.set_tag_name(one)?,
            "prepend" => element.prepend(one, kind(other)),
            "append" => element.append(one, kind(other)),
            "setInnerContent" => element.set_inner_content(one, kind(other)),
            "removeAndKeepContent" => element.remove_and_keep_content(),
            verb => change_content!(element, verb, one, other),
        }
    }
    if known.is_none() {
        element.set_user_data(number);
        if let Some(handlers) = element.end_tag_handlers() {
            let reading = Rc::clone(reading);
            handlers
                .push(Box::new(move |end: &mut EndTag<'_>| end_tag(end, &reading, rule, number)));
        }
    }
    Ok(())
}

fn described(element: &Element<'_, '_>) -> Vec<String> {
    let attributes = element.attributes().iter();
    let attributes = attributes.flat_map(|attribute| [attribute.name(), attribute.value()]);
    let has_end = if element.can_have_content() { "yes" } else { "" };
    let about = [element.tag_name(), element.namespace_uri().to_owned(), has_end.to_owned()];
    about.into_iter().chain(attributes).collect()
}

fn end_tag(end: &mut EndTag<'_>, reading: &Reading, rule: usize, element: usize) -> HandlerResult {
    for (verb, one, other) in reading.at(rule, "endTag", element, || vec![end.name()])? {
        match verb.as_str() {
            "name" => end.set_name(one),
            verb => change_content!(end, verb, &one, &other),
        }
    }
    Ok(())
}

fn text(text: &mut TextChunk<'_>, reading: &Reading, rule: usize) -> HandlerResult {
    let is_last = if text.last_in_text_node() { "yes" } else { "" };
    let data = || vec![text.as_str().to_owned(), is_last.to_owned()];
    for (verb, one, other) in reading.at(rule, "text", 0, data)? {
        change_content!(text, verb.as_str(), &one, &other);
    }
    Ok(())
}

fn comment(comment: &mut Comment<'_>, reading: &Reading, rule: usize) -> HandlerResult {
    for (verb, one, other) in reading.at(rule, "comments", 0, || vec![comment.text()])? {
        match verb.as_str() {
            "text" => comment.set_text(&one)?,
            verb => change_content!(comment, verb, &one, &other),
        }
    }
    Ok(())
}

fn doctype(doctype: &mut Doctype<'_>, reading: &Reading, rule: usize) -> HandlerResult {
    let data = [doctype.name(), doctype.public_id(), doctype.system_id()];
    let data = || data.map(Option::unwrap_or_default).to_vec();
    if !reading.at(rule, "doctype", 0, data)?.is_empty() {
        doctype.remove();
    }
    Ok(())
}

fn end(end: &mut DocumentEnd<'_>, reading: &Reading, rule: usize) -> HandlerResult {
    for (_append, one, other) in reading.at(rule, "end", 0, Vec::new)? {
        end.append(&one, kind(&other));
    }
    Ok(())
}

/// What a script has handlers for.
struct Rules {
    selectors: Vec<Selector>,
    /// For each selector, and then for the document, the kinds of parts.
    kinds: Vec<String>,
}

impl Rules {
    fn new(ctx: &Ctx<'_>, selectors: &[String], kinds: Vec<String>) -> Result<Self> {
        let parsed = selectors.iter().map(|selector| {
            selector.parse().map_err(|error| {
                Exception::throw_syntax(
                    ctx,
                    &format!("{selector:?} is not a supported selector: {error}"),
                )
            })
        });
        Ok(Self { selectors: parsed.collect::<Result<_>>()?, kinds })
    }

    /// The handlers for elements of the selector `rule`.
    fn of_elements<'h>(&self, rule: usize, reading: &Rc<Reading>) -> ElementContentHandlers<'h> {
        let mut handlers = ElementContentHandlers::default();
        for kind in self.kinds.get(rule).into_iter().flat_map(|kinds| kinds.split(' ')) {
            let reading = Rc::clone(reading);
            handlers = match kind {
                "element" => {
                    handlers.element(move |one: &mut Element<'_, '_>| element(one, &reading, rule))
                }
                "comments" => {
                    handlers.comments(move |one: &mut Comment<'_>| comment(one, &reading, rule))
                }
                "text" => handlers.text(move |one: &mut TextChunk<'_>| text(one, &reading, rule)),
                _ => handlers,
            };
        }
        handlers
    }

    /// Those for the document.
    fn of_document<'h>(&self, reading: &Rc<Reading>) -> DocumentContentHandlers<'h> {
        let (rule, mut handlers) = (self.selectors.len(), DocumentContentHandlers::default());
        for kind in self.kinds.get(rule).into_iter().flat_map(|kinds| kinds.split(' ')) {
            let reading = Rc::clone(reading);
            handlers = match kind {
                "doctype" => {
                    handlers.doctype(move |one: &mut Doctype<'_>| doctype(one, &reading, rule))
                }
                "comments" => {
                    handlers.comments(move |one: &mut Comment<'_>| comment(one, &reading, rule))
                }
                "text" => handlers.text(move |one: &mut TextChunk<'_>| text(one, &reading, rule)),
                "end" => handlers.end(move |one: &mut DocumentEnd<'_>| end(one, &reading, rule)),
                _ => handlers,
            };
        }
        handlers
    }

    fn build_parser(
        &self,
        charset: Option<&str>,
        reading: &Rc<Reading>,
        output: impl FnMut(&[u8]) + 'static,
    ) -> Parser {
        let memory = MemorySettings::new().with_max_allowed_memory_usage(MEMORY);
        let mut settings = Settings::new().with_memory_settings(memory);
        let encoding = charset.and_then(|label| Encoding::for_label(label.as_bytes()));
        settings = match encoding.and_then(AsciiCompatibleEncoding::new) {
            Some(encoding) => settings.with_encoding(encoding),
            None => settings.with_adjust_charset_on_meta_tag(true),
        };
        for (rule, selector) in self.selectors.iter().enumerate() {
            let handlers = self.of_elements(rule, reading);
            settings = settings.append_element_content_handler((Cow::Borrowed(selector), handlers));
        }
        settings = settings.append_document_content_handler(self.of_document(reading));
        Parser(Cell::new(Some(HtmlRewriter::new(settings, Box::new(output)))))
    }
}

type Output = Box<dyn FnMut(&[u8])>;

/// Empty after the end of the document, or an error.
struct Parser(Cell<Option<HtmlRewriter<'static, Output>>>);

impl Parser {
    /// `None` is the end of the document.
    fn write_chunk(&self, ctx: &Ctx<'_>, base64: Option<String>) -> Result<()> {
        let Some(mut parser) = self.0.take() else {
            return Err(Exception::throw_type(ctx, "the document has ended"));
        };
        let result = match base64 {
            Some(base64) => parser.write(&octets(ctx, &base64)?).map(|()| self.0.set(Some(parser))),
            None => parser.end(),
        };
        result.map_err(|error| Exception::throw_type(ctx, &error.to_string()))
    }
}

/// An object with `scan(chunk)`, which lists the parts, and `rewrite(chunk, changes)`, which returns the output.
fn open_rewriter<'js>(
    ctx: Ctx<'js>,
    selectors: Vec<String>,
    kinds: Vec<String>,
    charset: Option<String>,
) -> Result<Object<'js>> {
    let (rules, rewriter) = (Rules::new(&ctx, &selectors, kinds)?, Object::new(ctx)?);
    let reading = Reading::new(None);
    let parser = rules.build_parser(charset.as_deref(), &reading, |_unchanged| {});
    let scan = move |ctx: Ctx<'js>, chunk| {
        reading.room.set(OF_PARTS);
        parser.write_chunk(&ctx, chunk).map(|()| reading.found.take())
    };
    rewriter.set("scan", Func::from(scan))?;

    let (reading, output) = (Reading::new(Some(Vec::new())), Rc::new(RefCell::new(Vec::new())));
    let sink = Rc::clone(&output);
    let parser = rules.build_parser(charset.as_deref(), &reading, move |part| {
        sink.borrow_mut().extend_from_slice(part);
    });
    let rewrite = move |ctx: Ctx<'js>, chunk, changes: Vec<Vec<String>>| {
        if let Some(pending) = &reading.changes {
            pending.replace(changes.into_iter());
        }
        parser.write_chunk(&ctx, chunk)?;
        TypedArray::<u8>::new_copy(ctx, output.take())
    };
    rewriter.set("rewrite", Func::from(rewrite))?;
    Ok(rewriter)
}
