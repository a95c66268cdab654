//! Which header controls this cache: `CDN-Cache-Control` (RFC 9213), `Surrogate-Control` or
//! `Cache-Control`, in this order of precedence.
//!
//! # Invariants
//! - Exactly one header takes effect; `CDN-Cache-Control` replaces both `Cache-Control` and
//!   `Expires`.
//! - An invalid or empty header, or one with a directive of the wrong type, is skipped, but its
//!   prohibitions still apply.
//! - `Surrogate-Control`, which is not standardised, replaces lifetimes, `no-store` and `no-cache`,
//!   but never `private`: personal pages stay private.
//! - Only an explicit site rule lifts `no-store`, `no-cache` and `private`.

use std::time::Duration;

use http::header::{HeaderMap, HeaderName};

use crate::cache_control::{CacheControl, DirectiveScope, parse_scope};
use crate::directive::{DirectiveName, parse_member};
use crate::list::{self, Member, parse_delta_seconds};
use crate::lookup::has_header;
use crate::policy::Policy;
use crate::structured::{self, BareItem, Member as Value};
use crate::time::MAX_SECONDS;

/// `CDN-Cache-Control` (RFC 9213 §3).
pub const CDN_CACHE_CONTROL: HeaderName = HeaderName::from_static("cdn-cache-control");

/// `Surrogate-Control` (Edge Architecture Specification 1.0).
pub const SURROGATE_CONTROL: HeaderName = HeaderName::from_static("surrogate-control");

/// The headers that set the TTL of a response, or forbid caching it.
pub static CACHING_HEADERS: [HeaderName; 4] =
    [http::header::CACHE_CONTROL, http::header::EXPIRES, CDN_CACHE_CONTROL, SURROGATE_CONTROL];

/// The header that the effective directives come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectiveSource {
    /// `CDN-Cache-Control`.
    Targeted,
    /// `Surrogate-Control`.
    Surrogate,
    /// `Cache-Control` and `Expires`.
    CacheControl,
}

impl DirectiveSource {
    pub const fn name_header(self) -> &'static str {
        match self {
            Self::Targeted => "CDN-Cache-Control",
            Self::Surrogate => "Surrogate-Control",
            Self::CacheControl => "Cache-Control",
        }
    }
}

/// The directives that apply to this cache.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EffectiveDirectives {
    /// The header that supplied the directives. `Expires` applies only with
    /// [`DirectiveSource::CacheControl`].
    pub source: DirectiveSource,
    /// The parsed directives.
    pub directives: CacheControl,
}

impl EffectiveDirectives {
    /// Finds the directives that apply to `response` under `policy`.
    pub fn from_headers(response: &HeaderMap, policy: &Policy) -> Self {
        let mut effective = Self::select(response, policy);
        if policy.overrides.lift_restrictions {
            let parsed = &mut effective.directives;
            parsed.no_store = false;
            for scope in [&mut parsed.no_cache, &mut parsed.private] {
                if scope.is_unqualified() {
                    *scope = DirectiveScope::Absent;
                }
            }
        }
        effective
    }

    fn select(response: &HeaderMap, policy: &Policy) -> Self {
        if !policy.targeted || !has_header(response, &CDN_CACHE_CONTROL) {
            return Self::select_untargeted(response, policy);
        }
        if let Some(directives) = parse_targeted(response) {
            return Self { source: DirectiveSource::Targeted, directives };
        }
        let mut effective = Self::select_untargeted(response, policy);
        effective
            .directives
            .merge_prohibitions(CacheControl::parse_header(response, &CDN_CACHE_CONTROL));
        effective
    }

    fn select_untargeted(response: &HeaderMap, policy: &Policy) -> Self {
        let general = CacheControl::from_headers(response);
        if policy.surrogate_control
            && has_header(response, &SURROGATE_CONTROL)
            && let Some(directives) = parse_surrogate(response, &general)
        {
            return Self { source: DirectiveSource::Surrogate, directives };
        }
        Self { source: DirectiveSource::CacheControl, directives: general }
    }
}

/// Parses `CDN-Cache-Control` (RFC 9213 §2.1). `None` unless it is a valid, non-empty dictionary
/// whose directives have their proper types.
fn parse_targeted(response: &HeaderMap) -> Option<CacheControl> {
    let mut parameters = Vec::new();
    let lines = response.get_all(CDN_CACHE_CONTROL).iter();
    let members = structured::parse_dictionary(lines, |key, value| {
        parameters.push((key, Value::Item(value)))
    })?;
    if members.is_empty() {
        return None;
    }
    let mut parsed = CacheControl::default();
    for (name, value) in &members {
        apply_directive(&mut parsed, name, value)?;
    }
    parsed.shareable = parsed.public || parsed.must_revalidate || parsed.s_maxage.is_some();
    // In `max-age=60;private` the `;` should be a comma: no directive has such a parameter.
    let mut misplaced = CacheControl::default();
    for (name, value) in &parameters {
        if ["no-store", "no-cache", "private"].contains(&name.as_str()) {
            apply_directive(&mut misplaced, name, value)?;
        }
    }
    parsed.merge_prohibitions(misplaced);
    Some(parsed)
}

/// Applies one directive to `parsed`. `None` if a known directive has a value of the wrong type.
fn apply_directive(parsed: &mut CacheControl, name: &str, value: &Value) -> Option<()> {
    let Some((_, kind)) = DirectiveName::ALL.iter().find(|(kind, _)| *kind == name) else {
        return Some(());
    };
    match kind {
        DirectiveName::MaxAge => parsed.max_age = Some(parse_seconds(value)?),
        DirectiveName::SMaxage => parsed.s_maxage = Some(parse_seconds(value)?),
        DirectiveName::StaleWhileRevalidate => {
            parsed.stale_while_revalidate = Some(parse_seconds(value)?)
        }
        DirectiveName::StaleIfError => parsed.stale_if_error = Some(parse_seconds(value)?),
        DirectiveName::NoStore => parsed.no_store = parse_flag(value)?,
        DirectiveName::NoCache => parsed.no_cache = parse_scope_value(value)?,
        DirectiveName::Private => parsed.private = parse_scope_value(value)?,
        DirectiveName::Public => parsed.public = parse_flag(value)?,
        DirectiveName::MustRevalidate => parsed.must_revalidate = parse_flag(value)?,
        DirectiveName::ProxyRevalidate => parsed.proxy_revalidate = parse_flag(value)?,
        DirectiveName::MustUnderstand => parsed.must_understand = parse_flag(value)?,
        DirectiveName::NoTransform => parsed.no_transform = parse_flag(value)?,
        DirectiveName::Immutable => parsed.immutable = parse_flag(value)?,
        DirectiveName::MinFresh | DirectiveName::MaxStale | DirectiveName::OnlyIfCached => {}
    }
    Some(())
}

fn parse_seconds(value: &Value) -> Option<Duration> {
    match value {
        Value::Item(BareItem::Integer(number)) => {
            // A negative lifetime has already expired.
            Some(Duration::from_secs(u64::try_from(*number).unwrap_or(0).min(MAX_SECONDS)))
        }
        Value::Item(
            BareItem::Boolean(_) | BareItem::String(_) | BareItem::Token(_) | BareItem::Other,
        )
        | Value::InnerList => None,
    }
}

fn parse_flag(value: &Value) -> Option<bool> {
    match value {
        Value::Item(BareItem::Boolean(set)) => Some(*set),
        Value::Item(
            BareItem::Integer(_) | BareItem::String(_) | BareItem::Token(_) | BareItem::Other,
        )
        | Value::InnerList => None,
    }
}

fn parse_scope_value(value: &Value) -> Option<DirectiveScope> {
    match value {
        Value::Item(BareItem::Boolean(true)) => Some(DirectiveScope::Response),
        Value::Item(BareItem::Boolean(false)) => Some(DirectiveScope::Absent),
        Value::Item(BareItem::String(names)) => Some(parse_scope(names.as_bytes())),
        Value::Item(BareItem::Token(_)) => Some(DirectiveScope::Response),
        Value::Item(BareItem::Integer(_) | BareItem::Other) | Value::InnerList => None,
    }
}

/// Reads `max-age=60`, `max-age=60+30` (the grace period after the `+` is ignored), prohibitions,
/// and the directives of RFC 5861. Directives for a named surrogate (`max-age=60;name`) are
/// ignored. `None` if it neither states a lifetime nor forbids storing.
fn parse_surrogate(response: &HeaderMap, general: &CacheControl) -> Option<CacheControl> {
    let mut parsed = CacheControl::default();
    let lines = response.get_all(SURROGATE_CONTROL).iter();
    let members = lines.flat_map(|line| list::split_members(line.as_bytes()));
    let applicable = members.filter(|member| !is_for_other_surrogate(member.text)).map(strip_grace);
    for directive in applicable.flat_map(parse_member) {
        match directive.kind {
            Some(
                DirectiveName::MaxAge
                | DirectiveName::StaleWhileRevalidate
                | DirectiveName::StaleIfError
                | DirectiveName::NoStore
                | DirectiveName::NoCache
                | DirectiveName::Private,
            ) => parsed.apply(&directive),
            Some(
                DirectiveName::SMaxage
                | DirectiveName::Public
                | DirectiveName::MustRevalidate
                | DirectiveName::ProxyRevalidate
                | DirectiveName::MustUnderstand
                | DirectiveName::NoTransform
                | DirectiveName::Immutable
                | DirectiveName::MinFresh
                | DirectiveName::MaxStale
                | DirectiveName::OnlyIfCached,
            )
            | None => {}
        }
    }
    let forbids =
        parsed.no_store || parsed.no_cache.is_unqualified() || parsed.private.is_unqualified();
    (forbids || parsed.max_age.is_some()).then_some(())?;
    parsed.private.widen(general.private.clone());
    parsed.must_understand = general.must_understand;
    parsed.no_transform = general.no_transform;
    Some(parsed)
}

/// Whether the member names a surrogate after its `;`, and not a directive after a misplaced `;`.
fn is_for_other_surrogate(text: &[u8]) -> bool {
    let Some(at) = text.iter().position(|byte| *byte == b';') else { return false };
    let named = Member { text: text.get(at + 1..).unwrap_or_default(), closed: true };
    parse_member(named).all(|directive| directive.kind.is_none())
}

fn strip_grace(member: Member<'_>) -> Member<'_> {
    let at = member.text.iter().rposition(|byte| *byte == b'+');
    let parts = at.and_then(|at| member.text.split_at_checked(at));
    match parts {
        Some((text, [b'+', grace @ ..])) if parse_delta_seconds(grace).is_some() => {
            Member { text, ..member }
        }
        Some(_) | None => member,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{headers, secs};

    fn governing(response: &str) -> (DirectiveSource, Option<u64>, bool) {
        let EffectiveDirectives { source, directives } =
            EffectiveDirectives::from_headers(&headers(response), &Policy::cdn());
        (source, directives.max_age.map(|age| age.as_secs()), directives.no_store)
    }

    #[test]
    fn cdn_cache_control_governs_only_as_a_valid_dictionary() {
        // Each row also has `Cache-Control: no-store` (RFC 9213 §2.1).
        let rows = [
            ("max-age=60", (DirectiveSource::Targeted, Some(60), false)),
            ("max-age=99999999999", (DirectiveSource::Targeted, Some(1 << 31), false)),
            ("max-age=-1", (DirectiveSource::Targeted, Some(0), false)),
            ("max-age=60;x=1, foo=(1 2)", (DirectiveSource::Targeted, Some(60), false)),
            ("max-age=1, max-age=60", (DirectiveSource::Targeted, Some(60), false)),
            ("no-store=?0, max-age=60", (DirectiveSource::Targeted, Some(60), false)),
            ("no-store", (DirectiveSource::Targeted, None, true)),
            ("foo", (DirectiveSource::Targeted, None, false)),
            ("", (DirectiveSource::CacheControl, None, true)),
            ("max-age=\"60\"", (DirectiveSource::CacheControl, None, true)),
            ("max-age=60.0", (DirectiveSource::CacheControl, None, true)),
            ("max-age", (DirectiveSource::CacheControl, None, true)),
            ("no-store=1", (DirectiveSource::CacheControl, None, true)),
            ("MaX-aGe=60", (DirectiveSource::CacheControl, None, true)),
            ("max-age =60", (DirectiveSource::CacheControl, None, true)),
            ("max-age= 60", (DirectiveSource::CacheControl, None, true)),
            ("max-age=60, &&&&&", (DirectiveSource::CacheControl, None, true)),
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
        let said = EffectiveDirectives::from_headers(&response, &Policy::cdn()).directives;
        let want = CacheControl {
            s_maxage: Some(secs(1)),
            no_cache: DirectiveScope::Headers(vec![http::header::SET_COOKIE]),
            private: DirectiveScope::Headers(vec![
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
            let said = EffectiveDirectives::from_headers(&response, &Policy::cdn()).directives;
            assert_eq!(said.no_cache, DirectiveScope::Response, "{all}");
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
            let said = EffectiveDirectives::from_headers(&response, &Policy::cdn()).directives;
            let forbids =
                (said.no_store, said.private.is_unqualified(), said.no_cache.is_unqualified());
            assert_eq!(forbids, (no_store, private, no_cache), "{field:?}");
        }
    }

    #[test]
    fn surrogate_control_never_lifts_private() {
        let rows = [
            ("Surrogate-Control: max-age=60", (DirectiveSource::Surrogate, Some(60), false)),
            ("Surrogate-Control: max-age=60+600", (DirectiveSource::Surrogate, Some(60), false)),
            ("Surrogate-Control: no-store", (DirectiveSource::Surrogate, None, true)),
            (
                "Surrogate-Control: max-age=60, No-Store",
                (DirectiveSource::Surrogate, Some(60), true),
            ),
            ("Surrogate-Control: max-age=x", (DirectiveSource::Surrogate, Some(0), false)),
            ("Surrogate-Control: max-age=60;one", (DirectiveSource::CacheControl, Some(5), false)),
            (
                "Surrogate-Control: content=\"ESI/1.0\"",
                (DirectiveSource::CacheControl, Some(5), false),
            ),
            (
                "Surrogate-Control: max-age=60\nCDN-Cache-Control: max-age=7",
                (DirectiveSource::Targeted, Some(7), false),
            ),
        ];
        for (field, want) in rows {
            let response = format!("Cache-Control: max-age=5\n{field}");
            assert_eq!(governing(&response), want, "{field:?}");
        }
        let private = headers("Cache-Control: private\nSurrogate-Control: max-age=60");
        assert!(
            EffectiveDirectives::from_headers(&private, &Policy::cdn())
                .directives
                .private
                .is_unqualified()
        );
    }

    #[test]
    fn sites_can_disable_either_field() {
        let response = headers(
            "Cache-Control: max-age=1\nSurrogate-Control: max-age=2\nCDN-Cache-Control: max-age=3",
        );
        let max_age = |policy: &Policy| {
            EffectiveDirectives::from_headers(&response, policy).directives.max_age
        };
        let untargeted = Policy { targeted: false, ..Policy::cdn() };
        let neither = Policy { surrogate_control: false, ..untargeted.clone() };
        assert_eq!(max_age(&Policy::cdn()), Some(secs(3)));
        assert_eq!(max_age(&untargeted), Some(secs(2)));
        assert_eq!(max_age(&neither), Some(secs(1)));
    }
}
