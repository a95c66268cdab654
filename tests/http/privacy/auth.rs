//! The auth service. It decides by the URL and the method that the edge reports, without
//! normalizing them, like oauth2-proxy with `--skip-auth-route`.

use crate::privacy::request::{Headers, OUTSIDE_ADDRESS, REVOKED_USER};

/// Open to all clients. The function maps `/fn/` to other URLs.
const PUBLIC_AREAS: [&str; 2] = ["/public/", "/fn/"];

/// Open to all users. Any other path is for anna.
const USER_AREAS: [&str; 7] = ["/members/", "/app/", "/docs/", "/en/", "/go/", "/www/", "/skip/"];

/// The policy of the service. A badge overrides the session, and means nothing to edges and origins.
pub(super) fn admits(headers: &Headers, method: &str, path: &str) -> bool {
    let badge = headers.get("x-badge");
    badge.map_or_else(|| admits_session(headers, method, path), |badge| badge == "valid")
}

fn admits_session(headers: &Headers, method: &str, path: &str) -> bool {
    let is_public = PUBLIC_AREAS.iter().any(|area| path.starts_with(area));
    match headers.read_user("cookie") {
        Some("anna") => true,
        None | Some(REVOKED_USER) => is_public && method != "DELETE",
        Some(_) => is_public || USER_AREAS.iter().any(|area| path.starts_with(area)),
    }
}

/// `/login` applies the policy, and `/bots` refuses one address.
pub(super) fn respond(target: &str, headers: &Headers) -> String {
    let method = headers.get("x-http-method-override").or(headers.get("x-forwarded-method"));
    let path = headers.get("x-forwarded-uri").unwrap_or_default();
    let head = match (target, headers.read_user("cookie").zip(headers.cookie("session"))) {
        ("/bots", _) if headers.get("x-real-ip") != Some(OUTSIDE_ADDRESS) => "200 OK".to_owned(),
        ("/login", session) if admits(headers, method.unwrap_or_default(), path) => match session {
            // It does not renew all sessions, because a cookie keeps a response out of caches.
            Some(("ben", id)) => format!("200 OK\r\nremote-user: ben\r\nset-cookie: session={id}"),
            Some((user, _)) => format!("200 OK\r\nremote-user: {user}"),
            None => "200 OK".to_owned(),
        },
        _ => "401 Unauthorized".to_owned(),
    };
    format!("HTTP/1.1 {head}\r\ncontent-length: 0\r\n\r\n")
}
