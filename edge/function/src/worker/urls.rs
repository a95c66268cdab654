//! URLs and forms, by the URL standard.

use rquickjs::function::Func;
use rquickjs::{Object, Result};
use url::{Url, form_urlencoded, quirks};

pub(super) fn define(host: &Object<'_>) -> Result<()> {
    host.set("url", Func::from(parse_url))?;
    host.set("change", Func::from(set_part))?;
    host.set("query", Func::from(parse_query))?;
    host.set("form", Func::from(encode_form))
}

/// The parts of a URL, in the order of `PARTS` in `src/web/url.js`. `None` if it is invalid.
fn parse_url(text: String, base: Option<String>) -> Option<Vec<String>> {
    let base = base.map(|base| Url::parse(&base)).transpose().ok()?;
    Url::options().base_url(base.as_ref()).parse(&text).ok().map(|url| split_url(&url))
}

fn split_url(url: &Url) -> Vec<String> {
    let part = [
        quirks::href,
        quirks::protocol,
        quirks::username,
        quirks::password,
        quirks::host,
        quirks::hostname,
        quirks::port,
        quirks::pathname,
        quirks::search,
        quirks::hash,
    ];
    let all = part.iter().map(|part| part(url).to_owned());
    all.chain([quirks::origin(url)]).collect()
}

/// Sets one part of a URL, and returns all parts. An invalid value changes nothing.
fn set_part(url: String, name: String, value: String) -> Option<Vec<String>> {
    let mut url = Url::parse(&url).ok()?;
    match name.as_str() {
        "protocol" => drop(quirks::set_protocol(&mut url, &value)),
        "username" => drop(quirks::set_username(&mut url, &value)),
        "password" => drop(quirks::set_password(&mut url, &value)),
        "host" => drop(quirks::set_host(&mut url, &value)),
        "hostname" => drop(quirks::set_hostname(&mut url, &value)),
        "port" => drop(quirks::set_port(&mut url, &value)),
        "pathname" => quirks::set_pathname(&mut url, &value),
        "search" => quirks::set_search(&mut url, &value),
        "hash" => quirks::set_hash(&mut url, &value),
        _ => return None,
    }
    Some(split_url(&url))
}

/// Parses a query into alternating names and values.
fn parse_query(text: String) -> Vec<String> {
    let pairs = form_urlencoded::parse(text.as_bytes());
    pairs.flat_map(|(name, value)| [name.into_owned(), value.into_owned()]).collect()
}

fn encode_form(pairs: Vec<String>) -> String {
    let mut form = form_urlencoded::Serializer::new(String::new());
    let mut pairs = pairs.iter();
    while let (Some(name), Some(value)) = (pairs.next(), pairs.next()) {
        form.append_pair(name, value);
    }
    form.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_change_as_in_browsers() {
        let rows = [
            ("hostname", "b.example", "https://b.example:8443/p?q=1#h"),
            ("host", "b.example:1", "https://b.example:1/p?q=1#h"),
            ("port", "", "https://a.example/p?q=1#h"),
            ("pathname", "x y", "https://a.example:8443/x%20y?q=1#h"),
            ("search", "", "https://a.example:8443/p#h"),
            ("protocol", "http", "http://a.example:8443/p?q=1#h"),
            ("port", "none", "https://a.example:8443/p?q=1#h"),
        ];
        for (name, value, want) in rows {
            let url = "https://a.example:8443/p?q=1#h".to_owned();
            assert_eq!(
                set_part(url, name.to_owned(), value.to_owned()).unwrap()[0],
                want,
                "{name}"
            );
        }
        assert!(parse_url("/a".to_owned(), None).is_none());
        assert_eq!(
            parse_url("../a".to_owned(), Some("http://h/b/c/d".to_owned())).unwrap()[0],
            "http://h/b/a"
        );
        assert_eq!(encode_form(parse_query("a=1+2&b=%26&a=".to_owned())), "a=1+2&b=%26&a=");
    }
}
