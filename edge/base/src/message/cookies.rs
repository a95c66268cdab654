//! The cookies of a request.

use http::HeaderMap;
use http::header::COOKIE;
use meridian_edge_semantics::lookup::split_value;

/// One cookie, without surrounding spaces.
#[derive(Debug, Clone, Copy)]
pub struct Cookie<'a> {
    /// Name and value as they were sent.
    pub text: &'a [u8],
    pub name: &'a [u8],
    /// `None`: the cookie has no `=`.
    pub value: Option<&'a [u8]>,
}

pub fn list_cookies(headers: &HeaderMap) -> impl Iterator<Item = Cookie<'_>> {
    let lines = headers.get_all(COOKIE).iter();
    let texts = lines.flat_map(|line| split_value(line.as_bytes(), b';'));
    texts.map(<[u8]>::trim_ascii).filter(|text| !text.is_empty()).map(|text| {
        let mut parts = text.splitn(2, |byte| *byte == b'=').map(<[u8]>::trim_ascii);
        Cookie { text, name: parts.next().unwrap_or_default(), value: parts.next() }
    })
}

/// The values of the cookie `name`.
pub fn find_cookies<'a>(headers: &'a HeaderMap, name: &'a str) -> impl Iterator<Item = &'a [u8]> {
    list_cookies(headers)
        .filter(move |cookie| cookie.name == name.as_bytes())
        .filter_map(|cookie| cookie.value)
}
