//! References in JSON: web manifests and import maps.

use serde::de::IgnoredAny;
use tree_sitter::Node;

use crate::script::{parse, quote_url, unquote};
use crate::url_ref::{Edits, SyntaxError, UrlRef, UrlRole, Visitor};

/// Prepended so that an object parses as a JavaScript expression.
const OPEN_PAREN: &str = "(";

/// Passes the images of a web manifest, its `src` values, to `visit`.
pub(crate) fn rewrite_manifest(
    base: &str,
    text: &str,
    visit: &mut Visitor<'_>,
) -> Result<Option<String>, SyntaxError> {
    rewrite(base, text, visit, |rewriter, value| rewriter.visit_images(value))
}

/// Passes the targets of an import map to `visit`, and its keys that are paths (HTML §8.1.5.2).
pub(crate) fn rewrite_import_map(
    base: &str,
    text: &str,
    visit: &mut Visitor<'_>,
) -> Result<Option<String>, SyntaxError> {
    rewrite(base, text, visit, |rewriter, value| {
        for (key, map) in members(value) {
            match rewriter.string_value(key).as_deref() {
                Some("imports") => rewriter.visit_imports(map),
                Some("scopes") => {
                    for (scope, imports) in members(map) {
                        rewriter.visit_key(scope);
                        rewriter.visit_imports(imports);
                    }
                }
                _ => {}
            }
        }
    })
}

fn rewrite(
    base: &str,
    text: &str,
    visit: &mut Visitor<'_>,
    walk: impl FnOnce(&mut Rewriter<'_, '_>, Node<'_>),
) -> Result<Option<String>, SyntaxError> {
    serde_json::from_str::<IgnoredAny>(text).map_err(|error| SyntaxError(error.to_string()))?;
    // JSON is a subset of JavaScript (ECMA-262 §25.5), whose parser knows the position of each
    // string.
    let code = format!("{OPEN_PAREN}{text}\n)");
    let tree = parse(&code)?;
    let mut rewriter = Rewriter { base, code: &code, visit, edits: Edits::default() };
    let statement = tree.root_node().named_child(0);
    if let Some(value) = statement.and_then(|node| node.named_child(0)?.named_child(0)) {
        walk(&mut rewriter, value);
    }
    Ok(rewriter.edits.apply(text))
}

struct Rewriter<'r, 'v> {
    base: &'r str,
    /// The JSON text, wrapped in parentheses.
    code: &'r str,
    visit: &'r mut Visitor<'v>,
    edits: Edits,
}

impl Rewriter<'_, '_> {
    fn visit_images(&mut self, value: Node<'_>) {
        for (key, member) in members(value) {
            if member.kind() == "string" && self.string_value(key).as_deref() == Some("src") {
                self.visit_url(member);
            } else {
                self.visit_images(member);
            }
        }
        if value.kind() == "array" {
            let mut cursor = value.walk();
            for element in value.named_children(&mut cursor) {
                self.visit_images(element);
            }
        }
    }

    fn visit_imports(&mut self, imports: Node<'_>) {
        for (key, url) in members(imports) {
            self.visit_key(key);
            self.visit_url(url);
        }
    }

    /// Visits a key of an import map if it is a path, so that it is rewritten like the imports that
    /// it matches.
    fn visit_key(&mut self, key: Node<'_>) {
        let is_path = |key: String| ["/", "./", "../"].iter().any(|start| key.starts_with(start));
        if self.string_value(key).is_some_and(is_path) {
            self.visit_url(key);
        }
    }

    fn visit_url(&mut self, string: Node<'_>) {
        let Some(url) = self.string_value(string) else { return };
        let replacement = (self.visit)(UrlRef { base: self.base, url: &url, role: UrlRole::Load });
        if let Some(replacement) = replacement {
            let span = string.byte_range();
            let replaced = self.code.get(span.clone()).unwrap_or_default();
            let text_span = span.start - OPEN_PAREN.len()..span.end - OPEN_PAREN.len();
            self.edits.replace(text_span, quote_url(&replacement.url, replaced));
        }
    }

    fn string_value(&self, node: Node<'_>) -> Option<String> {
        unquote(self.code.get(node.byte_range())?)
    }
}

/// Keys and values of an object; empty for other values.
fn members<'t>(object: Node<'t>) -> Vec<(Node<'t>, Node<'t>)> {
    let mut cursor = object.walk();
    let pairs = object.named_children(&mut cursor).filter(|node| node.kind() == "pair");
    let key_value = |pair: Node<'t>| {
        Some((pair.child_by_field_name("key")?, pair.child_by_field_name("value")?))
    };
    pairs.filter_map(key_value).collect()
}

#[cfg(test)]
mod tests {
    use super::{rewrite_import_map, rewrite_manifest};
    use crate::url_ref::marked;

    #[test]
    fn finds_images_in_web_manifests() {
        let text = r#"{"start_url": "/", "icons": [{"src": "a.png", "sizes": "1x1"}],
            "shortcuts": [{"url": "/x", "icons": [{"src":"b.png"}]}]}"#;
        let (got, _) = marked(text, |visit| rewrite_manifest("/m.json", text, visit));
        assert_eq!(got, text.replace("a.png", "a.png!").replace("b.png", "b.png!"));
    }

    #[test]
    fn finds_modules_in_import_maps() {
        let text = r#"{"imports": {"a": "/a.js", "./b.js": "/c.js", "d/": "/d/"},
            "scopes": {"/e/": {"a": "./f.js"}}, "integrity": {"/a.js": "sha384-x"}}"#;
        let (got, _) = marked(text, |visit| rewrite_import_map("/", text, visit));
        let want = r#"{"imports": {"a": "/a.js!", "./b.js!": "/c.js!", "d/": "/d/!"},
            "scopes": {"/e/!": {"a": "./f.js!"}}, "integrity": {"/a.js": "sha384-x"}}"#;
        assert_eq!(got, want);
    }

    #[test]
    fn reports_invalid_json() {
        assert!(rewrite_manifest("/m.json", "{\"a\": ", &mut |_| None).is_err());
    }
}
