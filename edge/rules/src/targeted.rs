//! Which field governs this cache: `CDN-Cache-Control` (RFC 9213), `Surrogate-Control` or
//! `Cache-Control`, in this order.
//!
//! # Invariants
//! - Exactly one field governs; `CDN-Cache-Control` replaces both `Cache-Control` and `Expires`.
//! - An unreadable or empty field, or one with a directive of the wrong type, does not govern, but
//!   its prohibitions still count.
//! - `Surrogate-Control`, which is not standardised, replaces lifetimes, `no-store` and `no-cache`,
//!   but never `private`: personal pages stay private.
//! - Only an explicit site rule lifts `no-store`, `no-cache` and `private`.

use std::time::Duration;

use http::header::{HeaderMap, HeaderName};

use crate::cache_control::{CacheControl, Reach, reach_of};
use crate::directive::{Known, of_member};
use crate::list::{self, Member, delta_seconds};
use crate::lookup::has_header;
use crate::policy::Policy;
use crate::structured::{self, Bare, Member as Value};
use crate::time::MAX_SECONDS;

/// `CDN-Cache-Control` (RFC 9213 §3).
pub const CDN_CACHE_CONTROL: HeaderName = HeaderName::from_static("cdn-cache-control");

/// `Surrogate-Control` (Edge Architecture Specification 1.0).
pub const SURROGATE_CONTROL: HeaderName = HeaderName::from_static("surrogate-control");

/// The field that governs a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// `CDN-Cache-Control`.
    Targeted,
    /// `Surrogate-Control`.
    Surrogate,
    /// `Cache-Control` and `Expires`.
    CacheControl,
}

/// The directives that apply to this cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Governing {
    /// Their source. `Expires` counts only with [`Source::CacheControl`].
    pub source: Source,
    /// What they say.
    pub directives: CacheControl,
}

impl Governing {
    /// Finds the field that governs `response` under `policy`.
    pub fn of(response: &HeaderMap, policy: &Policy) -> Self {
        let mut governing = Self::found(response, policy);
        if policy.ruled.lift_restrictions {
            let said = &mut governing.directives;
            said.no_store = false;
            for reach in [&mut said.no_cache, &mut said.private] {
                if reach.is_everything() {
                    *reach = Reach::Nothing;
                }
            }
        }
        governing
    }

    fn found(response: &HeaderMap, policy: &Policy) -> Self {
        if !policy.targeted || !has_header(response, &CDN_CACHE_CONTROL) {
            return Self::untargeted(response, policy);
        }
        if let Some(directives) = targeted(response) {
            return Self { source: Source::Targeted, directives };
        }
        let mut governing = Self::untargeted(response, policy);
        governing.directives.forbid(CacheControl::read(response, &CDN_CACHE_CONTROL));
        governing
    }

    fn untargeted(response: &HeaderMap, policy: &Policy) -> Self {
        let general = CacheControl::of(response);
        if policy.surrogate_control
            && has_header(response, &SURROGATE_CONTROL)
            && let Some(directives) = surrogate(response, &general)
        {
            return Self { source: Source::Surrogate, directives };
        }
        Self { source: Source::CacheControl, directives: general }
    }
}

/// RFC 9213 §2.1: a dictionary, valid and not empty, with directives of their proper types.
fn targeted(response: &HeaderMap) -> Option<CacheControl> {
    let mut parameters = Vec::new();
    let lines = response.get_all(CDN_CACHE_CONTROL).iter();
    let members =
        structured::dictionary(lines, |key, value| parameters.push((key, Value::Item(value))))?;
    if members.is_empty() {
        return None;
    }
    let mut said = CacheControl::default();
    for (name, value) in &members {
        apply(&mut said, name, value)?;
    }
    said.shareable = said.public || said.must_revalidate || said.s_maxage.is_some();
    // In `max-age=60;private` the `;` should be a comma: no directive has such a parameter.
    let mut misplaced = CacheControl::default();
    for (name, value) in &parameters {
        if ["no-store", "no-cache", "private"].contains(&name.as_str()) {
            apply(&mut misplaced, name, value)?;
        }
    }
    said.forbid(misplaced);
    Some(said)
}

/// `None` if a known directive has a value of the wrong type.
fn apply(said: &mut CacheControl, name: &str, value: &Value) -> Option<()> {
    let Some((_, known)) = Known::ALL.iter().find(|(known, _)| *known == name) else {
        return Some(());
    };
    match known {
        Known::MaxAge => said.max_age = Some(seconds(value)?),
        Known::SMaxage => said.s_maxage = Some(seconds(value)?),
        Known::StaleWhileRevalidate => said.stale_while_revalidate = Some(seconds(value)?),
        Known::StaleIfError => said.stale_if_error = Some(seconds(value)?),
        Known::NoStore => said.no_store = flag(value)?,
        Known::NoCache => said.no_cache = reach(value)?,
        Known::Private => said.private = reach(value)?,
        Known::Public => said.public = flag(value)?,
        Known::MustRevalidate => said.must_revalidate = flag(value)?,
        Known::ProxyRevalidate => said.proxy_revalidate = flag(value)?,
        Known::MustUnderstand => said.must_understand = flag(value)?,
        Known::NoTransform => said.no_transform = flag(value)?,
        Known::Immutable => said.immutable = flag(value)?,
        Known::MinFresh | Known::MaxStale | Known::OnlyIfCached => {}
    }
    Some(())
}

fn seconds(value: &Value) -> Option<Duration> {
    match value {
        Value::Item(Bare::Integer(number)) => {
            // A negative lifetime is over already.
            Some(Duration::from_secs(u64::try_from(*number).unwrap_or(0).min(MAX_SECONDS)))
        }
        Value::Item(Bare::Boolean(_) | Bare::String(_) | Bare::Token(_) | Bare::Other)
        | Value::InnerList => None,
    }
}

fn flag(value: &Value) -> Option<bool> {
    match value {
        Value::Item(Bare::Boolean(set)) => Some(*set),
        Value::Item(Bare::Integer(_) | Bare::String(_) | Bare::Token(_) | Bare::Other)
        | Value::InnerList => None,
    }
}

fn reach(value: &Value) -> Option<Reach> {
    match value {
        Value::Item(Bare::Boolean(true)) => Some(Reach::Everything),
        Value::Item(Bare::Boolean(false)) => Some(Reach::Nothing),
        Value::Item(Bare::String(names)) => Some(reach_of(names.as_bytes())),
        Value::Item(Bare::Token(_)) => Some(Reach::Everything),
        Value::Item(Bare::Integer(_) | Bare::Other) | Value::InnerList => None,
    }
}

/// Reads `max-age=60`, `max-age=60+30` (the grace period after the `+` is ignored), prohibitions,
/// and the directives of RFC 5861. Directives for a named surrogate (`max-age=60;name`) are
/// ignored. `None` if it neither states a lifetime nor forbids storing.
fn surrogate(response: &HeaderMap, general: &CacheControl) -> Option<CacheControl> {
    let mut said = CacheControl::default();
    let lines = response.get_all(SURROGATE_CONTROL).iter();
    let members = lines.flat_map(|line| list::members(line.as_bytes()));
    let ours = members.filter(|member| !is_for_another(member.text)).map(without_grace);
    for directive in ours.flat_map(of_member) {
        match directive.known {
            Some(
                Known::MaxAge
                | Known::StaleWhileRevalidate
                | Known::StaleIfError
                | Known::NoStore
                | Known::NoCache
                | Known::Private,
            ) => said.apply(&directive),
            Some(
                Known::SMaxage
                | Known::Public
                | Known::MustRevalidate
                | Known::ProxyRevalidate
                | Known::MustUnderstand
                | Known::NoTransform
                | Known::Immutable
                | Known::MinFresh
                | Known::MaxStale
                | Known::OnlyIfCached,
            )
            | None => {}
        }
    }
    let forbids = said.no_store || said.no_cache.is_everything() || said.private.is_everything();
    (forbids || said.max_age.is_some()).then_some(())?;
    said.private.widen(general.private.clone());
    said.must_understand = general.must_understand;
    said.no_transform = general.no_transform;
    Some(said)
}

/// Whether the member names a surrogate after its `;`, and not a directive after a misplaced `;`.
fn is_for_another(text: &[u8]) -> bool {
    let Some(at) = text.iter().position(|byte| *byte == b';') else { return false };
    let named = Member { text: text.get(at + 1..).unwrap_or_default(), closed: true };
    of_member(named).all(|directive| directive.known.is_none())
}

fn without_grace(member: Member<'_>) -> Member<'_> {
    let at = member.text.iter().rposition(|byte| *byte == b'+');
    let parts = at.and_then(|at| member.text.split_at_checked(at));
    match parts {
        Some((text, [b'+', grace @ ..])) if delta_seconds(grace).is_some() => {
            Member { text, ..member }
        }
        Some(_) | None => member,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{headers, secs};

    fn governing(response: &str) -> (Source, Option<u64>, bool) {
        let Governing { source, directives } = Governing::of(&headers(response), &Policy::cdn());
        (source, directives.max_age.map(|age| age.as_secs()), directives.no_store)
    }

    #[test]
    fn cdn_cache_control_governs_only_as_a_valid_dictionary() {
        // Each row also has `Cache-Control: no-store` (RFC 9213 §2.1).
        let rows = [
            ("max-age=60", (Source::Targeted, Some(60), false)),
            ("max-age=99999999999", (Source::Targeted, Some(1 << 31), false)),
            ("max-age=-1", (Source::Targeted, Some(0), false)),
            ("max-age=60;x=1, foo=(1 2)", (Source::Targeted, Some(60), false)),
            ("max-age=1, max-age=60", (Source::Targeted, Some(60), false)),
            ("no-store=?0, max-age=60", (Source::Targeted, Some(60), false)),
            ("no-store", (Source::Targeted, None, true)),
            ("foo", (Source::Targeted, None, false)),
            ("", (Source::CacheControl, None, true)),
            ("max-age=\"60\"", (Source::CacheControl, None, true)),
            ("max-age=60.0", (Source::CacheControl, None, true)),
            ("max-age", (Source::CacheControl, None, true)),
            ("no-store=1", (Source::CacheControl, None, true)),
            ("MaX-aGe=60", (Source::CacheControl, None, true)),
            ("max-age =60", (Source::CacheControl, None, true)),
            ("max-age= 60", (Source::CacheControl, None, true)),
            ("max-age=60, &&&&&", (Source::CacheControl, None, true)),
        ];
        for (field, want) in rows {
            let response = format!("Cache-Control: no-store\nCDN-Cache-Control: {field}");
            assert_eq!(governing(&response), want, "{field:?}");
        }
    }

    #[test]
    fn cdn_cache_control_checks_types() {
        let response = headers(
            "CDN-Cache-Control: s-maxage=1, no-cache=\"set-cookie\", private=\"a, b\", public
             CDN-Cache-Control: must-revalidate, proxy-revalidate, must-understand
             CDN-Cache-Control: no-transform, immutable, stale-while-revalidate=2
             CDN-Cache-Control: stale-if-error=3",
        );
        let said = Governing::of(&response, &Policy::cdn()).directives;
        let want = CacheControl {
            s_maxage: Some(secs(1)),
            no_cache: Reach::Fields(vec![http::header::SET_COOKIE]),
            private: Reach::Fields(vec![
                HeaderName::from_static("a"),
                HeaderName::from_static("b"),
            ]),
            public: true,
            shareable: true,
            must_revalidate: true,
            proxy_revalidate: true,
            must_understand: true,
            no_transform: true,
            immutable: true,
            stale_while_revalidate: Some(secs(2)),
            stale_if_error: Some(secs(3)),
            ..CacheControl::default()
        };
        assert_eq!(said, want);
        for all in ["no-cache", "no-cache=token", "no-cache=\"\""] {
            let response = headers(&format!("CDN-Cache-Control: {all}"));
            let said = Governing::of(&response, &Policy::cdn()).directives;
            assert_eq!(said.no_cache, Reach::Everything, "{all}");
        }
    }

    #[test]
    fn prohibitions_count_in_malformed_fields() {
        let rows = [
            // field, no-store, private, no-cache
            ("CDN-Cache-Control: must-revalidate private", false, true, false),
            ("CDN-Cache-Control: public\tno-store", true, false, false),
            ("CDN-Cache-Control: No-Store", true, false, false), // keys are in lower case
            ("CDN-Cache-Control: no-store=1", true, false, false),
            ("CDN-Cache-Control: max-age=\"60, no-store", true, false, false),
            ("CDN-Cache-Control: max-age=60; private; no-cache", false, true, true),
            ("CDN-Cache-Control: max-age=60;private=?0", false, false, false),
            ("CDN-Cache-Control: max-age=60, x=\"no-store\"", false, false, false),
            ("CDN-Cache-Control: max-age=60 x=\"no-store\"", false, false, false),
            ("CDN-Cache-Control: max-age=60;max-age, public", false, false, false),
            ("Surrogate-Control: max-age=60 no-store", true, false, false),
            ("Surrogate-Control: max-age=60; no-store", true, false, false),
            ("Surrogate-Control: max-age=60\tprivate no-cache", false, true, true),
            ("Surrogate-Control: max-age=60, private", false, true, false),
            ("Surrogate-Control: max-age=60+30 no-store", true, false, false),
            ("Surrogate-Control: no-store;one", false, false, false), // for the surrogate `one`
            ("Surrogate-Control: max-age=60, x=\"no-store\"", false, false, false),
        ];
        for (field, no_store, private, no_cache) in rows {
            let response = headers(&format!("Cache-Control: max-age=3600\n{field}"));
            let said = Governing::of(&response, &Policy::cdn()).directives;
            let forbids =
                (said.no_store, said.private.is_everything(), said.no_cache.is_everything());
            assert_eq!(forbids, (no_store, private, no_cache), "{field:?}");
        }
    }

    #[test]
    fn surrogate_control_never_lifts_private() {
        let rows = [
            ("Surrogate-Control: max-age=60", (Source::Surrogate, Some(60), false)),
            ("Surrogate-Control: max-age=60+600", (Source::Surrogate, Some(60), false)),
            ("Surrogate-Control: no-store", (Source::Surrogate, None, true)),
            ("Surrogate-Control: max-age=60, No-Store", (Source::Surrogate, Some(60), true)),
            ("Surrogate-Control: max-age=x", (Source::Surrogate, Some(0), false)),
            ("Surrogate-Control: max-age=60;one", (Source::CacheControl, Some(5), false)),
            ("Surrogate-Control: content=\"ESI/1.0\"", (Source::CacheControl, Some(5), false)),
            (
                "Surrogate-Control: max-age=60\nCDN-Cache-Control: max-age=7",
                (Source::Targeted, Some(7), false),
            ),
        ];
        for (field, want) in rows {
            let response = format!("Cache-Control: max-age=5\n{field}");
            assert_eq!(governing(&response), want, "{field:?}");
        }
        let private = headers("Cache-Control: private\nSurrogate-Control: max-age=60");
        assert!(Governing::of(&private, &Policy::cdn()).directives.private.is_everything());
    }

    #[test]
    fn sites_can_disable_either_field() {
        let response = headers(
            "Cache-Control: max-age=1\nSurrogate-Control: max-age=2\nCDN-Cache-Control: max-age=3",
        );
        let max_age = |policy: &Policy| Governing::of(&response, policy).directives.max_age;
        let untargeted = Policy { targeted: false, ..Policy::cdn() };
        let neither = Policy { surrogate_control: false, ..untargeted.clone() };
        assert_eq!(max_age(&Policy::cdn()), Some(secs(3)));
        assert_eq!(max_age(&untargeted), Some(secs(2)));
        assert_eq!(max_age(&neither), Some(secs(1)));
    }
}
