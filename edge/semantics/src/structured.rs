//! Structured fields (RFC 9651), as far as cache directives and groups need them.
//!
//! Strict, as RFC 9651 §4.2 demands: one error invalidates the whole field.

use http::HeaderValue;

use crate::list::is_tchar;

/// An item without its parameters. Only values that some caller uses are kept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BareItem {
    Integer(i64),
    Boolean(bool),
    String(String),
    Token(String),
    /// A valid decimal, byte sequence, date or display string; no directive has these types.
    Other,
}

/// A value in a dictionary or a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Member {
    Item(BareItem),
    InnerList,
}

/// Parses the members of a dictionary, in order; for a repeated key the last value wins. `None` if
/// the combined lines are not well formed. Calls `parameter` for each parameter.
pub(crate) fn parse_dictionary<'a>(
    lines: impl Iterator<Item = &'a HeaderValue>,
    mut parameter: impl FnMut(String, BareItem),
) -> Option<Vec<(String, Member)>> {
    let text = lines.map(HeaderValue::as_bytes).collect::<Vec<_>>().join(&b", "[..]);
    let mut parser = Parser { rest: &text };
    let mut members: Vec<(String, Member)> = Vec::new();
    parser.skip(b" ");
    while !parser.rest.is_empty() {
        let key = parser.parse_key()?;
        let member = if parser.eat(b'=') {
            parser.parse_member()?
        } else {
            Member::Item(BareItem::Boolean(true))
        };
        parser.parse_parameters()?.into_iter().for_each(|(key, value)| parameter(key, value));
        match members.iter_mut().find(|(existing, _)| *existing == key) {
            Some((_, existing)) => *existing = member,
            None => members.push((key, member)),
        }
        parser.skip(b" \t");
        if parser.rest.is_empty() {
            break;
        }
        parser.eat(b',').then_some(())?;
        parser.skip(b" \t");
        (!parser.rest.is_empty()).then_some(())?; // a trailing comma is invalid
    }
    Some(members)
}

/// The members of a list (RFC 9651 §4.2.1), without their parameters. `None` if the combined lines
/// are not well formed.
pub(crate) fn parse_list<'a>(lines: impl Iterator<Item = &'a HeaderValue>) -> Option<Vec<Member>> {
    let text = lines.map(HeaderValue::as_bytes).collect::<Vec<_>>().join(&b", "[..]);
    let mut parser = Parser { rest: &text };
    let mut members = Vec::new();
    parser.skip(b" ");
    while !parser.rest.is_empty() {
        let member = parser.parse_member()?;
        parser.parse_parameters()?;
        members.push(member);
        parser.skip(b" \t");
        if parser.rest.is_empty() {
            break;
        }
        parser.eat(b',').then_some(())?;
        parser.skip(b" \t");
        (!parser.rest.is_empty()).then_some(())?; // a trailing comma is invalid
    }
    Some(members)
}

/// Parses from left to right, as RFC 9651 §4.2 describes.
pub(crate) struct Parser<'a> {
    pub(crate) rest: &'a [u8],
}

impl Parser<'_> {
    fn peek(&self) -> Option<u8> {
        self.rest.first().copied()
    }

    fn next_byte(&mut self) -> Option<u8> {
        let (first, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*first)
    }

    pub(crate) fn eat(&mut self, byte: u8) -> bool {
        let found = self.peek() == Some(byte);
        if found {
            self.next_byte();
        }
        found
    }

    pub(crate) fn skip(&mut self, bytes: &[u8]) {
        while self.peek().is_some_and(|byte| bytes.contains(&byte)) {
            self.next_byte();
        }
    }

    fn take_while(&mut self, accept: impl Fn(u8) -> bool) -> String {
        let mut taken = String::new();
        while let Some(byte) = self.peek().filter(|byte| accept(*byte)) {
            taken.push(char::from(byte));
            self.next_byte();
        }
        taken
    }

    /// Parses a key (RFC 9651 §4.2.3.3).
    pub(crate) fn parse_key(&mut self) -> Option<String> {
        self.peek().filter(|byte| byte.is_ascii_lowercase() || *byte == b'*')?;
        let is_key_char = |byte: u8| {
            byte.is_ascii_lowercase() || byte.is_ascii_digit() || b"_-.*".contains(&byte)
        };
        Some(self.take_while(is_key_char))
    }

    fn parse_member(&mut self) -> Option<Member> {
        if !self.eat(b'(') {
            return self.parse_bare_item().map(Member::Item);
        }
        loop {
            self.skip(b" ");
            if self.eat(b')') {
                return Some(Member::InnerList);
            }
            self.parse_bare_item()?;
            self.parse_parameters()?;
            self.peek().filter(|byte| b" )".contains(byte))?;
        }
    }

    /// Parses parameters (RFC 9651 §4.2.3.2).
    pub(crate) fn parse_parameters(&mut self) -> Option<Vec<(String, BareItem)>> {
        let mut parameters = Vec::new();
        while self.eat(b';') {
            self.skip(b" ");
            let key = self.parse_key()?;
            let value =
                if self.eat(b'=') { self.parse_bare_item()? } else { BareItem::Boolean(true) };
            parameters.push((key, value));
        }
        Some(parameters)
    }

    /// Parses a bare item (RFC 9651 §4.2.3.1).
    pub(crate) fn parse_bare_item(&mut self) -> Option<BareItem> {
        match self.peek()? {
            b'-' | b'0'..=b'9' => self.parse_number(),
            b'"' => self.parse_string().map(BareItem::String),
            b'*' | b'A'..=b'Z' | b'a'..=b'z' => {
                Some(BareItem::Token(self.take_while(|b| is_tchar(b) || b == b':' || b == b'/')))
            }
            b'?' => {
                self.next_byte();
                match self.next_byte()? {
                    b'0' => Some(BareItem::Boolean(false)),
                    b'1' => Some(BareItem::Boolean(true)),
                    _ => None,
                }
            }
            b':' => {
                self.next_byte();
                self.take_while(|b| b.is_ascii_alphanumeric() || b"+/=".contains(&b));
                self.eat(b':').then_some(BareItem::Other)
            }
            b'@' => {
                self.next_byte();
                matches!(self.parse_number()?, BareItem::Integer(_)).then_some(BareItem::Other)
            }
            b'%' => {
                self.next_byte();
                self.eat(b'"').then_some(())?;
                self.take_while(|b| (b' '..=b'~').contains(&b) && b != b'"');
                self.eat(b'"').then_some(BareItem::Other)
            }
            _ => None,
        }
    }

    /// Parses a number (RFC 9651 §4.2.4): at most 15 digits, or 12 before and 3 after the point.
    fn parse_number(&mut self) -> Option<BareItem> {
        let sign = if self.eat(b'-') { -1 } else { 1 };
        let integer = self.take_while(|byte| byte.is_ascii_digit());
        if !self.eat(b'.') {
            let is_valid = !integer.is_empty() && integer.len() <= 15;
            return Some(BareItem::Integer(sign * is_valid.then(|| integer.parse::<i64>().ok())??));
        }
        let fraction = self.take_while(|byte| byte.is_ascii_digit());
        let is_valid = (1..=12).contains(&integer.len()) && (1..=3).contains(&fraction.len());
        is_valid.then_some(BareItem::Other)
    }

    /// Parses a string (RFC 9651 §4.2.5).
    fn parse_string(&mut self) -> Option<String> {
        self.next_byte(); // the opening quote
        let mut text = String::new();
        loop {
            match self.next_byte()? {
                b'"' => return Some(text),
                b'\\' => {
                    let escaped = self.next_byte().filter(|byte| b"\"\\".contains(byte))?;
                    text.push(char::from(escaped));
                }
                byte @ b' '..=b'~' => text.push(char::from(byte)),
                _ => return None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(lines: &[&str]) -> Option<Vec<(String, Member)>> {
        let lines = lines.iter().map(|l| HeaderValue::from_bytes(l.as_bytes()).unwrap());
        parse_dictionary(lines.collect::<Vec<_>>().iter(), |_, _| {})
    }

    fn item(bare: BareItem) -> Member {
        Member::Item(bare)
    }

    #[test]
    fn dictionaries_are_read_completely_or_not_at_all() {
        type Row<'a> = (&'a [&'a str], Option<&'a [(&'a str, Member)]>);
        let rows: [Row<'_>; 22] = [
            (&[""], Some(&[])),
            (&["a"], Some(&[("a", item(BareItem::Boolean(true)))])),
            (&["a=?0"], Some(&[("a", item(BareItem::Boolean(false)))])),
            (&["a=-12"], Some(&[("a", item(BareItem::Integer(-12)))])),
            (
                &["a=1", "b=2"],
                Some(&[("a", item(BareItem::Integer(1))), ("b", item(BareItem::Integer(2)))]),
            ),
            (&["a=1, a=2"], Some(&[("a", item(BareItem::Integer(2)))])), // the last counts
            (
                &["a=1;x;y=\"z\" ,\tb"],
                Some(&[("a", item(BareItem::Integer(1))), ("b", item(BareItem::Boolean(true)))]),
            ),
            (&["a=tok/en:*"], Some(&[("a", item(BareItem::Token("tok/en:*".into())))])),
            (&[r#"a="q \"\\""#], Some(&[("a", item(BareItem::String(r#"q "\"#.into())))])),
            (&["a=(1 \"b\";c  d);e"], Some(&[("a", Member::InnerList)])),
            (
                &["a=1.5, b=:aGk=:, c=@17, d=%\"x%20\""],
                Some(&[
                    ("a", item(BareItem::Other)),
                    ("b", item(BareItem::Other)),
                    ("c", item(BareItem::Other)),
                    ("d", item(BareItem::Other)),
                ]),
            ),
            (&["a=999999999999999"], Some(&[("a", item(BareItem::Integer(999_999_999_999_999)))])),
            (&["a=1000000000000000"], None), // 16 digits
            (&["a=1."], None),
            (&["A=1"], None), // keys are in lower case
            (&["a =1"], None),
            (&["a= 1"], None),
            (&["a=1,"], None),
            (&["a=1 b"], None),
            (&["a=\"x"], None),
            (&["a=(1"], None),
            (&["max-age=1, &&&"], None),
        ];
        for (lines, want) in rows {
            let want = want.map(|members| {
                members.iter().map(|(key, value)| ((*key).to_owned(), value.clone())).collect()
            });
            assert_eq!(read(lines), want, "{lines:?}");
        }
    }
}
