//! Finds the signature token in a path such as `/_signed/TOKEN/film/1/a.ts`. Edges and front doors
//! must keep it out of their logs and traces, even before the site is identified.

/// The path prefix before the token.
pub const MARKER: &str = "/_signed/";
/// The start of every token: `expires=` in base64. Other paths below `MARKER` are ordinary paths of
/// the site.
const TOKEN_START: &str = "ZXhwaXJlcz";

/// The token that `path` starts with, and the path after it.
#[inline]
pub fn split_token(path: &str) -> Option<(&str, &str)> {
    let rest = path.strip_prefix(MARKER).filter(|rest| rest.starts_with(TOKEN_START))?;
    Some(rest.find('/').map_or((rest, "/"), |end| rest.split_at(end)))
}

/// `path` without its token, if it has one.
#[inline]
pub fn strip_token(path: &str) -> &str {
    split_token(path).map_or(path, |(_, rest)| rest)
}

/// Removes the token from a `Referer` URL, where it may follow the path prefix of a proxy. `None`
/// if there is no token.
pub fn strip_token_from_url(url: &[u8]) -> Option<Vec<u8>> {
    let url = str::from_utf8(url).ok()?;
    let (before, path) = url.split_at(url.find(MARKER)?);
    let (_, rest) = split_token(path)?;
    Some([before, rest].concat().into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strips_one_leading_token() {
        let rows = [
            ("/_signed/ZXhwaXJlcz0x/a/b", "/a/b"),
            ("/_signed/ZXhwaXJlcz0x", "/"),
            ("/_signed/ZXhwaXJlcz0x//a", "//a"),
            ("/_signed/ZXhwaXJlcz0x/_signed/ZXhwaXJlcz0y/a", "/_signed/ZXhwaXJlcz0y/a"),
        ];
        for (path, want) in rows {
            assert_eq!(strip_token(path), want);
        }
        for path in ["", "*", "/_signed/", "/_signed/contracts/1.pdf", "/a/_signed/ZXhwaXJlcz0x/b"]
        {
            assert_eq!(strip_token(path), path);
        }
    }
}
