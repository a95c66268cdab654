//! Cache tags, by which purges select responses.
//!
//! Edges read them from headers, operators type them. [`normalize_tag`] makes equal tags equal in
//! bytes.

/// Max length of a tag, in bytes of UTF-8.
pub const MAX_TAG: usize = 1_024;

/// Why a text is not a valid tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InvalidTag {
    /// It is empty or white space.
    #[error("must not be empty")]
    Empty,
    /// It is longer than [`MAX_TAG`].
    #[error("must be at most {MAX_TAG} bytes, this one has {0}")]
    TooLong(usize),
    /// It has a control character.
    #[error("must not contain control characters")]
    Control,
}

impl InvalidTag {
    /// Its name in JSON.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::TooLong(_) => "too-long",
            Self::Control => "control-character",
        }
    }
}

/// The separators of most tag headers.
pub const ALL_SEPARATORS: &[char] = &[' ', '\t', ','];

/// The separators of tags in the header `name`, which is in lower case.
pub fn list_separators(name: &str) -> &'static [char] {
    match name {
        "surrogate-key" => &[' ', '\t'],
        "cache-tag" => &[','],
        _ => ALL_SEPARATORS,
    }
}

/// The canonical tag in `text`, without surrounding white space. Case matters.
///
/// # Errors
/// The rule that `text` breaks.
pub fn normalize_tag(text: &str) -> Result<&str, InvalidTag> {
    let tag = text.trim();
    if tag.is_empty() {
        Err(InvalidTag::Empty)
    } else if tag.len() > MAX_TAG {
        Err(InvalidTag::TooLong(tag.len()))
    } else if tag.chars().any(char::is_control) {
        Err(InvalidTag::Control)
    } else {
        Ok(tag)
    }
}

#[cfg(test)]
mod tests {
    use super::{InvalidTag, MAX_TAG, normalize_tag};

    #[test]
    fn tags_have_one_spelling() {
        let (longest, longer) = ("é".repeat(MAX_TAG / 2), "é".repeat(MAX_TAG / 2 + 1));
        let rows = [
            ("sale", Ok("sale")),
            ("Sale", Ok("Sale")),
            (" \tnew arrivals ", Ok("new arrivals")),
            ("été", Ok("été")),
            ("c,d\"", Ok("c,d\"")),
            (&longest, Ok(&longest)),
            (&longer, Err(InvalidTag::TooLong(MAX_TAG + 2))),
            ("", Err(InvalidTag::Empty)),
            (" \t", Err(InvalidTag::Empty)),
            ("a\tb", Err(InvalidTag::Control)),
            ("a\u{92}b", Err(InvalidTag::Control)),
        ];
        for (text, want) in rows {
            assert_eq!(normalize_tag(text), want, "{text:?}");
        }
    }
}
