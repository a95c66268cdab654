//! The cookies that a response sets, and whether reports may advise stripping them.

use http::{HeaderMap, HeaderValue, header};
use meridian_config::tracking::{is_session_cookie, is_tracking_cookie};
use meridian_control_wire::traffic::{OTHER_NAME, SET_COOKIE};

use crate::traffic::inputs::filter_name;

/// Max cookie names listed for one response.
const MAX_COOKIES: usize = 4;
/// A value of this length may be a random id.
const MIN_TOKEN_LENGTH: usize = 16;

/// The names with their prefix, sorted and separated by spaces.
pub(crate) fn list_set_cookies(headers: &HeaderMap) -> String {
    format_names(headers.get_all(header::SET_COOKIE).iter())
}

/// Like `list_set_cookies`, for those without which forms or logins may fail. Comparing responses
/// cannot show that, because only a later POST needs the cookie.
pub(crate) fn list_needed_cookies(headers: &HeaderMap) -> String {
    format_names(headers.get_all(header::SET_COOKIE).iter().filter(|line| may_be_needed(line)))
}

fn may_be_needed(line: &HeaderValue) -> bool {
    let line = String::from_utf8_lossy(line.as_bytes());
    let mut parts = line.split(';').map(str::trim);
    let Some((name, value)) = parts.next().and_then(|pair| pair.split_once('=')) else {
        return true;
    };
    is_session_cookie(name)
        || value.len() >= MIN_TOKEN_LENGTH && !is_tracking_cookie(name)
        || parts.any(|attribute| attribute.eq_ignore_ascii_case("httponly"))
}

fn format_names<'h>(lines: impl Iterator<Item = &'h HeaderValue>) -> String {
    let names = lines.map(|line| {
        let index = line.as_bytes().iter().position(|byte| *byte == b'=');
        let name = index.and_then(|index| filter_name(line.as_bytes().get(..index)?.trim_ascii()));
        format!("{SET_COOKIE}{}", name.unwrap_or(OTHER_NAME))
    });
    let mut names: Vec<String> = names.collect();
    names.sort_unstable();
    names.dedup();
    if names.len() > MAX_COOKIES {
        names.truncate(MAX_COOKIES);
        names.push(format!("{SET_COOKIE}{OTHER_NAME}"));
    }
    names.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sessions_and_tokens_are_needed_whatever_their_name() {
        for (line, is_needed) in [
            ("XSRF-TOKEN=1", true),
            ("connect.sid=1", true),
            ("i_like_gitea=0123456789abcdef", true),
            ("a=1; Path=/; HttpOnly", true),
            ("lang=en-US; Path=/; SameSite=Lax", false),
            ("_uetsid=0123456789abcdef", false),
        ] {
            assert_eq!(may_be_needed(&HeaderValue::from_static(line)), is_needed, "{line}");
        }
    }
}
