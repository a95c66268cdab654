//! What a purge selects: everything, a host, a URL, a path prefix or a tag.
//!
//! Only checks the syntax. Strings stay unchanged: each edge routes and normalises them itself,
//! because only it knows the sites.
//!
//! # Invariants
//! - One object is one selector: several kinds or unknown fields are errors.
//! - Texts hold no control characters, and only tags may hold white space. Their length is limited,
//!   so that an operation always fits into a frame.

use std::borrow::Cow;
use std::fmt;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::de::{self, MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::tag::normalize_tag;

/// Limit of selectors in one operation.
pub const MAX_SELECTORS: usize = 1_000;

/// Length limit of a URL or prefix, in bytes: the longest target that an edge must accept.
pub const MAX_TARGET: usize = 8 << 10;

/// Length limit of a host, in bytes: a name of 253, brackets and a port.
pub const MAX_HOST: usize = 262;

/// Max bytes of text in all selectors of an operation. Even when escaped, it fills at most half of
/// the largest frame.
pub const MAX_TEXT: usize = 512 << 10;

/// The fields that name a kind of selector.
pub(crate) const KINDS: [&str; 5] = ["all", "host", "url", "prefix", "tag"];

/// Selects cached responses.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Selector {
    /// All cached responses.
    All,
    /// All responses of the site with this host.
    Host(String),
    /// One URL with its exact normalised query: all variants, both schemes.
    Url(String),
    /// All responses whose path begins with `path`.
    Prefix {
        /// The host of the site; `None` for every site.
        host: Option<String>,
        /// Begins with a slash. It is a string prefix and need not end at a slash.
        path: String,
    },
    /// All responses with this `Surrogate-Key` or `Cache-Tag` value.
    Tag(String),
}

impl Selector {
    /// The kind in JSON, logs and metrics.
    pub const fn kind(&self) -> &'static str {
        match self {
            Self::All => "all",
            Self::Host(_) => "host",
            Self::Url(_) => "url",
            Self::Prefix { .. } => "prefix",
            Self::Tag(_) => "tag",
        }
    }

    /// Length of its text in bytes.
    pub fn text_len(&self) -> usize {
        match self {
            Self::All => 0,
            Self::Host(text) | Self::Url(text) | Self::Tag(text) => text.len(),
            Self::Prefix { host, path } => host.as_ref().map_or(0, String::len) + path.len(),
        }
    }

    /// A host.
    ///
    /// # Errors
    /// The rule that `text` breaks.
    pub fn host(text: String) -> Result<Self, String> {
        check_host(&text).map_err(|rule| format!("host {rule}"))?;
        Ok(Self::Host(text))
    }

    /// A URL with scheme and host, with only a host, or a path: of the default site, or else of all.
    ///
    /// # Errors
    /// The rule that `text` breaks.
    pub fn url(text: String) -> Result<Self, String> {
        check_visible("url", &text, MAX_TARGET)?;
        Ok(Self::Url(text))
    }

    /// A prefix: `/img/`, `host/img/` or `http://host/img/`.
    ///
    /// # Errors
    /// The rule that `text` breaks.
    pub fn prefix(text: &str) -> Result<Self, String> {
        check_visible("prefix", text, MAX_TARGET)?;
        let rest = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
        let rest = match rest {
            Some(rest) if rest.starts_with('/') => {
                return Err(format!("prefix {text:?} has a scheme and no host"));
            }
            rest => rest.unwrap_or(text),
        };
        let Some(slash) = rest.find('/') else {
            let rule = "must contain a path: \"/img/\", \"host/img/\" or \"http://host/img/\"";
            return Err(format!("prefix {rule}; use \"host\" for a whole site"));
        };
        let (host, path) = rest.split_at(slash);
        if path.contains(['?', '#']) {
            return Err("prefix must not contain a query or fragment: it matches paths".to_owned());
        }
        if !host.is_empty() {
            check_host(host).map_err(|rule| format!("prefix: its host {rule}"))?;
        }
        let host = (!host.is_empty()).then(|| host.to_owned());
        Ok(Self::Prefix { host, path: path.to_owned() })
    }

    /// A tag in canonical form.
    ///
    /// # Errors
    /// The rule that `text` breaks.
    pub fn tag(text: &str) -> Result<Self, String> {
        let tag = normalize_tag(text).map_err(|rule| format!("tag {rule}"))?;
        Ok(Self::Tag(tag.to_owned()))
    }
}

fn check_visible(what: &str, text: &str, max_len: usize) -> Result<(), String> {
    if text.is_empty() || text.len() > max_len {
        return Err(format!("{what} must be 1 to {max_len} bytes, this one has {}", text.len()));
    }
    if text.chars().any(|c| c.is_control() || c.is_whitespace()) {
        return Err(format!("{what} must not contain white space or control characters"));
    }
    Ok(())
}

fn check_host(text: &str) -> Result<(), String> {
    let is_valid = (1..=MAX_HOST).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._[]:".contains(&b));
    if is_valid {
        Ok(())
    } else {
        Err("must be a host name with an optional port, without scheme and path".to_owned())
    }
}

/// Checks whether `selectors` may be one operation.
///
/// # Errors
/// The rule that they break.
pub fn check_batch(selectors: &[Selector]) -> Result<(), String> {
    if selectors.is_empty() {
        return Err(format!("a selector is required: one of {}", KINDS.join(", ")));
    }
    if selectors.len() > MAX_SELECTORS {
        let count = selectors.len();
        return Err(format!("at most {MAX_SELECTORS} selectors are allowed, not {count}"));
    }
    let text: usize = selectors.iter().map(Selector::text_len).sum();
    if text > MAX_TEXT {
        return Err(format!("selectors must have at most {MAX_TEXT} bytes of text, not {text}"));
    }
    Ok(())
}

/// Reads the value of the field `name`, if it is a kind of selector.
pub(crate) fn read_selector<'de, A: MapAccess<'de>>(
    name: &str,
    map: &mut A,
) -> Result<Option<Selector>, A::Error> {
    let checked = match name {
        "all" if map.next_value::<bool>()? => Ok(Selector::All),
        "all" => Err("all must be true, or absent".to_owned()),
        "host" => Selector::host(map.next_value()?),
        "url" => Selector::url(map.next_value()?),
        "prefix" => Selector::prefix(&map.next_value::<String>()?),
        "tag" => Selector::tag(&map.next_value::<String>()?),
        _ => return Ok(None),
    };
    checked.map(Some).map_err(de::Error::custom)
}

impl<'de> Deserialize<'de> for Selector {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(SelectorVisitor)
    }
}

/// An object with one member, whose name is the kind.
impl JsonSchema for Selector {
    fn schema_name() -> Cow<'static, str> {
        "Selector".into()
    }

    fn json_schema(_generator: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "Selects cached responses by exactly one member",
            "type": "object",
            "properties": {
                "all": {"description": "All cached responses", "const": true},
                "host": {"description": "All responses of the site with this host", "type": "string"},
                "url": {"description": "One URL with all its variants", "type": "string"},
                "prefix": {"description": "All responses whose path starts with this prefix", "type": "string"},
                "tag": {"description": "All responses with this tag", "type": "string"},
            },
            "minProperties": 1,
            "maxProperties": 1,
            "additionalProperties": false,
        })
    }
}

struct SelectorVisitor;

impl<'de> Visitor<'de> for SelectorVisitor {
    type Value = Selector;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a selector: an object with one of {}", KINDS.join(", "))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Selector, A::Error> {
        let mut found: Option<Selector> = None;
        while let Some(name) = map.next_key::<String>()? {
            let selector = read_selector(&name, &mut map)?
                .ok_or_else(|| de::Error::unknown_field(&name, &KINDS))?;
            if let Some(first) = &found {
                let kinds = format!("{} and {}", first.kind(), selector.kind());
                return Err(de::Error::custom(format!("a selector has one kind, not {kinds}")));
            }
            found = Some(selector);
        }
        let none = || format!("a selector is required: one of {}", KINDS.join(", "));
        found.ok_or_else(|| de::Error::custom(none()))
    }
}

impl Serialize for Selector {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut map = to.serialize_map(Some(1))?;
        match self {
            Self::All => map.serialize_entry("all", &true)?,
            Self::Host(text) | Self::Url(text) | Self::Tag(text) => {
                map.serialize_entry(self.kind(), text)?;
            }
            Self::Prefix { host: None, path } => map.serialize_entry("prefix", path)?,
            Self::Prefix { host: Some(host), path } => {
                map.serialize_entry("prefix", &format!("{host}{path}"))?;
            }
        }
        map.end()
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_SELECTORS, MAX_TARGET, Selector, check_batch};
    use crate::tag::MAX_TAG;

    #[test]
    fn selectors_have_one_kind_and_a_fixed_format() {
        let prefix = |host: Option<&str>, path: &str| Selector::Prefix {
            host: host.map(str::to_owned),
            path: path.to_owned(),
        };
        let rows = [
            (r#"{"all":true}"#, Selector::All),
            (r#"{"host":"shop.example"}"#, Selector::Host("shop.example".into())),
            (r#"{"url":"http://a/b?c=1"}"#, Selector::Url("http://a/b?c=1".into())),
            (r#"{"url":"/b"}"#, Selector::Url("/b".into())),
            (r#"{"prefix":"/img/"}"#, prefix(None, "/img/")),
            (r#"{"prefix":"a.example:8080/img"}"#, prefix(Some("a.example:8080"), "/img")),
            (r#"{"prefix":"[::1]:80/"}"#, prefix(Some("[::1]:80"), "/")),
            (r#"{"tag":"sale-\"2026\""}"#, Selector::Tag("sale-\"2026\"".into())),
            (r#"{"tag":"Été à Paris"}"#, Selector::Tag("Été à Paris".into())),
        ];
        for (text, want) in rows {
            assert_eq!(serde_json::from_str::<Selector>(text).unwrap(), want, "{text}");
            assert_eq!(serde_json::to_string(&want).unwrap(), text);
        }
        let read: Selector =
            serde_json::from_str(r#"{"prefix":"https://a.example/img/"}"#).unwrap();
        assert_eq!(read, prefix(Some("a.example"), "/img/"));
        let read: Selector = serde_json::from_str(r#"{"tag":" new arrivals\t"}"#).unwrap();
        assert_eq!(read, Selector::Tag("new arrivals".into()));
    }

    #[test]
    fn explains_invalid_selectors() {
        let rows = [
            ("{}", "a selector is required"),
            ("[]", "an object with one of"),
            (r#"{"tga":"a"}"#, "unknown field `tga`"),
            (r#"{"tag":"a","url":"/b"}"#, "one kind, not tag and url"),
            (r#"{"tag":"a","tag":"b"}"#, "one kind, not tag and tag"),
            (r#"{"all":false}"#, "all must be true"),
            (r#"{"tag":" "}"#, "tag must not be empty"),
            (r#"{"tag":"a\nb"}"#, "tag must not contain control characters"),
            (r#"{"tag":7}"#, "expected a string"),
            (r#"{"host":"http://a"}"#, "without scheme"),
            (r#"{"url":"/a b"}"#, "not contain white space"),
            (r#"{"url":""}"#, "1 to 8192"),
            (r#"{"prefix":"shop.example"}"#, "must contain a path"),
            (r#"{"prefix":"http:///img"}"#, "no host"),
            (r#"{"prefix":"/img?a"}"#, "not contain a query"),
            (r#"{"prefix":"user@a/img"}"#, "its host must be"),
        ];
        for (text, want) in rows {
            let error = serde_json::from_str::<Selector>(text).unwrap_err().to_string();
            assert!(error.contains(want), "{text}: {error}");
        }
        let error = Selector::tag(&"x".repeat(MAX_TAG + 1)).unwrap_err();
        assert_eq!(error, "tag must be at most 1024 bytes, this one has 1025");
        assert!(Selector::url("x".repeat(MAX_TARGET)).is_ok());
        assert!(Selector::url("x".repeat(MAX_TARGET + 1)).is_err());
    }

    #[test]
    fn batches_are_limited() {
        let tags = |n: usize| vec![Selector::Tag("a".into()); n];
        assert!(check_batch(&tags(MAX_SELECTORS)).is_ok());
        assert!(check_batch(&tags(MAX_SELECTORS + 1)).unwrap_err().contains("at most 1000"));
        assert!(check_batch(&[]).unwrap_err().contains("required"));
        let urls = vec![Selector::Url("x".repeat(MAX_TARGET)); 65];
        assert!(check_batch(&urls[..64]).is_ok());
        assert!(check_batch(&urls).unwrap_err().contains("bytes of text"));
    }
}
