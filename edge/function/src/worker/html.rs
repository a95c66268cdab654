//! `HTMLRewriter`: lets a script's handlers change HTML.
//!
//! Each chunk is parsed twice. The first pass lists the nodes that have handlers. The script calls
//! those in order, and may await each. The second pass then applies their changes. So a script
//! never holds a reference into a parser.
//!
//! # Invariants
//! - Both passes visit the same nodes in the same order: changes are not parsed.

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

use crate::worker::text::decode_base64;

/// Max memory of a parser, which is outside the script's heap.
const MAX_PARSER_MEMORY: usize = 4 << 20;
/// Max memory for the matches of one chunk until they are passed to the script. Each match counts
/// as its text plus `MATCH_OVERHEAD`.
const MAX_MATCH_MEMORY: usize = 16 << 20;
const MATCH_OVERHEAD: usize = 256;

type HandlerError = Box<dyn std::error::Error + Send + Sync>;
type HandlerResult = std::result::Result<(), HandlerError>;

pub(super) fn define(host: &Object<'_>) -> Result<()> {
    host.set("openRewriter", Func::from(open_rewriter))
}

/// A node that has handlers.
struct Match {
    /// Index of the handlers' selector. Document handlers use the index after the last selector.
    rule: usize,
    kind: &'static str,
    /// Identifies the node, or the element of an end tag; 0 for a doctype and the document's end.
    node: usize,
    /// The properties that the script sees.
    data: Vec<String>,
}

impl<'js> IntoJs<'js> for Match {
    fn into_js(self, ctx: &Ctx<'js>) -> Result<Value<'js>> {
        let array = Array::new(ctx.clone())?;
        array.set(0, self.rule)?;
        array.set(1, self.kind)?;
        array.set(2, self.node)?;
        for (at, text) in (3..).zip(self.data) {
            array.set(at, text)?;
        }
        Ok(array.into_value())
    }
}

/// A change: the action and its two arguments.
type Change = (String, String, String);

/// One parsing pass over a document.
struct Pass {
    /// The matches collected by the first pass.
    matches: RefCell<Vec<Match>>,
    /// The memory left for matches.
    budget: Cell<usize>,
    /// In the second pass, the changes for each match.
    changes: Option<RefCell<IntoIter<Vec<String>>>>,
    nodes: Cell<usize>,
}

impl Pass {
    fn new(changes: Option<Vec<Vec<String>>>) -> Rc<Self> {
        Rc::new(Self {
            matches: RefCell::default(),
            budget: Cell::new(MAX_MATCH_MEMORY),
            changes: changes.map(|changes| RefCell::new(changes.into_iter())),
            nodes: Cell::new(0),
        })
    }

    /// Visits a node: the first pass records it, the second returns its changes.
    fn visit(
        &self,
        rule: usize,
        kind: &'static str,
        node: usize,
        data: impl FnOnce() -> Vec<String>,
    ) -> std::result::Result<Vec<Change>, HandlerError> {
        if let Some(changes) = &self.changes {
            return Ok(parse_changes(changes.borrow_mut().next().unwrap_or_default()));
        }
        let data = data();
        let size = data.iter().fold(MATCH_OVERHEAD, |sum, text| sum + text.len());
        let budget = self.budget.get().checked_sub(size);
        self.budget.set(budget.ok_or("the HTML has too many parts that match a handler")?);
        self.matches.borrow_mut().push(Match { rule, kind, node, data });
        Ok(Vec::new())
    }

    /// The number of a node, which is the same for all its handlers.
    fn identify_node(&self, node: &mut impl UserData) -> usize {
        if let Some(number) = node.user_data().downcast_ref::<usize>() {
            return *number;
        }
        self.nodes.set(self.nodes.get() + 1);
        node.set_user_data(self.nodes.get());
        self.nodes.get()
    }
}

/// Splits a script's flat list of strings into changes.
fn parse_changes(flat: Vec<String>) -> Vec<Change> {
    let mut flat = flat.into_iter();
    let mut changes = Vec::new();
    while let (Some(action), Some(first), Some(second)) = (flat.next(), flat.next(), flat.next()) {
        changes.push((action, first, second));
    }
    changes
}

fn kind(name: &str) -> ContentType {
    if name == "html" { ContentType::Html } else { ContentType::Text }
}

/// Applies the changes that several node types have in common.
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

fn handle_element(element: &mut Element<'_, '_>, pass: &Rc<Pass>, rule: usize) -> HandlerResult {
    let is_first = !element.user_data().is::<usize>();
    let number = pass.identify_node(element);
    let changes = pass.visit(rule, "element", number, || describe_element(element))?;
    for (action, first, second) in &changes {
        match action.as_str() {
            "setAttribute" => element.set_attribute(first, second)?,
            "removeAttribute" => element.remove_attribute(first),
            "tagName" => element.set_tag_name(first)?,
            "prepend" => element.prepend(first, kind(second)),
            "append" => element.append(first, kind(second)),
            "setInnerContent" => element.set_inner_content(first, kind(second)),
            "removeAndKeepContent" => element.remove_and_keep_content(),
            action => change_content!(element, action, first, second),
        }
    }
    if is_first && let Some(handlers) = element.end_tag_handlers() {
        let pass = Rc::clone(pass);
        handlers
            .push(Box::new(move |end: &mut EndTag<'_>| handle_end_tag(end, &pass, rule, number)));
    }
    Ok(())
}

fn describe_element(element: &Element<'_, '_>) -> Vec<String> {
    let attributes = element.attributes().iter();
    let attributes = attributes.flat_map(|attribute| [attribute.name(), attribute.value()]);
    let has_end = if element.can_have_content() { "yes" } else { "" };
    let info = [element.tag_name(), element.namespace_uri().to_owned(), has_end.to_owned()];
    info.into_iter().chain(attributes).collect()
}

fn handle_end_tag(end: &mut EndTag<'_>, pass: &Pass, rule: usize, element: usize) -> HandlerResult {
    for (action, first, second) in pass.visit(rule, "endTag", element, || vec![end.name()])? {
        match action.as_str() {
            "name" => end.set_name(first),
            action => change_content!(end, action, &first, &second),
        }
    }
    Ok(())
}

fn handle_text(text: &mut TextChunk<'_>, pass: &Pass, rule: usize) -> HandlerResult {
    let number = pass.identify_node(text);
    let is_last = if text.last_in_text_node() { "yes" } else { "" };
    let data = || vec![text.as_str().to_owned(), is_last.to_owned()];
    for (action, first, second) in pass.visit(rule, "text", number, data)? {
        change_content!(text, action.as_str(), &first, &second);
    }
    Ok(())
}

fn handle_comment(comment: &mut Comment<'_>, pass: &Pass, rule: usize) -> HandlerResult {
    let number = pass.identify_node(comment);
    for (action, first, second) in pass.visit(rule, "comments", number, || vec![comment.text()])? {
        match action.as_str() {
            "text" => comment.set_text(&first)?,
            action => change_content!(comment, action, &first, &second),
        }
    }
    Ok(())
}

fn handle_doctype(doctype: &mut Doctype<'_>, pass: &Pass, rule: usize) -> HandlerResult {
    let data = [doctype.name(), doctype.public_id(), doctype.system_id()];
    let data = || data.map(Option::unwrap_or_default).to_vec();
    if !pass.visit(rule, "doctype", 0, data)?.is_empty() {
        doctype.remove();
    }
    Ok(())
}

fn handle_end(end: &mut DocumentEnd<'_>, pass: &Pass, rule: usize) -> HandlerResult {
    for (_append, first, second) in pass.visit(rule, "end", 0, Vec::new)? {
        end.append(&first, kind(&second));
    }
    Ok(())
}

/// The selectors and node types that a script has handlers for.
struct Rules {
    selectors: Vec<Selector>,
    /// The node types for each selector, and then for the document.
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
    fn element_handlers<'h>(&self, rule: usize, pass: &Rc<Pass>) -> ElementContentHandlers<'h> {
        let mut handlers = ElementContentHandlers::default();
        for kind in self.kinds.get(rule).into_iter().flat_map(|kinds| kinds.split(' ')) {
            let pass = Rc::clone(pass);
            handlers = match kind {
                "element" => handlers
                    .element(move |node: &mut Element<'_, '_>| handle_element(node, &pass, rule)),
                "comments" => handlers
                    .comments(move |node: &mut Comment<'_>| handle_comment(node, &pass, rule)),
                "text" => {
                    handlers.text(move |node: &mut TextChunk<'_>| handle_text(node, &pass, rule))
                }
                _ => handlers,
            };
        }
        handlers
    }

    /// The handlers for the document.
    fn document_handlers<'h>(&self, pass: &Rc<Pass>) -> DocumentContentHandlers<'h> {
        let rule = self.selectors.len();
        let mut handlers = DocumentContentHandlers::default();
        for kind in self.kinds.get(rule).into_iter().flat_map(|kinds| kinds.split(' ')) {
            let pass = Rc::clone(pass);
            handlers =
                match kind {
                    "doctype" => handlers
                        .doctype(move |node: &mut Doctype<'_>| handle_doctype(node, &pass, rule)),
                    "comments" => handlers
                        .comments(move |node: &mut Comment<'_>| handle_comment(node, &pass, rule)),
                    "text" => handlers
                        .text(move |node: &mut TextChunk<'_>| handle_text(node, &pass, rule)),
                    "end" => handlers
                        .end(move |node: &mut DocumentEnd<'_>| handle_end(node, &pass, rule)),
                    _ => handlers,
                };
        }
        handlers
    }

    fn build_parser(
        &self,
        charset: Option<&str>,
        pass: &Rc<Pass>,
        output: impl FnMut(&[u8]) + 'static,
    ) -> Parser {
        let memory = MemorySettings::new().with_max_allowed_memory_usage(MAX_PARSER_MEMORY);
        let mut settings = Settings::new().with_memory_settings(memory);
        let encoding = charset.and_then(|label| Encoding::for_label(label.as_bytes()));
        settings = match encoding.and_then(AsciiCompatibleEncoding::new) {
            Some(encoding) => settings.with_encoding(encoding),
            None => settings.with_adjust_charset_on_meta_tag(true),
        };
        for (rule, selector) in self.selectors.iter().enumerate() {
            let handlers = self.element_handlers(rule, pass);
            settings = settings.append_element_content_handler((Cow::Borrowed(selector), handlers));
        }
        settings = settings.append_document_content_handler(self.document_handlers(pass));
        Parser(Cell::new(Some(HtmlRewriter::new(settings, Box::new(output)))))
    }
}

type Output = Box<dyn FnMut(&[u8])>;

/// The `lol_html` rewriter; `None` after the end of the document, or an error.
struct Parser(Cell<Option<HtmlRewriter<'static, Output>>>);

impl Parser {
    /// Feeds a base64 chunk to the parser. `None` ends the document.
    fn write_chunk(&self, ctx: &Ctx<'_>, base64: Option<String>) -> Result<()> {
        let Some(mut parser) = self.0.take() else {
            return Err(Exception::throw_type(ctx, "the document has ended"));
        };
        let result = match base64 {
            Some(base64) => {
                parser.write(&decode_base64(ctx, &base64)?).map(|()| self.0.set(Some(parser)))
            }
            None => parser.end(),
        };
        result.map_err(|error| Exception::throw_type(ctx, &error.to_string()))
    }
}

/// Creates a JavaScript object with `scan(chunk)`, which lists the matches, and
/// `rewrite(chunk, changes)`, which returns the output.
fn open_rewriter<'js>(
    ctx: Ctx<'js>,
    selectors: Vec<String>,
    kinds: Vec<String>,
    charset: Option<String>,
) -> Result<Object<'js>> {
    let rules = Rules::new(&ctx, &selectors, kinds)?;
    let rewriter = Object::new(ctx)?;
    let pass = Pass::new(None);
    let parser = rules.build_parser(charset.as_deref(), &pass, |_unchanged| {});
    let scan = move |ctx: Ctx<'js>, chunk| {
        pass.budget.set(MAX_MATCH_MEMORY);
        parser.write_chunk(&ctx, chunk).map(|()| pass.matches.take())
    };
    rewriter.set("scan", Func::from(scan))?;

    let pass = Pass::new(Some(Vec::new()));
    let output = Rc::new(RefCell::new(Vec::new()));
    let sink = Rc::clone(&output);
    let parser = rules.build_parser(charset.as_deref(), &pass, move |part| {
        sink.borrow_mut().extend_from_slice(part);
    });
    let rewrite = move |ctx: Ctx<'js>, chunk, changes: Vec<Vec<String>>| {
        if let Some(pending) = &pass.changes {
            pending.replace(changes.into_iter());
        }
        parser.write_chunk(&ctx, chunk)?;
        TypedArray::<u8>::new_copy(ctx, output.take())
    };
    rewriter.set("rewrite", Func::from(rewrite))?;
    Ok(rewriter)
}
