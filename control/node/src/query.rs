//! Query parameters of API requests.
//!
//! Names are compared as they are written. Each API decides about unknown, empty and repeated
//! parameters.

use std::borrow::Cow;
use std::str::Utf8Error;

use percent_encoding::percent_decode_str;

/// What `+` means in a value.
#[derive(Debug, Clone, Copy)]
pub enum Plus {
    /// A plus sign, as in RFC 3986.
    Literal,
    /// A space, as in HTML forms.
    Space,
}

/// One parameter, not yet decoded.
#[derive(Debug, Clone, Copy)]
pub struct Param<'q> {
    /// The undecoded `name=value` text.
    pub raw: &'q str,
    /// The text before the first `=`.
    pub name: &'q str,
    /// `None` if there is no `=`.
    pub value: Option<&'q str>,
}

impl<'q> Param<'q> {
    /// Splits `name=value`.
    pub fn parse(raw: &'q str) -> Self {
        match raw.split_once('=') {
            Some((name, value)) => Self { raw, name, value: Some(value) },
            None => Self { raw, name: raw, value: None },
        }
    }

    /// Percent-decodes the value. A missing one is empty.
    ///
    /// # Errors
    /// If the result is not UTF-8.
    pub fn decode_value(self, plus: Plus) -> Result<String, Utf8Error> {
        percent_decode_str(&self.replace_plus(plus)).decode_utf8().map(Cow::into_owned)
    }

    /// Like [`Self::decode_value`], but replaces invalid UTF-8 with U+FFFD.
    pub fn decode_value_lossy(self, plus: Plus) -> String {
        percent_decode_str(&self.replace_plus(plus)).decode_utf8_lossy().into_owned()
    }

    fn replace_plus(self, plus: Plus) -> Cow<'q, str> {
        let value = self.value.unwrap_or_default();
        match plus {
            Plus::Literal => value.into(),
            Plus::Space => value.replace('+', " ").into(),
        }
    }
}

/// All parameters in order. Skips the gap in `a&&b`.
pub fn parse_params(query: &str) -> impl Iterator<Item = Param<'_>> {
    query.split('&').filter(|raw| !raw.is_empty()).map(Param::parse)
}

/// The parameters that start with `name=`, in order.
pub fn find_params<'q>(query: &'q str, name: &str) -> impl Iterator<Item = Param<'q>> {
    parse_params(query).filter(move |param| param.name == name && param.value.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_missing_values_from_empty_ones() {
        let query = "a&&a=&b=1=2&a=3";
        let all: Vec<_> = parse_params(query).map(|param| (param.name, param.value)).collect();
        assert_eq!(all, [("a", None), ("a", Some("")), ("b", Some("1=2")), ("a", Some("3"))]);
        let found: Vec<_> = find_params(query, "a").map(|param| param.raw).collect();
        assert_eq!(found, ["a=", "a=3"]);
    }

    #[test]
    fn decodes_values() {
        let param = Param::parse("a=b+%2B%E2%82%AC");
        assert_eq!(param.decode_value(Plus::Literal).unwrap(), "b++€");
        assert_eq!(param.decode_value(Plus::Space).unwrap(), "b +€");
        let invalid = Param::parse("a=%ff");
        assert!(invalid.decode_value(Plus::Literal).is_err());
        assert_eq!(invalid.decode_value_lossy(Plus::Literal), "\u{fffd}");
    }
}
