//! References in JavaScript: local imports, `new URL(.., import.meta.url)`, and source maps.

use std::ops::Range;

use tree_sitter::{Node, Parser, Tree};

use crate::url_ref::{Edits, SyntaxError, UrlRef, UrlRole, Visitor};

/// Start of the comment with a source map's URL.
const SOURCE_MAP: &str = "//# sourceMappingURL=";

/// Passes the URLs of the script or module `text` to `visit`.
pub(crate) fn rewrite(
    base: &str,
    text: &str,
    visit: &mut Visitor<'_>,
) -> Result<Option<String>, SyntaxError> {
    let tree = parse(text)?;
    let mut rewriter = Rewriter { base, text, visit, edits: Edits::default() };
    let mut cursor = tree.walk();
    loop {
        rewriter.visit_node(cursor.node());
        if cursor.goto_first_child() {
            continue;
        }
        while !cursor.goto_next_sibling() {
            if !cursor.goto_parent() {
                return Ok(rewriter.edits.apply(text));
            }
        }
    }
}

/// The syntax tree of a valid `text`.
pub(crate) fn parse(text: &str) -> Result<Tree, SyntaxError> {
    let mut parser = Parser::new();
    let language = tree_sitter_javascript::LANGUAGE.into();
    parser.set_language(&language).map_err(|error| SyntaxError(error.to_string()))?;
    let tree = parser.parse(text, None);
    let tree = tree.ok_or_else(|| SyntaxError("the parser gave up".to_owned()))?;
    match first_error(&tree) {
        None => Ok(tree),
        Some(line) => Err(SyntaxError(format!("line {line} is not valid JavaScript"))),
    }
}

/// The line of the first syntax error.
fn first_error(tree: &Tree) -> Option<usize> {
    let mut node = tree.root_node();
    if !node.has_error() {
        return None;
    }
    while !node.is_error() && !node.is_missing() {
        let mut cursor = node.walk();
        let Some(child) = node.children(&mut cursor).find(Node::has_error) else { break };
        node = child;
    }
    Some(node.start_position().row + 1)
}

/// The value of the string literal `raw`; `None` if it is computed at run time.
pub(crate) fn unquote(raw: &str) -> Option<String> {
    let quote = raw.chars().next().filter(|quote| "'\"`".contains(*quote))?;
    let inside = raw.strip_prefix(quote)?.strip_suffix(quote)?;
    if quote == '`' && inside.contains("${") {
        return None;
    }
    if inside.contains('\\') {
        // JSON has the same escapes (ECMA-262 §25.5).
        return serde_json::from_str(&format!("\"{inside}\"")).ok();
    }
    Some(inside.to_owned())
}

/// `url` as a string literal, with the quotes of the one it replaces.
pub(crate) fn quote_url(url: &str, replaced: &str) -> String {
    let quote = replaced.chars().next().filter(|quote| "'\"`".contains(*quote)).unwrap_or('"');
    let mut quoted = String::with_capacity(url.len() + 2);
    quoted.push(quote);
    for character in url.chars() {
        if character == quote || character == '\\' || character == '$' && quote == '`' {
            quoted.push('\\');
        }
        quoted.push(character);
    }
    quoted.push(quote);
    quoted
}

struct Rewriter<'r, 'v> {
    base: &'r str,
    text: &'r str,
    visit: &'r mut Visitor<'v>,
    edits: Edits,
}

impl<'r> Rewriter<'r, '_> {
    fn visit_node(&mut self, node: Node<'_>) {
        match node.kind() {
            "import_statement" | "export_statement" => {
                if let Some(source) = node.child_by_field_name("source") {
                    self.visit_expression(source, UrlRole::Import);
                }
            }
            "call_expression" => self.visit_call(node),
            "new_expression" => {
                let constructor = node
                    .child_by_field_name("constructor")
                    .map(|constructor| self.source(constructor));
                if let [url, base] = arguments(node).as_slice()
                    && constructor == Some("URL")
                    && self.source(*base) == "import.meta.url"
                {
                    self.visit_expression(*url, UrlRole::Load);
                }
            }
            "comment" => self.visit_comment(node.byte_range()),
            _ => {}
        }
    }

    fn visit_call(&mut self, node: Node<'_>) {
        let callee = node.child_by_field_name("function").map(|callee| self.source(callee));
        let callee = callee.unwrap_or_default();
        let arguments = arguments(node);
        let role = match callee {
            "import" | "import.meta.resolve" => UrlRole::Import,
            "importScripts" => UrlRole::Load,
            _ if callee.ends_with("serviceWorker.register") => UrlRole::FixedName,
            _ => return,
        };
        let count = if callee == "importScripts" { arguments.len() } else { 1 };
        for url in arguments.into_iter().take(count) {
            self.visit_expression(url, role);
        }
    }

    fn source(&self, node: Node<'_>) -> &'r str {
        self.text.get(node.byte_range()).unwrap_or_default()
    }

    /// Visits the URL if `node` is a literal, else the code that computes one.
    fn visit_expression(&mut self, node: Node<'_>, role: UrlRole) {
        let raw = self.source(node);
        let is_literal = matches!(node.kind(), "string" | "template_string");
        let url = unquote(raw).filter(|_| is_literal);
        let (url, role) = url.map_or((raw.to_owned(), UrlRole::Computed), |url| (url, role));
        if let Some(replacement) = (self.visit)(UrlRef { base: self.base, url: &url, role }) {
            self.edits.replace(node.byte_range(), quote_url(&replacement.url, raw));
        }
    }

    fn visit_comment(&mut self, span: Range<usize>) {
        let text = self.text.get(span.clone()).unwrap_or_default();
        let Some(url) = text.strip_prefix(SOURCE_MAP) else { return };
        let start = span.start + SOURCE_MAP.len();
        let url = url.trim_end();
        let replacement = (self.visit)(UrlRef { base: self.base, url, role: UrlRole::Load });
        if let Some(replacement) = replacement {
            self.edits.replace(start..start + url.len(), replacement.url);
        }
    }
}

/// The arguments of a call, without comments.
fn arguments(call: Node<'_>) -> Vec<Node<'_>> {
    let Some(list) = call.child_by_field_name("arguments") else { return Vec::new() };
    let mut cursor = list.walk();
    list.named_children(&mut cursor).filter(|node| node.kind() != "comment").collect()
}

#[cfg(test)]
mod tests {
    use super::rewrite;
    use crate::url_ref::{UrlRole, marked};

    #[test]
    fn finds_imports_everywhere() {
        let rows = [
            ("import a from './a.js';", "import a from './a.js!';"),
            ("import \"./a.js\"", "import \"./a.js!\""),
            (
                "export * from './a.js'; export {b} from './b.js'",
                "export * from './a.js!'; export {b} from './b.js!'",
            ),
            (
                "if (x) { await import('./a.js').then(f) }",
                "if (x) { await import('./a.js!').then(f) }",
            ),
            ("import(`./a.js`)", "import(`./a.js!`)"),
            (
                "import t from './t.json' with {type: 'json'}",
                "import t from './t.json!' with {type: 'json'}",
            ),
            (
                "new Worker(new URL('./w.js', import.meta.url))",
                "new Worker(new URL('./w.js!', import.meta.url))",
            ),
            ("new URL('./w.js', location)", "new URL('./w.js', location)"),
            ("import.meta.resolve('./a.js')", "import.meta.resolve('./a.js!')"),
            ("importScripts('a.js', 'b.js')", "importScripts('a.js!', 'b.js!')"),
            (
                "const s = \"import './a.js'\" // import './b.js'",
                "const s = \"import './a.js'\" // import './b.js'",
            ),
            ("import './\\u0061.js'", "import './a.js!'"),
            ("with (a) b()", "with (a) b()"),
            ("a()\n//# sourceMappingURL=a.js.map\n", "a()\n//# sourceMappingURL=a.js.map!\n"),
        ];
        for (text, want) in rows {
            let (got, _) = marked(text, |visit| rewrite("/a.js", text, visit));
            assert_eq!(got, want, "{text}");
        }
    }

    #[test]
    fn reports_urls_computed_at_run_time() {
        let text = "import('./' + name); import(`./${a}.js`); \
                    navigator.serviceWorker.register('/sw.js')";
        let (got, seen) = marked(text, |visit| rewrite("/a.js", text, visit));
        assert_eq!(got, text);
        let want = [
            (UrlRole::Computed, "'./' + name"),
            (UrlRole::Computed, "`./${a}.js`"),
            (UrlRole::FixedName, "/sw.js"),
        ];
        assert_eq!(seen, want.map(|(role, url)| (role, url.to_owned())));
    }

    #[test]
    fn names_the_line_of_a_syntax_error() {
        let broken = rewrite("/a.js", "a()\nlet = = 1", &mut |_| None);
        assert!(broken.unwrap_err().0.starts_with("line 2 "));
    }
}
