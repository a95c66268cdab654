//! Parses the directives of `Cache-Control` and similar headers (§5.2), even malformed ones.
//!
//! # Invariants
//! - A malformed member, such as `public no-store`, is read as one directive per word, without
//!   arguments, so that a prohibition applies wherever it is.
//! - Quoted text of an extension is not a directive.
//! - Parsing takes time linear in the length of the header, and does not allocate unless an
//!   argument has escapes.

use std::borrow::Cow;
use std::time::Duration;

use http::HeaderValue;

use crate::list::{self, Member, is_tchar, parse_delta_seconds};

/// The directives that this crate recognises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DirectiveName {
    MaxAge,
    SMaxage,
    StaleWhileRevalidate,
    StaleIfError,
    NoStore,
    NoCache,
    Private,
    Public,
    MustRevalidate,
    ProxyRevalidate,
    MustUnderstand,
    NoTransform,
    Immutable,
    MinFresh,
    MaxStale,
    OnlyIfCached,
}

impl DirectiveName {
    pub(crate) const ALL: [(&'static str, Self); 16] = [
        ("max-age", Self::MaxAge),
        ("s-maxage", Self::SMaxage),
        ("stale-while-revalidate", Self::StaleWhileRevalidate),
        ("stale-if-error", Self::StaleIfError),
        ("no-store", Self::NoStore),
        ("no-cache", Self::NoCache),
        ("private", Self::Private),
        ("public", Self::Public),
        ("must-revalidate", Self::MustRevalidate),
        ("proxy-revalidate", Self::ProxyRevalidate),
        ("must-understand", Self::MustUnderstand),
        ("no-transform", Self::NoTransform),
        ("immutable", Self::Immutable),
        ("min-fresh", Self::MinFresh),
        ("max-stale", Self::MaxStale),
        ("only-if-cached", Self::OnlyIfCached),
    ];

    fn from_name(name: &[u8]) -> Option<Self> {
        let mut all = Self::ALL.iter();
        all.find(|(entry, _)| name.eq_ignore_ascii_case(entry.as_bytes())).map(|(_, entry)| *entry)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Directive<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) kind: Option<DirectiveName>,
    pub(crate) argument: Argument<'a>,
}

/// The part after the `=` of a directive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Argument<'a> {
    None,
    Token(&'a [u8]),
    Quoted(Cow<'a, [u8]>),
    /// Malformed, or part of a malformed member.
    Invalid,
}

/// The directives in all lines of a header.
pub(crate) fn parse_directives<'a>(
    lines: impl Iterator<Item = &'a HeaderValue>,
) -> impl Iterator<Item = Directive<'a>> {
    lines.flat_map(|line| list::split_members(line.as_bytes())).flat_map(parse_member)
}

/// The directive of a member, or each word of a malformed one.
pub(crate) fn parse_member(member: Member<'_>) -> impl Iterator<Item = Directive<'_>> {
    let parsed =
        Some(Directive::parse(member.text)).filter(|parsed| member.closed && parsed.is_valid());
    let words = Words { rest: if parsed.is_some() { b"" } else { member.text } };
    parsed.into_iter().chain(words)
}

impl<'a> Directive<'a> {
    fn parse(text: &'a [u8]) -> Self {
        let end = text.iter().position(|byte| !is_tchar(*byte)).unwrap_or(text.len());
        let (name, rest) = text.split_at_checked(end).unwrap_or((text, b""));
        let argument = match rest {
            [] => Argument::None,
            [b'=', b'"', quoted @ .., b'"'] => unescape(quoted),
            [b'=', token @ ..] if !token.is_empty() && token.iter().all(|byte| is_tchar(*byte)) => {
                Argument::Token(token)
            }
            _ => Argument::Invalid,
        };
        Self { name, kind: DirectiveName::from_name(name), argument }
    }

    /// Whether the directive is well formed and its argument has a valid form.
    fn is_valid(&self) -> bool {
        let is_bare = matches!(self.argument, Argument::None);
        match self.kind {
            // Shells and templates leave apostrophes around values; no extension has one in its
            // name.
            None => !matches!(self.argument, Argument::Invalid) && !self.name.contains(&b'\''),
            Some(
                DirectiveName::MaxAge
                | DirectiveName::SMaxage
                | DirectiveName::StaleWhileRevalidate
                | DirectiveName::StaleIfError
                | DirectiveName::MinFresh,
            ) => self.argument.seconds().is_some(),
            Some(DirectiveName::MaxStale) => is_bare || self.argument.seconds().is_some(),
            Some(DirectiveName::NoCache | DirectiveName::Private) => {
                is_bare || self.argument.is_list_of_names()
            }
            Some(
                DirectiveName::NoStore
                | DirectiveName::Public
                | DirectiveName::MustRevalidate
                | DirectiveName::ProxyRevalidate
                | DirectiveName::MustUnderstand
                | DirectiveName::NoTransform
                | DirectiveName::Immutable
                | DirectiveName::OnlyIfCached,
            ) => is_bare,
        }
    }
}

impl Argument<'_> {
    pub(crate) fn seconds(&self) -> Option<Duration> {
        match self {
            Self::Token(text) => parse_delta_seconds(text),
            Self::Quoted(text) => parse_delta_seconds(text), // §5.2: both forms are accepted
            Self::None | Self::Invalid => None,
        }
    }

    /// Whether it is a quoted list of header names (§5.2.2.4).
    fn is_list_of_names(&self) -> bool {
        let Self::Quoted(text) = self else { return false };
        let mut names = text.split(|byte| *byte == b',').map(<[u8]>::trim_ascii);
        names.all(|name| name.iter().all(|byte| is_tchar(*byte)))
    }
}

/// The words of a malformed member.
struct Words<'a> {
    rest: &'a [u8],
}

impl<'a> Iterator for Words<'a> {
    type Item = Directive<'a>;

    fn next(&mut self) -> Option<Directive<'a>> {
        let is_letter = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
        loop {
            let start = self.rest.iter().position(is_letter)?;
            let text = self.rest.get(start..)?;
            let end = text.iter().position(|byte| !is_letter(byte)).unwrap_or(text.len());
            let (name, rest) = text.split_at_checked(end)?;
            let kind = DirectiveName::from_name(name);
            match skip_quoted(rest).filter(|_| kind.is_none()) {
                Some(after) => self.rest = after,
                None => {
                    self.rest = rest;
                    return Some(Directive { name, kind, argument: Argument::Invalid });
                }
            }
        }
    }
}

/// The text after the quoted argument at the start of `text`, if the quotes close and end a word.
fn skip_quoted(text: &[u8]) -> Option<&[u8]> {
    let quoted = text.strip_prefix(b"=\"")?;
    let mut escaped = false;
    let end = quoted.iter().position(|byte| {
        let ends = *byte == b'"' && !escaped;
        escaped = *byte == b'\\' && !escaped;
        ends
    })?;
    let after = quoted.get(end + 1..)?;
    after.first().is_none_or(|byte| b" \t,;".contains(byte)).then_some(after)
}

/// The text of a quoted string (RFC 9110 §5.6.4) between its quotes.
fn unescape(quoted: &[u8]) -> Argument<'_> {
    if !quoted.iter().any(|byte| b"\\\"".contains(byte)) {
        return Argument::Quoted(Cow::Borrowed(quoted));
    }
    let mut text = Vec::with_capacity(quoted.len());
    let mut bytes = quoted.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => match bytes.next() {
                Some(escaped) => text.push(*escaped),
                None => return Argument::Invalid,
            },
            b'"' => return Argument::Invalid,
            _ => text.push(*byte),
        }
    }
    Argument::Quoted(Cow::Owned(text))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Names of the directives of a field, with `!` if the argument is broken.
    fn read(line: &str) -> Vec<String> {
        let line = HeaderValue::from_str(line).unwrap();
        let reported = |directive: Directive<'_>| {
            let mark = if directive.argument == Argument::Invalid { "!" } else { "" };
            format!("{}{mark}", str::from_utf8(directive.name).unwrap())
        };
        parse_directives([&line].into_iter()).map(reported).collect()
    }

    #[test]
    fn malformed_members_count_word_by_word() {
        let rows: [(&str, &[&str]); 20] = [
            ("max-age=60, x=\"private\", public", &["max-age", "x", "public"]),
            ("public no-store", &["public!", "no-store!"]),
            ("public\tno-store", &["public!", "no-store!"]),
            ("max-age=60;no-store", &["max-age!", "60!", "no-store!"]),
            ("a, public no-store, b", &["a", "public!", "no-store!", "b"]),
            ("max-age=\"60, no-store\"", &["max-age!", "60!", "no-store!"]),
            ("max-age=\"60, no-store", &["max-age!", "60!", "no-store!"]),
            ("\"no-store\"", &["no-store!"]),
            ("'max-age=60, no-store'", &["max-age!", "60!", "no-store!"]),
            ("private=no-store", &["private!", "no-store!"]),
            ("x=no-store", &["x"]),
            ("x=\"no-store\" private", &["private!"]),
            ("x=\"no-store\"; private", &["private!"]),
            ("private x=\"a\\\", no-store\"", &["private!"]),
            ("x=\"a\"no-store", &["x!", "a!", "no-store!"]),
            ("a\", no-store, \"b", &["a!", "no-store!", "b!"]),
            ("x=\"a, y=\"b c", &["x!", "a!", "y!", "b!", "c!"]),
            ("no-storefoo bar-private", &["no-storefoo!", "bar-private!"]),
            ("no-cache=\"a, b\", no-cache=\"a b\"", &["no-cache", "no-cache!", "a!", "b!"]),
            ("", &[""]),
        ];
        for (line, want) in rows {
            assert_eq!(read(line), want, "{line:?}");
        }
    }
}
