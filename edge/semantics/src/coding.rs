//! Content negotiation: the codings that a request accepts, and which of the available ones it gets
//! (RFC 9110 §12.5.3).
//!
//! [`crate::derived`] decides whether a response may be compressed.
//!
//! # Invariants
//! - A coding that the request rejects is never chosen.
//! - Nothing here allocates.
//!
//! # Deviations
//! - An absent or empty `Accept-Encoding` accepts only identity. RFC 9110 would allow any coding,
//!   but clients without the header do not decode.

use http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, HeaderMap, HeaderValue};

use crate::list;
use crate::lookup::list_lines;

/// A content coding (RFC 9110 §8.4.1).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Coding {
    /// RFC 1952, also as `x-gzip`.
    Gzip,
    /// RFC 7932.
    Br,
    /// RFC 8878.
    Zstd,
}

impl Coding {
    /// All codings, each at its [`Coding::index`].
    pub const ALL: [Self; 3] = [Self::Gzip, Self::Br, Self::Zstd];

    /// The coding's registered name.
    pub const fn token(self) -> &'static str {
        match self {
            Self::Gzip => "gzip",
            Self::Br => "br",
            Self::Zstd => "zstd",
        }
    }

    /// The coding's index in per-coding arrays.
    pub const fn index(self) -> usize {
        match self {
            Self::Gzip => 0,
            Self::Br => 1,
            Self::Zstd => 2,
        }
    }

    /// Finds a coding by its name, in any case.
    pub fn from_name(name: &[u8]) -> Option<Self> {
        let is = |coding: &Self| name.eq_ignore_ascii_case(coding.token().as_bytes());
        if name.eq_ignore_ascii_case(b"x-gzip") {
            return Some(Self::Gzip); // RFC 9110 §8.4.1.3
        }
        Self::ALL.into_iter().find(is)
    }
}

/// Other names that browsers and tools send in `Accept-Encoding`.
const WELL_KNOWN: [&[u8]; 7] =
    [b"*", b"identity", b"deflate", b"compress", b"x-compress", b"dcb", b"dcz"];

/// Whether `Accept-Encoding` has only well-known codings, and thus no client text that an origin
/// could reflect in its response.
pub fn has_only_known_codings(request: &HeaderMap) -> bool {
    let lines = request.get_all(ACCEPT_ENCODING).iter();
    lines.flat_map(|line| list::split_members(line.as_bytes())).all(|member| {
        let mut parts = member.text.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
        let name = parts.next().unwrap_or_default();
        let is_known = name.is_empty()
            || Coding::from_name(name).is_some()
            || WELL_KNOWN.iter().any(|other| name.eq_ignore_ascii_case(other));
        let is_weight =
            |text: &[u8]| text.len() <= b"q=0.123".len() && parse_weight(text).is_some();
        is_known && parts.next().is_none_or(is_weight) && parts.next().is_none()
    })
}

/// Whether a response uses only codings that `request` accepts and that the cache key distinguishes
/// ([`crate::vary::Codings`]).
pub fn has_keyed_codings(request: &HeaderMap, response: &HeaderMap) -> bool {
    let accepted = AcceptEncoding::from_headers(request);
    let is_accepted = |name| Coding::from_name(name).is_some_and(|coding| accepted.accepts(coding));
    content_codings(response).all(is_accepted)
}

/// Whether the client of `request` can use the body of `response` as it is.
pub fn can_decode(request: &HeaderMap, response: &HeaderMap) -> bool {
    if content_codings(response).next().is_none() {
        return AcceptEncoding::from_headers(request).accepts_identity();
    }
    has_keyed_codings(request, response)
}

/// What current browsers send. Several steps of a request read it, and need not parse it.
const BROWSER_CODINGS: &str = "gzip, deflate, br, zstd";

/// A weight in thousandths (RFC 9110 §12.4.2); 0 means not acceptable.
type Weight = u16;

/// The codings that a request accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AcceptEncoding {
    named: [Option<Weight>; 3],
    identity: Option<Weight>,
    any: Option<Weight>,
}

impl AcceptEncoding {
    /// Parses `Accept-Encoding`. A coding with an invalid weight is not accepted; of two weights
    /// for one coding, the lower applies.
    pub fn from_headers(request: &HeaderMap) -> Self {
        if list::single_value(request, &ACCEPT_ENCODING).is_some_and(|line| line == BROWSER_CODINGS)
        {
            return Self { named: [Some(1_000); 3], identity: None, any: None };
        }
        Self::parse_lines(list_lines(request, &ACCEPT_ENCODING))
    }

    fn parse_lines<'a>(lines: impl Iterator<Item = &'a HeaderValue>) -> Self {
        let mut accepted = Self::default();
        for member in lines.flat_map(|line| list::split_members(line.as_bytes())) {
            let (name, weight) = parse_preference(member.text);
            let (slot, weight) = if name == b"*" {
                (Some(&mut accepted.any), weight)
            } else if name.eq_ignore_ascii_case(b"identity") {
                (Some(&mut accepted.identity), weight)
            } else {
                let coding = Coding::from_name(name);
                let slot = coding.and_then(|coding| accepted.named.get_mut(coding.index()));
                (slot, Some(weight.unwrap_or(0)))
            };
            // An invalid weight rejects a coding, but not identity.
            if let (Some(slot), Some(weight)) = (slot, weight) {
                *slot = Some(slot.map_or(weight, |old| old.min(weight)));
            }
        }
        accepted
    }

    /// Whether the request accepts `coding`.
    pub fn accepts(self, coding: Coding) -> bool {
        self.weight(coding) > 0
    }

    /// Whether the request accepts identity, which only `identity;q=0` or `*;q=0` excludes.
    pub fn accepts_identity(self) -> bool {
        self.identity.or(self.any) != Some(0)
    }

    fn weight(self, coding: Coding) -> Weight {
        self.named.get(coding.index()).copied().flatten().or(self.any).unwrap_or(0)
    }
}

/// Codings of the content, in the order of their application: `Content-Encoding` without
/// `identity`.
pub(crate) fn content_codings(response: &HeaderMap) -> impl Iterator<Item = &[u8]> {
    let lines = list_lines(response, &CONTENT_ENCODING);
    let members =
        lines.flat_map(|line| list::split_members(line.as_bytes())).map(|member| member.text);
    members.filter(|name| !name.is_empty() && !name.eq_ignore_ascii_case(b"identity"))
}

/// Whether `request` accepts a coding, which need not be among [`Coding::ALL`].
pub(crate) fn accepts(request: &HeaderMap, coding: &[u8]) -> bool {
    let is_match = |name: &[u8]| match Coding::from_name(coding) {
        Some(known) => Coding::from_name(name) == Some(known),
        None => name.eq_ignore_ascii_case(coding),
    };
    let mut named = None;
    let mut any = None;
    let lines = request.get_all(ACCEPT_ENCODING).iter();
    for member in lines.flat_map(|line| list::split_members(line.as_bytes())) {
        let (name, weight) = parse_preference(member.text);
        let slot = match name {
            b"*" => &mut any,
            _ if is_match(name) => &mut named,
            _ => continue,
        };
        let weight = weight.unwrap_or(0);
        *slot = Some(slot.map_or(weight, |old: Weight| old.min(weight)));
    }
    named.or(any).is_some_and(|weight| weight > 0)
}

/// Whether `request` names `coding` explicitly and accepts it; `*` is not enough.
pub(crate) fn accepts_by_name(request: &HeaderMap, coding: &str) -> bool {
    let lines = request.get_all(ACCEPT_ENCODING).iter();
    let mut members = lines.flat_map(|line| list::split_members(line.as_bytes()));
    members.any(|member| parse_preference(member.text).0.eq_ignore_ascii_case(coding.as_bytes()))
        && accepts(request, coding.as_bytes())
}

/// Parses a member such as `gzip;q=0.5` into name and weight. The weight is `None` if invalid.
fn parse_preference(member: &[u8]) -> (&[u8], Option<Weight>) {
    let mut parts = member.split(|byte| *byte == b';').map(<[u8]>::trim_ascii);
    let name = parts.next().unwrap_or_default();
    (name, parts.next().map_or(Some(1_000), parse_weight))
}

/// Parses a weight, capped at one. `None` if it is invalid.
fn parse_weight(parameter: &[u8]) -> Option<Weight> {
    let [b'q' | b'Q', b'=', text @ ..] = parameter else { return None };
    let (integer, fraction) = match text.iter().position(|byte| *byte == b'.') {
        Some(at) => (text.get(..at)?, text.get(at + 1..)?),
        None => (text, &b""[..]),
    };
    let digits = |text: &[u8]| text.iter().all(u8::is_ascii_digit);
    if integer.is_empty() || !digits(integer) || !digits(fraction) {
        return None;
    }
    if integer.iter().any(|digit| *digit != b'0') {
        return Some(1_000);
    }
    let digit_at = |at: usize| fraction.get(at).map_or(0, |digit| Weight::from(digit - b'0'));
    let thousandths = digit_at(0) * 100 + digit_at(1) * 10 + digit_at(2);
    let is_nonzero = fraction.iter().any(|digit| *digit != b'0'); // 0.0001 is small, but not zero
    Some(if thousandths == 0 { Weight::from(is_nonzero) } else { thousandths })
}

/// The encoding chosen for a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EncodingChoice {
    /// Unencoded.
    Identity,
    /// Compressed with this coding.
    Coded(Coding),
    /// The request rejects every available encoding (RFC 9110 §15.5.7).
    NotAcceptable,
}

/// Chooses between identity and the codings in `offer`, which is in the site's order of preference.
/// The request's greatest weight wins, then the site's order. Identity comes last, unless the
/// request gives it a greater weight.
pub fn choose_encoding(
    accepted: AcceptEncoding,
    offer: impl IntoIterator<Item = Coding>,
) -> EncodingChoice {
    let mut best: Option<(Coding, Weight)> = None;
    for coding in offer {
        let weight = accepted.weight(coding);
        if weight > best.map_or(0, |(_, best)| best) {
            best = Some((coding, weight));
        }
    }
    let identity = accepted.identity.or(accepted.any);
    match best {
        Some((_, weight)) if identity.is_some_and(|identity| identity > weight) => {
            EncodingChoice::Identity
        }
        Some((coding, _)) => EncodingChoice::Coded(coding),
        None if accepted.accepts_identity() => EncodingChoice::Identity,
        None => EncodingChoice::NotAcceptable,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Coding::{Br, Gzip, Zstd};
    use super::EncodingChoice::{Coded, Identity, NotAcceptable};
    use super::*;
    use crate::fixtures::headers;

    fn accepted(field: Option<&str>) -> AcceptEncoding {
        let line = field.map(|field| format!("Accept-Encoding: {field}")).unwrap_or_default();
        AcceptEncoding::from_headers(&headers(&line))
    }

    #[test]
    fn the_usual_line_of_browsers_means_what_it_says() {
        let line = HeaderValue::from_static(BROWSER_CODINGS);
        assert_eq!(
            accepted(Some(BROWSER_CODINGS)),
            AcceptEncoding::parse_lines([&line].into_iter())
        );
        let with_second_line = format!("{BROWSER_CODINGS}\nAccept-Encoding: br;q=0");
        assert!(!accepted(Some(&with_second_line)).accepts(Br));
    }

    #[test]
    fn greatest_weight_wins_then_the_sites_order() {
        let all = &[Br, Zstd, Gzip][..];
        let rows = [
            // Accept-Encoding, on offer in the site's order, choice
            (None, all, Identity),
            (Some(""), all, Identity),
            (Some("identity"), all, Identity),
            (Some("gzip"), all, Coded(Gzip)),
            (Some("x-gzip"), all, Coded(Gzip)),
            (Some("GZip"), all, Coded(Gzip)),
            (Some("gzip"), &[][..], Identity),
            (Some("gzip"), &[Br, Zstd], Identity),
            (Some("gzip, deflate, br, zstd"), all, Coded(Br)),
            (Some("gzip, deflate, br, zstd"), &[Zstd, Br, Gzip], Coded(Zstd)),
            (Some("gzip, deflate, br, zstd"), &[Gzip], Coded(Gzip)),
            (Some("br;q=0.5, gzip"), all, Coded(Gzip)),
            (Some("br;q=0.5, gzip;q=0.501"), all, Coded(Gzip)),
            (Some("br ; Q=0.5 , gzip ; q=0.5"), all, Coded(Br)),
            (Some("br;q=0"), all, Identity),
            (Some("br;q=0.000, gzip"), all, Coded(Gzip)),
            (Some("br;q=0.0001"), all, Coded(Br)), // more digits than the grammar has
            (Some("br;q=1.5, gzip"), all, Coded(Br)),
            (Some("br;q=, gzip;q=x, zstd;level=3"), all, Identity),
            (Some("br;q=1.0.0"), all, Identity),
            (Some("br, br;q=0"), all, Identity), // said both ways: refused
            (Some("identity, gzip"), all, Coded(Gzip)),
            (Some("identity, gzip;q=0.9"), all, Identity),
            (Some("identity;q=0.5, gzip;q=0.9"), all, Coded(Gzip)),
            (Some("identity;q=0.5, gzip;q=0.4"), all, Identity),
            (Some("*"), all, Coded(Br)),
            (Some("*;q=0.5"), all, Coded(Br)),
            (Some("*, br;q=0"), all, Coded(Zstd)),
            (Some("*;q=0.1, gzip;q=0.2"), all, Coded(Gzip)),
            (Some("*, gzip;q=0.5"), &[Gzip], Identity), // `*` names the unencoded form too
            (Some("compress, deflate, snappy"), all, Identity),
            (Some("compress, *;q=0"), all, NotAcceptable),
            (Some("identity;q=0"), all, NotAcceptable),
            (Some("identity;q=0, gzip"), all, Coded(Gzip)),
            (Some("identity;q=0, gzip"), &[], NotAcceptable),
            (Some("gzip, *;q=0"), &[Br], NotAcceptable),
            (Some("*;q=0"), all, NotAcceptable),
            (Some("*;q=0, identity;q=0.1"), all, Identity),
            (Some("identity;q=x, *;q=y"), &[], Identity), // unreadable: refuses no plain form
            (Some("gzip\nAccept-Encoding: br;q=0.2"), all, Coded(Gzip)), // over several lines
        ];
        for (field, offer, want) in rows {
            let choice = choose_encoding(accepted(field), offer.iter().copied());
            assert_eq!(choice, want, "{field:?} of {offer:?}");
        }
    }

    #[test]
    fn only_known_codings_with_short_weights_are_usual() {
        let rows = [
            ("", true),
            ("gzip, deflate, br, zstd", true),
            ("GZIP;q=1.0, *; q=0.123,x-gzip", true),
            ("identity;q=0, dcb, dcz", true),
            ("evil", false),
            ("gzip, evil", false),
            ("gzip;evil", false),
            ("gzip;q=0.1;evil", false),
            ("gzip;q=0.12345678", false), // digits enough to say something
            ("gzip\nAccept-Encoding: evil", false),
        ];
        for (field, want) in rows {
            let request = headers(&format!("Accept-Encoding: {field}"));
            assert_eq!(has_only_known_codings(&request), want, "{field:?}");
        }
        assert!(has_only_known_codings(&HeaderMap::new()));
    }

    #[test]
    fn unkeyed_codings_are_not_shared() {
        let rows = [
            ("Accept-Encoding: gzip, deflate", "", true),
            ("Accept-Encoding: gzip, deflate", "Content-Encoding: identity", true),
            ("Accept-Encoding: gzip, deflate", "Content-Encoding: x-gzip", true),
            ("Accept-Encoding: gzip, deflate", "Content-Encoding: deflate", false),
            ("Accept-Encoding: gzip, deflate", "Content-Encoding: gzip, deflate", false),
            ("Accept-Encoding: gzip", "Content-Encoding: br", false),
            ("", "Content-Encoding: gzip", false), // other clients without the field do not decode it
        ];
        for (request, response, want) in rows {
            let got = has_keyed_codings(&headers(request), &headers(response));
            assert_eq!(got, want, "{request:?} {response:?}");
        }
    }

    /// Weights as they are written, and whether they refuse.
    const WEIGHTS: [(&str, bool); 8] = [
        ("", false),
        (";q=1", false),
        (";q=0.5", false),
        (";q=0.001", false),
        (";q=0", true),
        ("; q=0.000", true),
        (";q=0.", true),
        (";Q=0", true),
    ];

    proptest! {
        /// Reads every combination in this small alphabet a second time, independently.
        #[test]
        fn never_chooses_a_refused_coding(
            said in proptest::collection::btree_map(0..6_usize, 0..WEIGHTS.len(), 0..6),
            offer in proptest::sample::subsequence(vec![Br, Zstd, Gzip], 0..=3).prop_shuffle(),
        ) {
            let names = ["gzip", "br", "zstd", "identity", "*", "deflate"];
            let members: Vec<String> =
                said.iter().map(|(name, weight)| names[*name].to_owned() + WEIGHTS[*weight].0).collect();
            let field = members.join(", ");
            let refuses = |name: usize| said.get(&name).map(|weight| WEIGHTS[*weight].1);
            let refused = |coding: Coding| refuses(coding.index()).or(refuses(4)).unwrap_or(true);
            let no_identity = refuses(3).or(refuses(4)).unwrap_or(false);
            let left = offer.iter().any(|coding| !refused(*coding));
            match choose_encoding(accepted(Some(&field)), offer.iter().copied()) {
                Coded(coding) => {
                    prop_assert!(offer.contains(&coding), "{field:?}: {coding:?} is not there");
                    prop_assert!(!refused(coding), "{field:?}: {coding:?} is refused");
                }
                Identity => prop_assert!(!no_identity, "{field:?}"),
                NotAcceptable => prop_assert!(no_identity && !left, "{field:?} of {offer:?}"),
            }
        }

        /// Arbitrary bytes never panic, and never add a coding.
        #[test]
        fn reads_arbitrary_bytes(bytes in proptest::collection::vec(0x20..0x7f_u8, 0..60)) {
            let mut request = HeaderMap::new();
            request.insert(ACCEPT_ENCODING, HeaderValue::from_bytes(&bytes).unwrap());
            let choice = choose_encoding(AcceptEncoding::from_headers(&request), [Zstd]);
            prop_assert!(!matches!(choice, Coded(Gzip | Br)));
        }
    }
}
