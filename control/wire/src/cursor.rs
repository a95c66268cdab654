//! Cursors, which say how far a node has read the log, and the positions of its entries.
//! `edge/cache/src/purge.rs` explains them beside the epochs of an edge.
//!
//! # Invariants
//! - Cursors and positions are URL-safe, limited in length, and valid in headers.
//! - A cursor names the cluster and the incarnation of its log, so that a foreign cursor can be
//!   distinguished from an old one.
//! - Positions of one log are also ordered as strings.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_config::units::serde_as_text;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Max length of a cursor, in bytes: enough for a version vector of dozens of replicas.
pub const MAX_CURSOR: usize = 8 << 10;

/// Version of the content of a cursor.
const VERSION: u8 = 1;

/// An edge's position in the stream. Edges only compare it and send it back.
#[derive(Debug, Clone, PartialEq, Eq, Hash, JsonSchema)]
#[schemars(inline)]
pub struct Cursor(String);

impl Cursor {
    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Decodes the cursor; `None` if it has an unknown format.
    pub fn decode(&self) -> Option<CursorData> {
        let bytes = URL_SAFE_NO_PAD.decode(&self.0).ok()?;
        let (encoded, rest) = postcard::take_from_bytes::<EncodedCursor>(&bytes).ok()?;
        let EncodedCursor { version, cluster, incarnation, at } = encoded;
        (version == VERSION && rest.is_empty()).then_some(CursorData { cluster, incarnation, at })
    }
}

impl Cursor {
    /// Whether this position includes everything up to `other`. `None` if they cannot be compared,
    /// because they belong to different logs, incarnations or versions.
    pub fn covers(&self, other: &Self) -> Option<bool> {
        if self == other {
            return Some(true);
        }
        let ours = self.decode()?;
        let theirs = other.decode()?;
        if (ours.cluster, ours.incarnation) != (theirs.cluster, theirs.incarnation) {
            return None;
        }
        match (ours.at, theirs.at) {
            (CursorPosition::Seq(ours), CursorPosition::Seq(theirs)) => Some(ours >= theirs),
            (CursorPosition::Vv(ours), CursorPosition::Vv(theirs)) => Some(
                theirs.iter().all(|(replica, n)| ours.get(replica).is_some_and(|have| have >= n)),
            ),
            (CursorPosition::Seq(_), CursorPosition::Vv(_))
            | (CursorPosition::Vv(_), CursorPosition::Seq(_)) => None,
        }
    }

    /// Whether both are vectors and this one includes `other`. Replicas may express one position by
    /// different vectors, so equality is not enough.
    pub fn covers_vector(&self, other: &Self) -> bool {
        let is_vector = |cursor: &Self| {
            matches!(cursor.decode(), Some(CursorData { at: CursorPosition::Vv(_), .. }))
        };
        self == other || (is_vector(other) && self.covers(other) == Some(true))
    }

    /// The element-wise max of both version vectors if they have the same cluster and incarnation;
    /// otherwise `other`.
    #[must_use]
    pub fn merge(&self, other: &Self) -> Self {
        let (Some(mut ours), Some(theirs)) = (self.decode(), other.decode()) else {
            return other.clone();
        };
        let same = (ours.cluster, ours.incarnation) == (theirs.cluster, theirs.incarnation);
        let (CursorPosition::Vv(merged), CursorPosition::Vv(incoming)) = (&mut ours.at, theirs.at)
        else {
            return other.clone();
        };
        if !same {
            return other.clone();
        }
        for (replica, n) in incoming {
            let merged = merged.entry(replica).or_default();
            *merged = n.max(*merged);
        }
        ours.encode()
    }
}

/// The content of a cursor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CursorData {
    /// The cluster that the log belongs to.
    pub cluster: [u8; 16],
    /// The incarnation of the log.
    pub incarnation: u64,
    /// The position.
    pub at: CursorPosition,
}

impl CursorData {
    /// Encodes it as a cursor.
    pub fn encode(&self) -> Cursor {
        let Self { cluster, incarnation, at } = self.clone();
        let encoded = EncodedCursor { version: VERSION, cluster, incarnation, at };
        let bytes = postcard::to_vec(&encoded).expect("cannot fail for plain data");
        Cursor(URL_SAFE_NO_PAD.encode(bytes))
    }
}

/// A position in a log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CursorPosition {
    /// Everything up to this sequence number.
    Seq(u64),
    /// A version vector: the number of operations from each replica.
    Vv(BTreeMap<String, u64>),
}

impl CursorPosition {
    /// The number of entries up to it. That orders vectors only if they are from a single replica.
    pub fn count_entries(&self) -> u64 {
        match self {
            Self::Seq(seq) => *seq,
            Self::Vv(counts) => counts.values().copied().fold(0, u64::saturating_add),
        }
    }
}

#[derive(Serialize, Deserialize)]
struct EncodedCursor {
    version: u8,
    cluster: [u8; 16],
    incarnation: u64,
    at: CursorPosition,
}

impl FromStr for Cursor {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid = (1..=MAX_CURSOR).contains(&text.len()) && is_url_safe(text);
        if is_valid { Ok(Self(text.to_owned())) } else { Err("is not a cursor".to_owned()) }
    }
}

/// Whether `text` consists of letters, digits, `-` and `_`.
pub(crate) fn is_url_safe(text: &str) -> bool {
    text.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_')
}

/// A position in the history of purges.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, JsonSchema)]
#[schemars(inline)]
pub struct Position(String);

impl Position {
    /// The position of the sequence number `seq`.
    pub fn from_seq(seq: u64) -> Self {
        Self(format!("{seq:020}"))
    }

    /// The text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The sequence number; `None` if it has another format.
    pub fn seq(&self) -> Option<u64> {
        let is_valid = self.0.len() == 20 && self.0.bytes().all(|b| b.is_ascii_digit());
        if is_valid { self.0.parse().ok() } else { None }
    }
}

impl FromStr for Position {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid = (1..=MAX_CURSOR).contains(&text.len()) && is_url_safe(text);
        if is_valid { Ok(Self(text.to_owned())) } else { Err("is not a position".to_owned()) }
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

serde_as_text!(Cursor, Position);

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::{any, proptest};

    use super::{Cursor, CursorData, CursorPosition, MAX_CURSOR, Position};

    #[test]
    fn cursors_have_a_fixed_format() {
        let rows = [
            (CursorPosition::Seq(300), "AQcHBwcHBwcHBwcHBwcHBwcCAKwC"),
            (
                CursorPosition::Vv(BTreeMap::from([("a".to_owned(), 5)])),
                "AQcHBwcHBwcHBwcHBwcHBwcCAQEBYQU",
            ),
        ];
        for (at, golden) in rows {
            let point = CursorData { cluster: [7; 16], incarnation: 2, at };
            assert_eq!(point.encode().as_str(), golden);
            assert_eq!(golden.parse::<Cursor>().unwrap().decode(), Some(point));
        }
    }

    #[test]
    fn cursors_cover_earlier_ones_of_the_same_incarnation() {
        let seq = |cluster, incarnation, n| {
            CursorData { cluster: [cluster; 16], incarnation, at: CursorPosition::Seq(n) }.encode()
        };
        let vv = |entries: &[(&str, u64)]| {
            let entries = entries.iter().map(|(name, n)| ((*name).to_owned(), *n)).collect();
            CursorData { cluster: [1; 16], incarnation: 1, at: CursorPosition::Vv(entries) }
                .encode()
        };
        let text = |text: &str| text.parse::<Cursor>().unwrap();
        let rows = [
            (seq(1, 1, 5), seq(1, 1, 5), Some(true)),
            (seq(1, 1, 5), seq(1, 1, 4), Some(true)),
            (seq(1, 1, 4), seq(1, 1, 5), Some(false)),
            (seq(1, 2, 5), seq(1, 1, 4), None),
            (seq(1, 1, 5), seq(2, 1, 4), None),
            (text("c5"), text("c5"), Some(true)),
            (text("c5"), text("c4"), None),
            (vv(&[("a", 2), ("b", 1)]), vv(&[("a", 2)]), Some(true)),
            (vv(&[("a", 2), ("b", 1)]), vv(&[("a", 1), ("b", 1)]), Some(true)),
            (vv(&[("a", 2), ("b", 1)]), vv(&[("a", 1), ("b", 2)]), Some(false)),
            (vv(&[("a", 2)]), vv(&[("c", 1)]), Some(false)),
            (seq(1, 1, 5), vv(&[]), None),
        ];
        for (here, there, want) in rows {
            assert_eq!(here.covers(&there), want, "{here} {there}");
        }
    }

    #[test]
    fn foreign_texts_have_no_content() {
        // Another version, extra bytes, truncated, arbitrary text.
        let rows = ["AgcHBwcHBwcHBwcHBwcHBwcCAKwC", "AQcHBwcHBwcHBwcHBwcHBwcCAKwCAA", "AQcH", "x"];
        for text in rows {
            assert_eq!(text.parse::<Cursor>().unwrap().decode(), None, "{text}");
        }
        for text in ["", "a b", "a=", "a\n", "é"] {
            assert!(text.parse::<Cursor>().is_err(), "{text:?}");
        }
        assert!("x".repeat(MAX_CURSOR).parse::<Cursor>().is_ok());
        assert!("x".repeat(MAX_CURSOR + 1).parse::<Cursor>().is_err());
    }

    proptest! {
        #[test]
        fn positions_are_ordered_as_strings(a in any::<u64>(), b in any::<u64>()) {
            assert_eq!(a.cmp(&b), Position::from_seq(a).cmp(&Position::from_seq(b)));
            assert_eq!(Position::from_seq(a).seq(), Some(a));
        }

        #[test]
        fn contents_round_trip(cluster in any::<[u8; 16]>(), incarnation in any::<u64>(),
                                  seq in any::<u64>()) {
            let point = CursorData { cluster, incarnation, at: CursorPosition::Seq(seq) };
            let text = point.encode().as_str().to_owned();
            assert_eq!(text.parse::<Cursor>().unwrap().decode(), Some(point));
        }

        #[test]
        fn arbitrary_text_never_panics(text in any::<String>()) {
            if let Ok(cursor) = text.parse::<Cursor>() {
                drop(cursor.decode());
            }
        }
    }
}
