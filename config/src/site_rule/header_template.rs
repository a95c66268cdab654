//! Variables in the values of `request_set` and `response_set`: `X-Real-IP: $client_ip`.
//!
//! Any other `$` is text, because these values are often secrets.

use serde_json::Value;

/// A variable in a header value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Variable {
    /// The client's address.
    ClientIp,
    /// The client's address as the value of `for` in `Forwarded` (RFC 7239 §6).
    ForwardedFor,
    /// The host of the request, with its port.
    Host,
    /// `http` or `https`.
    Scheme,
    /// The client's country.
    Country,
    /// A random number for the request.
    RequestId,
    /// The cache outcome, as in metrics and logs.
    CacheStatus,
    /// The cache outcome, with the values of nginx's `$upstream_cache_status`.
    UpstreamCacheStatus,
}

/// The variables by name, including their nginx aliases.
const VARIABLES: [(&str, Variable); 11] = [
    ("client_ip", Variable::ClientIp),
    ("remote_addr", Variable::ClientIp),
    ("forwarded_for", Variable::ForwardedFor),
    ("host", Variable::Host),
    ("http_host", Variable::Host),
    ("scheme", Variable::Scheme),
    ("country", Variable::Country),
    ("geoip_country_code", Variable::Country),
    ("request_id", Variable::RequestId),
    ("cache_status", Variable::CacheStatus),
    ("upstream_cache_status", Variable::UpstreamCacheStatus),
];

/// Prefixes of other nginx variables.
const NGINX_PREFIXES: &str = "arg_ cookie_ geoip http_ proxy_ query_string remote_ request_ sent_http_ server_ ssl_ upstream_";

/// A part of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part<'t> {
    /// Literal text.
    Text(&'t str),
    /// Filled in for each request.
    Variable(Variable),
}

/// Each `$` in `text`: its position, and the name after it.
fn list_names(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.match_indices('$').filter_map(|(index, _)| {
        let mut words = text.get(index + 1..)?.split(|c: char| c != '_' && !c.is_alphanumeric());
        Some((index, words.next()?))
    })
}

fn find_variable(name: &str) -> Option<Variable> {
    VARIABLES.iter().find(|(known, _)| *known == name).map(|(_, variable)| *variable)
}

/// Splits `text` into literals and variables.
pub fn split_value(text: &str) -> Vec<Part<'_>> {
    let mut parts = Vec::new();
    let mut offset = 0;
    for (index, name) in list_names(text) {
        let Some(variable) = find_variable(name) else { continue };
        parts.extend([
            Part::Text(text.get(offset..index).unwrap_or_default()),
            Part::Variable(variable),
        ]);
        offset = index + 1 + name.len();
    }
    parts.push(Part::Text(text.get(offset..).unwrap_or_default()));
    parts.retain(|part| *part != Part::Text(""));
    parts
}

/// The variables in `text`.
pub fn list_variables(text: &str) -> impl Iterator<Item = Variable> {
    list_names(text).filter_map(|(_, name)| find_variable(name))
}

pub(super) fn has_variable(text: &str) -> bool {
    list_variables(text).next().is_some()
}

/// An error message if `text` has an nginx variable that is not supported here.
pub(super) fn find_nginx_variable_error(text: &str) -> Option<String> {
    let is_foreign = |name: &&str| {
        let is_listed = NGINX_PREFIXES.split(' ').any(|start| name.starts_with(start));
        find_variable(name).is_none() && (is_listed || ["uri", "args"].contains(name))
    };
    Some(match list_names(text).map(|(_, name)| name).find(is_foreign)? {
        "proxy_add_x_forwarded_for" => "is not needed: the edge sets X-Forwarded-For".to_owned(),
        _ => "has an unknown variable: expected $client_ip, $host, $scheme, $country, $request_id or \
              $cache_status; variables = false sends it literally"
            .to_owned(),
    })
}

/// Sets `variables` in each rule of a site that uses variables and does not have the key.
pub(crate) fn mark_rules(site: &mut Value, variables: bool) {
    let rules = site.get_mut("rule").and_then(Value::as_array_mut).into_iter().flatten();
    for rule in rules.filter_map(Value::as_object_mut) {
        let lists = ["request_set", "response_set"].map(|key| rule.get(key)?.as_array());
        let is_used =
            lists.into_iter().flatten().flatten().filter_map(Value::as_str).any(has_variable);
        if is_used && rule.get("variables").is_none_or(Value::is_null) {
            rule.insert("variables".to_owned(), variables.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_names_are_variables() {
        let (host, ip) = (Part::Variable(Variable::Host), Part::Variable(Variable::ClientIp));
        let rows = [
            ("$host", vec![host]),
            (
                "for=$remote_addr;$host.",
                vec![Part::Text("for="), ip, Part::Text(";"), host, Part::Text(".")],
            ),
            ("pa$$word $hostile $", vec![Part::Text("pa$$word $hostile $")]),
        ];
        for (text, want) in rows {
            assert_eq!(split_value(text), want);
            assert_eq!(find_nginx_variable_error(text), None);
        }
    }
}
