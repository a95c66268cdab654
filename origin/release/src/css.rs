//! References in CSS: `url()`, `src()`, `@import`, `image-set()`, and source maps.
//!
//! Reads token by token (CSS Syntax 3), so that all other bytes stay unchanged, even in new or
//! invalid rules.

use cssparser::{ParseError, Parser, Token, serialize_string};

use crate::url_ref::{Edits, UrlRef, UrlRole, Visitor};

/// Start of the comment with a source map's URL.
const SOURCE_MAP: &str = "# sourceMappingURL=";

/// Whether the strings in a block are URLs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StringContext {
    Text,
    Urls,
}

/// Passes the URLs of a style sheet or of declarations in `text` to `visit`.
pub(crate) fn rewrite(base: &str, text: &str, visit: &mut Visitor<'_>) -> Option<String> {
    let mut rewriter = Rewriter { base, text, visit, edits: Edits::default() };
    rewriter.visit_block(&mut Parser::new(text), StringContext::Text);
    rewriter.edits.apply(text)
}

struct Rewriter<'r, 'v> {
    base: &'r str,
    text: &'r str,
    visit: &'r mut Visitor<'v>,
    edits: Edits,
}

impl Rewriter<'_, '_> {
    /// Reads the rest of the current block.
    fn visit_block(&mut self, parser: &mut Parser<'_>, context: StringContext) {
        // The at-rule whose prelude (up to a semicolon or block) is being read. URLs are treated
        // differently there.
        let mut prelude: Option<AtRule> = None;
        loop {
            let start = parser.position().byte_index();
            let Ok(token) = parser.next_including_whitespace_and_comments().cloned() else {
                return;
            };
            let span = start..parser.position().byte_index();
            match token {
                Token::AtKeyword(name) => prelude = Some(AtRule::from_name(&name)),
                Token::Semicolon => prelude = None,
                Token::CurlyBracketBlock => {
                    prelude = None;
                    self.visit_nested(parser, StringContext::Text);
                }
                Token::UnquotedUrl(url) if prelude != Some(AtRule::Namespace) => {
                    if let Some(new) = self.visit_url(&url) {
                        self.edits.replace(span, format!("url({})", quote_url(&new, '"')));
                    }
                    prelude = prelude.map(|_| AtRule::Other);
                }
                Token::QuotedString(url)
                    if context == StringContext::Urls || prelude == Some(AtRule::Import) =>
                {
                    if let Some(new) = self.visit_url(&url) {
                        let quote = self.text.get(span.clone()).and_then(|raw| raw.chars().next());
                        self.edits.replace(span, quote_url(&new, quote.unwrap_or('"')));
                    }
                    prelude = prelude.map(|_| AtRule::Other);
                }
                Token::Function(name) => {
                    let is_url = ["url", "src", "image-set", "-webkit-image-set"]
                        .iter()
                        .any(|known| name.eq_ignore_ascii_case(known));
                    let is_url = is_url && prelude != Some(AtRule::Namespace);
                    self.visit_nested(
                        parser,
                        if is_url { StringContext::Urls } else { StringContext::Text },
                    );
                    prelude = prelude.map(|_| AtRule::Other);
                }
                Token::ParenthesisBlock | Token::SquareBracketBlock => {
                    self.visit_nested(parser, StringContext::Text);
                }
                Token::Comment(comment) => self.visit_comment(comment, span.start + "/*".len()),
                _ => {}
            }
        }
    }

    fn visit_nested(&mut self, parser: &mut Parser<'_>, context: StringContext) {
        let result: Result<(), ParseError<()>> = parser.parse_nested_block(|parser| {
            self.visit_block(parser, context);
            Ok(())
        });
        // Blocks deeper than the parser's limit stay unchanged; browsers ignore them, too.
        result.unwrap_or_default();
    }

    fn visit_comment(&mut self, comment: &str, start: usize) {
        let Some(url) = comment.strip_prefix(SOURCE_MAP) else { return };
        let start = start + SOURCE_MAP.len();
        let url = url.trim_end();
        if let Some(new) = self.visit_url(url) {
            self.edits.replace(start..start + url.len(), new);
        }
    }

    fn visit_url(&mut self, url: &str) -> Option<String> {
        let url_ref = UrlRef { base: self.base, url, role: UrlRole::Load };
        (self.visit)(url_ref).map(|replacement| replacement.url)
    }
}

/// The kind of an at-rule, which determines the meaning of its first string or URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AtRule {
    Import,
    /// The URL is only an identifier, and is never loaded.
    Namespace,
    Other,
}

impl AtRule {
    fn from_name(name: &str) -> Self {
        match name.to_ascii_lowercase().as_str() {
            "import" => Self::Import,
            "namespace" => Self::Namespace,
            _ => Self::Other,
        }
    }
}

fn quote_url(url: &str, quote: char) -> String {
    if quote == '\'' && !url.contains(['\'', '\\', '\n']) {
        return format!("'{url}'");
    }
    let mut quoted = String::with_capacity(url.len() + 2);
    // Writing into memory cannot fail.
    serialize_string(url, &mut quoted).unwrap_or_default();
    quoted
}

#[cfg(test)]
mod tests {
    use super::rewrite;
    use crate::url_ref::marked;

    #[test]
    fn finds_all_loaded_urls_and_changes_nothing_else() {
        let rows = [
            ("a{b:url(x.png)}", "a{b:url(\"x.png!\")}"),
            ("a{b:url( 'x.png' ) }", "a{b:url( 'x.png!' ) }"),
            ("a{b:url(\"x\\2e png\")}", "a{b:url(\"x.png!\")}"),
            (
                "@import 'a.css' layer(x) supports(display: grid);",
                "@import 'a.css!' layer(x) supports(display: grid);",
            ),
            ("@import url(a.css) screen;b{c:d}", "@import url(\"a.css!\") screen;b{c:d}"),
            ("@charset \"utf-8\";", "@charset \"utf-8\";"),
            (
                "@namespace url(http://x);@namespace a 'b';",
                "@namespace url(http://x);@namespace a 'b';",
            ),
            (
                "a{b:image-set(\"x.png\" type(\"image/png\") 1x)}",
                "a{b:image-set(\"x.png!\" type(\"image/png\") 1x)}",
            ),
            (
                "@media print{@font-face{src:url(a.woff2)format(\"woff2\")}}",
                "@media print{@font-face{src:url(\"a.woff2!\")format(\"woff2\")}}",
            ),
            (
                "a::before{content:\"url(x.png)\"}/* url(x) */",
                "a::before{content:\"url(x.png)\"}/* url(x) */",
            ),
            ("a{}\n/*# sourceMappingURL=a.css.map */", "a{}\n/*# sourceMappingURL=a.css.map! */"),
            (
                "a{--x:url(x.png);b:c;;}}} d{e:url(y.png",
                "a{--x:url(\"x.png!\");b:c;;}}} d{e:url(\"y.png!\")",
            ),
            ("background:url(x.png);color:red", "background:url(\"x.png!\");color:red"),
            ("a{b:c(}", "a{b:c(}"),
        ];
        for (text, want) in rows {
            let (got, _) = marked(text, |visit| Ok(rewrite("/a.css", text, visit)));
            assert_eq!(got, want, "{text}");
        }
    }
}
