//! The message for an unknown key: the nearest key, the table that has it, or the equivalent of an
//! nginx directive.

use serde::de::value::Error;
use serde::de::{DeserializeOwned, Error as _, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};

use crate::decode_error::find_similar;
use crate::edge::compression::Compression;
use crate::edge::s3::S3;
use crate::edge::{Site, Upstream};
use crate::key::{Key, Step};
use crate::query::Query;
use crate::site_function::Function;
use crate::site_rule::basic_auth::BasicAuth;
use crate::site_rule::cookies::Cookies;
use crate::site_rule::cors::Cors;
use crate::site_rule::forward_auth::ForwardAuth;
use crate::site_rule::networks::Networks;
use crate::site_rule::rate_limits::RateLimit;
use crate::site_rule::redirect::Redirect;
use crate::site_rule::respond::Respond;
use crate::site_rule::signed::Signed;
use crate::site_rule::{SiteRule, When};
use crate::stored_site::find_new_name;

/// Max keys that one message suggests.
const MAX_SUGGESTIONS: usize = 3;
/// Max length of a list of all keys of a table.
const MAX_LIST_LENGTH: usize = 100;

/// Directives of nginx, and what replaces them. A `*` at the end matches any suffix.
const NGINX_WORDS: &[(&str, &str)] = &[
    ("root alias index autoindex", "a directory is an origin: `origin = \"./public\"`"),
    ("proxy_pass grpc_pass", "use `origin`"),
    ("fastcgi_* uwsgi_*", "an origin speaks HTTP: put a web server in front of the application"),
    ("server_name", "use `hosts` of the site"),
    ("location", "use a [[rule]] with `when.path`"),
    (
        "gzip gzip_* brotli brotli_*",
        "cached responses are compressed by default: see `compression`",
    ),
    ("expires", "use `browser_ttl` in a [[rule]]"),
    ("add_header more_set_headers", "use `response_set` in a [[rule]]"),
    ("proxy_hide_header", "use `response_remove` in a [[rule]]"),
    ("proxy_set_header", "use `request_set` in a [[rule]]"),
    ("proxy_cache_valid", "use `default_ttl` of the site, or `ttl` in a [[rule]]"),
    ("proxy_cache_bypass proxy_no_cache", "use `bypass = true` in a [[rule]]"),
    ("proxy_cache_key", "use `query`, `key_headers` and `key_cookies` in a [[rule]]"),
    ("proxy_cache_use_stale", "use `stale_if_error`, or `last_resort` in a [[rule]]"),
    ("proxy_cache_background_update", "use `stale_while_revalidate` in a [[rule]]"),
    ("proxy_ignore_headers", "use `ttl` with `override_no_store` in a [[rule]]"),
    ("cache proxy_cache", "caching is on by default: see `default_ttl`, `ttl` and `bypass`"),
    ("proxy_cache_lock proxy_http_version keepalive", "it is on by default"),
    ("proxy_connect_timeout", "use `connect_timeout` in an [[upstream]]"),
    (
        "proxy_read_timeout proxy_send_timeout",
        "use `first_byte_timeout` and `between_bytes_timeout` in an [[upstream]]",
    ),
    ("client_max_body_size", "use `body_size`"),
    ("return", "use `redirect` or `respond` in a [[rule]]"),
    ("error_page", "use `error_pages` in a [[rule]]"),
    ("auth_basic auth_basic_*", "use `basic_auth` in a [[rule]]"),
    ("auth_request", "use `forward_auth` in a [[rule]]"),
    ("limit_req limit_req_* limit_conn limit_conn_*", "use `rate_limits` in a [[rule]]"),
    ("secure_link secure_link_*", "use `signed` in a [[rule]]"),
    ("ssl_verify_client ssl_client_certificate", "use `client_certificates` of the site"),
    ("ssl ssl_*", "use `certificate` of the site, or [[certificate]] in the file of the edge"),
    ("access_log", "it belongs in the file of the edge"),
];

/// A table of a site.
struct Table {
    /// The name of the table that contains it.
    parent: &'static str,
    name: &'static str,
    keys: &'static [&'static str],
}

impl Table {
    fn new<T: DeserializeOwned>(parent: &'static str, name: &'static str) -> Self {
        let mut keys: &[&str] = &[];
        drop(T::deserialize(KeyRecorder(&mut keys)));
        Self { parent, name, keys }
    }

    /// Whether it is written with a header of its own, rather than as a dotted key.
    fn has_header(&self) -> bool {
        matches!(self.name, "rule" | "upstream")
    }

    /// Says where its `key` belongs.
    fn describe_place(&self, key: &str) -> String {
        let Self { parent, name, .. } = self;
        match *parent {
            "" => "in the site itself, above its first table".to_owned(),
            _ if self.has_header() => format!("directly in [[{name}]]"),
            "site" => format!("in the site, as `{name}.{key}`"),
            _ => format!("in [[{parent}]], as `{name}.{key}`"),
        }
    }
}

/// The tables of a site, the more common ones first.
fn list_tables() -> [Table; 17] {
    [
        Table::new::<SiteRule>("site", "rule"),
        Table::new::<Site>("", "site"),
        Table::new::<When>("rule", "when"),
        Table::new::<Upstream>("site", "upstream"),
        Table::new::<Query>("site", "query"),
        Table::new::<Compression>("site", "compression"),
        Table::new::<Respond>("rule", "respond"),
        Table::new::<Redirect>("rule", "redirect"),
        Table::new::<Networks>("rule", "networks"),
        Table::new::<RateLimit>("rule", "rate_limits"),
        Table::new::<Cookies>("rule", "cookies"),
        Table::new::<BasicAuth>("rule", "basic_auth"),
        Table::new::<Cors>("rule", "cors"),
        Table::new::<ForwardAuth>("rule", "forward_auth"),
        Table::new::<Signed>("rule", "signed"),
        Table::new::<Function>("site", "function"),
        Table::new::<S3>("site", "s3"),
    ]
}

/// The message for the unknown `key` in a table that accepts the `known` keys.
pub(super) fn describe_unknown_key(key: &Key, known: &[&str]) -> String {
    let name = match key.steps().last() {
        Some(Step::Name(name)) => name.as_str(),
        Some(Step::Index(_)) | None => "",
    };
    let tables = list_tables();
    let hint = match tables.iter().find(|table| table.keys == known) {
        Some(table) => find_site_hint(name, table, &tables),
        None => suggest_keys(find_nearest(name, known).map(str::to_owned)).or_else(|| {
            let is_of_site = |table: &Table| table.name == "site" && table.keys.contains(&name);
            let hint = "it belongs in a [[site]], or in a site file, which has no listen or admin";
            (key.steps().len() == 1 && tables.iter().any(is_of_site)).then(|| hint.to_owned())
        }),
    };
    format!("unknown key; {}", hint.unwrap_or_else(|| describe_keys(name, known)))
}

/// The hint for the unknown key `name` in `table`, which is one of `tables`.
fn find_site_hint(name: &str, table: &Table, tables: &[Table]) -> Option<String> {
    let children =
        || tables.iter().filter(|other| other.parent == table.name && !other.has_header());
    let nested = children()
        .filter(|child| child.keys.contains(&name))
        .map(|child| format!("{}.{name}", child.name));
    let nearest = find_nearest(name, table.keys).map(str::to_owned);
    let is_main = table.parent.is_empty() || table.has_header();
    let equivalent = find_nginx_equivalent(name).filter(|_| is_main && nested.clone().count() == 0);
    let elsewhere = || {
        let other = tables.iter().find(|other| other.keys.contains(&name))?;
        Some(format!("it belongs {}", other.describe_place(name)))
    };
    let nearest_nested = children()
        .filter_map(|child| Some([child.name, find_nearest(name, child.keys)?].join(".")));
    equivalent
        .map(str::to_owned)
        .or_else(|| suggest_keys(nested.chain(nearest)))
        .or_else(elsewhere)
        .or_else(|| suggest_keys(nearest_nested))
}

fn find_nginx_equivalent(name: &str) -> Option<&'static str> {
    let matches =
        |word: &str| word.strip_suffix('*').map_or(word == name, |start| name.starts_with(start));
    NGINX_WORDS.iter().find(|(words, _)| words.split(' ').any(matches)).map(|(_, advice)| *advice)
}

/// The `known` key that has replaced `name`, or else the most similar one.
fn find_nearest<'k>(name: &str, known: &[&'k str]) -> Option<&'k str> {
    let renamed: Option<&'k str> = find_new_name(name).filter(|new| known.contains(new));
    renamed.or_else(|| find_similar(&name.to_ascii_lowercase(), known))
}

fn suggest_keys(keys: impl IntoIterator<Item = String>) -> Option<String> {
    let keys: Vec<String> = keys.into_iter().take(MAX_SUGGESTIONS).collect();
    (!keys.is_empty()).then(|| format!("did you mean `{}`?", keys.join("` or `")))
}

/// Lists the `known` keys if they are few, or else those that end in the same word as `name`.
fn describe_keys(name: &str, known: &[&str]) -> String {
    let list = known.join(", ");
    if list.len() <= MAX_LIST_LENGTH {
        return format!("expected one of {list}");
    }
    let related = known.iter().filter(|key| key.rsplit('_').next() == name.rsplit('_').next());
    suggest_keys(related.map(|key| (*key).to_owned()))
        .unwrap_or_else(|| "`meridian help configuration` lists all keys".to_owned())
}

/// Records the keys that a struct accepts, so that no second list of them can become outdated.
struct KeyRecorder<'k>(&'k mut &'static [&'static str]);

impl<'de> Deserializer<'de> for KeyRecorder<'_> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("has no value"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map enum identifier ignored_any
    }
}
