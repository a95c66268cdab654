//! References in CSS: `url()`, `src()`, `@import`, `image-set()`, and source maps.
//!
//! Reads token by token (CSS Syntax 3), so that all other bytes stay unchanged, even in new or
//! invalid rules.

use cssparser::{ParseError, Parser, ParserInput, Token, serialize_string};

use crate::mention::{Edits, Mention, Role, Visit};

/// Start of the comment with a source map's URL.
const SOURCE_MAP: &str = "# sourceMappingURL=";

/// The meaning of a string in its context.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Strings {
    Text,
    Urls,
}

/// Passes the URLs of a style sheet or of declarations in `text` to `visit`.
pub(crate) fn read(base: &str, text: &str, visit: &mut Visit<'_>) -> Option<String> {
    let mut reader = Reader { base, text, visit, edits: Edits::default() };
    reader.block(&mut Parser::new(&mut ParserInput::new(text)), Strings::Text);
    reader.edits.apply(text)
}

struct Reader<'r, 'v> {
    base: &'r str,
    text: &'r str,
    visit: &'r mut Visit<'v>,
    edits: Edits,
}

impl Reader<'_, '_> {
    /// Reads the rest of the current block.
    fn block(&mut self, parser: &mut Parser<'_, '_>, strings: Strings) {
        // The prelude of an at-rule, up to a semicolon or block, has its own rules.
        let mut prelude: Option<AtRule> = None;
        loop {
            let start = parser.position().byte_index();
            let Ok(token) = parser.next_including_whitespace_and_comments().cloned() else {
                return;
            };
            let at = start..parser.position().byte_index();
            match token {
                Token::AtKeyword(name) => prelude = Some(AtRule::of(&name)),
                Token::Semicolon => prelude = None,
                Token::CurlyBracketBlock => {
                    prelude = None;
                    self.nested(parser, Strings::Text);
                }
                Token::UnquotedUrl(url) if prelude != Some(AtRule::Namespace) => {
                    if let Some(new) = self.ask(&url) {
                        self.edits.put(at, format!("url({})", quoted(&new, '"')));
                    }
                    prelude = prelude.map(|_| AtRule::Other);
                }
                Token::QuotedString(url)
                    if strings == Strings::Urls || prelude == Some(AtRule::Import) =>
                {
                    if let Some(new) = self.ask(&url) {
                        let quote = self.text.get(at.clone()).and_then(|raw| raw.chars().next());
                        self.edits.put(at, quoted(&new, quote.unwrap_or('"')));
                    }
                    prelude = prelude.map(|_| AtRule::Other);
                }
                Token::Function(name) => {
                    let is_url = ["url", "src", "image-set", "-webkit-image-set"]
                        .iter()
                        .any(|known| name.eq_ignore_ascii_case(known));
                    let is_url = is_url && prelude != Some(AtRule::Namespace);
                    self.nested(parser, if is_url { Strings::Urls } else { Strings::Text });
                    prelude = prelude.map(|_| AtRule::Other);
                }
                Token::ParenthesisBlock | Token::SquareBracketBlock => {
                    self.nested(parser, Strings::Text);
                }
                Token::Comment(comment) => self.comment(comment, at.start + "/*".len()),
                _ => {}
            }
        }
    }

    fn nested(&mut self, parser: &mut Parser<'_, '_>, strings: Strings) {
        let inside: Result<(), ParseError<'_, ()>> = parser.parse_nested_block(|parser| {
            self.block(parser, strings);
            Ok(())
        });
        // Blocks deeper than the parser's limit stay unchanged; browsers ignore them, too.
        inside.unwrap_or_default();
    }

    fn comment(&mut self, comment: &str, start: usize) {
        let Some(url) = comment.strip_prefix(SOURCE_MAP) else { return };
        let start = start + SOURCE_MAP.len();
        let url = url.trim_end();
        if let Some(new) = self.ask(url) {
            self.edits.put(start..start + url.len(), new);
        }
    }

    fn ask(&mut self, url: &str) -> Option<String> {
        let mention = Mention { base: self.base, url, role: Role::Load };
        (self.visit)(mention).map(|instead| instead.url)
    }
}

/// What an at-rule does with its first string or URL.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum AtRule {
    Import,
    /// Only a name, never loaded.
    Namespace,
    Other,
}

impl AtRule {
    fn of(name: &str) -> Self {
        match name.to_ascii_lowercase().as_str() {
            "import" => Self::Import,
            "namespace" => Self::Namespace,
            _ => Self::Other,
        }
    }
}

fn quoted(url: &str, quote: char) -> String {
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
    use super::read;
    use crate::mention::marked;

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
            let (got, _) = marked(text, |visit| Ok(read("/a.css", text, visit)));
            assert_eq!(got, want, "{text}");
        }
    }
}
