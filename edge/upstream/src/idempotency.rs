//! Decides which requests may be sent more than once.

use http::Method;
use meridian_edge_base::message::header_kinds::IDEMPOTENCY_KEY;
use meridian_edge_base::message::unkeyed_input::is_override;

/// Whether the request may be sent again after the origin may have read it: it changes nothing, or
/// has an `Idempotency-Key` and the origin `honours_keys`. A method override header may request a
/// change.
///
/// PUT and DELETE are idempotent (RFC 9110 §9.2.2), but their responses are not: a repeat gets 404
/// or 412 for a write that has succeeded.
pub fn is_repeatable(
    method: &Method,
    names: impl IntoIterator<Item: AsRef<str>>,
    honours_keys: bool,
) -> bool {
    let mut is_overridden = false;
    for name in names {
        if honours_keys && name.as_ref() == IDEMPOTENCY_KEY {
            return true;
        }
        is_overridden |= is_override(name.as_ref());
    }
    method.is_safe() && !is_overridden
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_are_repeatable_by_method_or_key() {
        let rows = [
            ("GET", true),
            ("HEAD", true),
            ("OPTIONS", true),
            ("TRACE", true),
            ("PUT", false),
            ("DELETE", false),
            ("POST", false),
            ("PATCH", false),
            ("PURGE", false), // its meaning depends on the origin
        ];
        for (method, want) in rows {
            let method: Method = method.parse().unwrap();
            let plain = ["accept", "age"];
            assert_eq!(is_repeatable(&method, plain, true), want, "{method}");
            let keyed = ["accept", IDEMPOTENCY_KEY];
            assert!(is_repeatable(&method, keyed, true), "{method} with a key");
            assert_eq!(is_repeatable(&method, keyed, false), want, "{method} with an ignored key");
            let overridden = ["x-http-method-override"];
            assert!(!is_repeatable(&method, overridden, true), "{method} overridden");
        }
    }
}
