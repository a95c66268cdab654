//! Tags of responses, by which purges select them.
//!
//! Edges read them from header fields, operators type them. [`canonical`] makes equal tags equal in
//! bytes.

/// The longest tag, in bytes of UTF-8.
pub const MAX_TAG: usize = 1_024;

/// Why a text is not a valid tag.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotATag {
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

impl NotATag {
    /// The token in JSON.
    pub const fn token(self) -> &'static str {
        match self {
            Self::Empty => "empty",
            Self::TooLong(_) => "too-long",
            Self::Control => "control-character",
        }
    }
}

/// The canonical tag in `text`, without surrounding white space. Case matters.
///
/// # Errors
/// The rule that `text` breaks.
pub fn canonical(text: &str) -> Result<&str, NotATag> {
    let tag = text.trim();
    if tag.is_empty() {
        Err(NotATag::Empty)
    } else if tag.len() > MAX_TAG {
        Err(NotATag::TooLong(tag.len()))
    } else if tag.chars().any(char::is_control) {
        Err(NotATag::Control)
    } else {
        Ok(tag)
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_TAG, NotATag, canonical};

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
            (&longer, Err(NotATag::TooLong(MAX_TAG + 2))),
            ("", Err(NotATag::Empty)),
            (" \t", Err(NotATag::Empty)),
            ("a\tb", Err(NotATag::Control)),
            ("a\u{92}b", Err(NotATag::Control)),
        ];
        for (text, want) in rows {
            assert_eq!(canonical(text), want, "{text:?}");
        }
    }
}
