//! Decides which parameters of a query are in the cache key, and in which order.

use std::borrow::Cow;
use std::fmt::Write as _;

use meridian_config::query::Query;
use percent_encoding::percent_decode_str;

use crate::target::{list_odd_escapes, normalise};

/// Appends the normalised parameters of `query` that are in the key, after a `?`.
pub fn write_query(out: &mut String, query: &str, rules: &Query) {
    write_keyed(out, query, rules, normalise);
}

/// Appends a label by which the key of `target` differs from that of its normalised form, if it does.
pub fn write_escapes(out: &mut String, target: &str, rules: &Query) {
    let (path, query) = target.split_once('?').unzip();
    let mut keyed = path.unwrap_or(target).to_owned();
    if let Some(query) = query {
        write_keyed(&mut keyed, query, rules, String::push_str);
    }
    for (n, (offset, digits)) in list_odd_escapes(&keyed).enumerate() {
        let separator = if n == 0 { ";escapes=" } else { "," };
        let _written = write!(out, "{separator}{offset}%{digits}");
    }
}

fn write_keyed(out: &mut String, query: &str, rules: &Query, write: impl Fn(&mut String, &str)) {
    if rules.keep.is_none() && rules.drop.is_empty() && !rules.sort {
        out.push('?');
        write(out, query);
        return;
    }
    // Compares decoded names, as the origin does: `%69d` is `id`.
    let named = |parameter| (parameter_name(parameter), parameter);
    let mut parameters: Vec<_> =
        query.split('&').map(named).filter(|(name, text)| is_keyed(rules, name, text)).collect();
    if rules.sort {
        // A stable sort, because the order of equal names may matter.
        parameters.sort_by(|(one, _), (other, _)| one.cmp(other));
    }
    for (n, (_, parameter)) in parameters.into_iter().enumerate() {
        out.push(if n == 0 { '?' } else { '&' });
        write(out, parameter);
    }
}

/// Whether a parameter is part of the key. One with a `;` always is: some origins split it into
/// several parameters, and its first name would hide the others.
pub fn is_keyed(rules: &Query, name: &[u8], parameter: &str) -> bool {
    let is_allowed =
        rules.keep.as_ref().is_none_or(|keep| keep.iter().any(|p| matches_name(p, name)));
    is_allowed && !rules.drop.iter().any(|p| matches_name(p, name)) || parameter.contains(';')
}

/// The decoded name of a parameter.
pub fn parameter_name(parameter: &str) -> Cow<'_, [u8]> {
    percent_decode_str(parameter.split('=').next().unwrap_or_default()).into()
}

/// Whether `pattern` matches `name`; a trailing `*` matches any suffix.
fn matches_name(pattern: &str, name: &[u8]) -> bool {
    match pattern.strip_suffix('*') {
        Some(start) => name.starts_with(start.as_bytes()),
        None => name == pattern.as_bytes(),
    }
}
