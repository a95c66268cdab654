//! The options `cf` and `cache` of a `fetch()`.
//!
//! They are part of the cache key, so they never change what a request without them gets.

use std::ops::RangeInclusive;
use std::sync::OnceLock;
use std::time::Duration;

use http::{HeaderValue, Method, StatusCode};
use meridian_config::site_rule::is_covered_by_ttl;
use meridian_control_wire::tag::normalize_tag;
use meridian_edge_function::call::FunctionRequest;
use meridian_edge_semantics::policy::RuleOverrides;
use meridian_edge_semantics::storable::NotStored;
use serde_json::{Map, Value};

/// The max size of `cf` as JSON.
const MAX_SIZE: usize = 16 << 10;
/// The properties of `request.cf`, which scripts pass on together with their options.
const REQUEST_PROPERTIES: [&str; 6] =
    ["colo", "continent", "country", "httpProtocol", "isEUCountry", "tlsVersion"];

/// `None`: do not cache.
type Ttl = Option<Duration>;

#[derive(Debug, Default, PartialEq)]
pub(crate) struct CacheOptions {
    /// Replaces the query, and the headers that the function has set, in the key.
    pub(crate) key: Option<String>,
    /// TTLs by status range. The first match applies.
    ttls: Vec<(RangeInclusive<u16>, Ttl)>,
    /// The last of `ttls` is `cf.cacheTtl`, which names no status.
    has_general_ttl: bool,
    /// `cf.cacheTags`, as the value of a `Cache-Tag` header.
    pub(crate) tags: Option<HeaderValue>,
    pub(crate) bypasses: bool,
    /// `Authorization` was set by the function rather than the client, so it does not make the
    /// response private.
    pub(crate) has_own_credentials: bool,
    /// Why the response was not cached.
    pub(crate) not_stored_reason: OnceLock<NotStored>,
}

impl CacheOptions {
    /// Parses the options of `call`; `None` if none has an effect. Unsupported ones are reported to
    /// `warn`.
    ///
    /// # Errors
    /// If a value is invalid.
    pub(crate) fn parse(
        call: &FunctionRequest,
        warn: &dyn Fn(&str),
    ) -> Result<Option<Self>, String> {
        if call.cf.is_none() && call.options.cache.is_none() {
            return Ok(None);
        }
        let mut options = Self::default();
        if let Some(cf) = &call.cf {
            options.read_cf(cf, warn)?;
        }
        if !matches!(call.method, Method::GET | Method::HEAD) {
            if options != Self::default() {
                warn("fetch(): cf is ignored: only GET and HEAD use the cache");
            }
            return Ok(None);
        }
        match call.options.cache.as_deref() {
            None | Some("default") => {}
            Some("no-store" | "no-cache" | "reload") => options.bypasses = true,
            Some(mode) => {
                warn(&format!("fetch(): cache: {mode:?} is not supported, and is ignored"))
            }
        }
        Ok((options != Self::default()).then_some(options))
    }

    fn read_cf(&mut self, text: &str, warn: &dyn Fn(&str)) -> Result<(), String> {
        if text.len() > MAX_SIZE {
            return Err(format!("cf must have at most {MAX_SIZE} bytes as JSON"));
        }
        let cf: Option<Map<String, Value>> =
            serde_json::from_str(text).map_err(|_invalid| "cf must be an object")?;
        let mut default_ttl = None;
        for (name, value) in cf.iter().flatten().filter(|(_, value)| !value.is_null()) {
            match name.as_str() {
                "cacheKey" => {
                    let key = value.as_str().filter(|key| !key.is_empty());
                    self.key =
                        Some(key.ok_or("cf.cacheKey must be a non-empty string")?.to_owned());
                }
                "cacheTtl" => {
                    default_ttl =
                        Some(value.as_f64().ok_or("cf.cacheTtl must be a number of seconds")?)
                }
                "cacheTtlByStatus" => {
                    let message =
                        r#"cf.cacheTtlByStatus must look like { "200-299": 60, "404": 1 }"#;
                    self.ttls = parse_statuses(value).ok_or(message)?;
                }
                "cacheTags" => {
                    let tags = parse_tags(value)
                        .ok_or("cf.cacheTags must be an array of valid tags without commas")?;
                    self.tags = Some(tags).filter(|tags| !tags.is_empty());
                }
                "cacheEverything" => {} // every content type is cacheable anyway
                name if REQUEST_PROPERTIES.contains(&name) => {}
                name => warn(&format!("fetch(): cf.{name} is not supported, and is ignored")),
            }
        }
        // Like the `ttl` of a rule, `cacheTtl` caches neither errors nor temporary redirects.
        self.has_general_ttl = default_ttl.is_some();
        self.ttls
            .extend(default_ttl.map(convert_ttl).map(|ttl| (200..=ttl.map_or(599, |_| 399), ttl)));
        Ok(())
    }

    /// Whether the function expects the response to be cached.
    pub(crate) fn wants_caching(&self) -> bool {
        self.key.is_some() || self.ttls.iter().any(|(_, ttl)| ttl.is_some_and(|ttl| !ttl.is_zero()))
    }

    /// Overrides the rules' settings for a response with this status.
    pub(crate) fn apply(&self, status: StatusCode, overrides: &mut RuleOverrides) {
        overrides.memory_only |= self.has_own_credentials;
        let mut ttls = self.ttls.as_slice();
        if let [named @ .., (_, Some(general))] = ttls
            && self.has_general_ttl
            && !general.is_zero()
            && !is_covered_by_ttl(status.as_u16())
        {
            ttls = named;
        }
        match ttls.iter().find(|(range, _)| range.contains(&status.as_u16())) {
            // Do not override a rule's TTL of zero, which may be all that protects a personal page.
            Some((_, Some(ttl))) if overrides.lifetime != Some(Duration::ZERO) => {
                overrides.lifetime = Some(*ttl)
            }
            Some((_, None)) => overrides.bypass = true,
            Some(_) | None => {}
        }
    }

    /// Serializes the options that are part of the cache key. The format must not change, or
    /// responses on disk would no longer be found.
    pub(crate) fn describe(&self) -> String {
        let key = format_text(self.key.as_deref());
        let tags = self.tags.as_ref().map(|tags| String::from_utf8_lossy(tags.as_bytes()));
        let tags = format_text(tags.as_deref());
        let mut ttls = Vec::new();
        for (statuses, ttl) in &self.ttls {
            let ttl = match ttl {
                None => "None".to_owned(),
                Some(ttl) if ttl.is_zero() => "Some(0ns)".to_owned(),
                Some(ttl) => format!("Some({}s)", ttl.as_secs_f64()),
            };
            ttls.push(format!("({}..={}, {ttl})", statuses.start(), statuses.end()));
        }
        format!("({key}, [{}], {tags}, {})", ttls.join(", "), self.has_own_credentials)
    }
}

fn format_text(text: Option<&str>) -> String {
    match text {
        Some(text) => format!("Some({})", Value::from(text)),
        None => "None".to_owned(),
    }
}

fn convert_ttl(seconds: f64) -> Ttl {
    Duration::try_from_secs_f64(seconds.min(f64::from(u32::MAX))).ok()
}

/// Parses `cf.cacheTtlByStatus`, sorted with the narrowest range first.
fn parse_statuses(value: &Value) -> Option<Vec<(RangeInclusive<u16>, Ttl)>> {
    let mut ttls = Vec::new();
    for (statuses, seconds) in value.as_object()? {
        let (first, last) = statuses.split_once('-').unwrap_or((statuses, statuses));
        let range: RangeInclusive<u16> = first.trim().parse().ok()?..=last.trim().parse().ok()?;
        ttls.push((Some(range).filter(|range| !range.is_empty())?, convert_ttl(seconds.as_f64()?)));
    }
    ttls.sort_by_key(|(range, _)| range.len());
    Some(ttls)
}

fn parse_tags(value: &Value) -> Option<HeaderValue> {
    let tags = value
        .as_array()?
        .iter()
        .map(|tag| normalize_tag(tag.as_str()?).ok().filter(|tag| !tag.contains(',')));
    HeaderValue::from_bytes(tags.collect::<Option<Vec<_>>>()?.join(",").as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_keys_keep_their_released_format() {
        let mut options = CacheOptions::default();
        assert_eq!(options.describe(), "(None, [], None, false)");
        let cf = r#"{"cacheKey": "é\"'", "cacheTags": ["a", "b"], "cacheTtl": 60,
            "cacheTtlByStatus": {"404": 0, "301-302": 1.5, "500-599": -1}}"#;
        options.read_cf(cf, &|_| {}).unwrap();
        let released = concat!(
            r#"(Some("é\"'"), [(404..=404, Some(0ns)), (301..=302, Some(1.5s)), "#,
            r#"(500..=599, None), (200..=399, Some(60s))], Some("a,b"), false)"#
        );
        assert_eq!(options.describe(), released);
    }
}
