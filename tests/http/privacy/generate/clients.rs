//! Clients: how they reach a site, who they are, and what they request.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::privacy::generate::dice::Dice;
use crate::privacy::generate::mix::Mix;
use crate::privacy::page::Page;
use crate::privacy::request::{
    BOT, Entrance, Headers, OFFICE_ADDRESS, OUTSIDE_ADDRESS, REVOKED_USER, Request, SECRET_SUFFIX,
    Signature, USERS, WRONG_PASSWORD,
};
use crate::privacy::site::{Action, Condition, Site};
use crate::privacy::url::split_target;

fn add_parameter(target: &mut String, parameter: &str) {
    *target += &format!("{}{parameter}", if target.contains('?') { '&' } else { '?' });
}

/// Adds a cookie in front of the others, because a signature must be the last one.
pub(super) fn add_cookie(headers: &mut Headers, cookie: &str) {
    let others = headers.get("cookie").map(|others| format!("; {others}"));
    headers.set("cookie", Some(&format!("{cookie}{}", others.unwrap_or_default())));
}

fn has_condition(site: &Site, condition: Condition) -> bool {
    site.rules.iter().any(|rule| match rule.condition {
        Condition::Unless(inner) => *inner == condition,
        Condition::Subdomain => condition == Condition::WwwHost,
        own => own == condition,
    })
}

fn requires(site: &Site, key: &str) -> bool {
    site.has_action(|action| matches!(action, Action::Require(one) if one.key() == key))
}

/// A GET for `target` by a client that is not logged in. It has each credential for the site's
/// access rules with the probability `share`.
pub(super) fn generate_client(dice: &mut Dice, site: &Site, target: &str, share: f64) -> Request {
    let (mut target, mut headers) = (target.to_owned(), Headers::default());
    let meets = |condition| if has_condition(site, condition) { 0.4 } else { 0.03 };
    if dice.chance(meets(Condition::Query("view", "full"))) {
        add_parameter(&mut target, "view=full");
    }
    let signature = add_credentials(dice, site, &target, share, &mut headers);
    let mut signed_prefix = String::new();
    match &signature {
        Some(signature) if target.starts_with('/') && dice.chance(0.25) => {
            signed_prefix = format!("/_signed/{}", URL_SAFE_NO_PAD.encode(signature.to_string()));
        }
        Some(signature) if dice.chance(0.4) => {
            add_cookie(&mut headers, &format!("ticket={signature}"));
        }
        Some(signature) => add_parameter(&mut target, &format!("signature={signature}")),
        None => {}
    }
    let others = [
        ("x-tenant", dice.maybe(0.4, &["own", "other"])),
        ("x-device", dice.maybe(0.5, &["phone", "phone", "tablet"])),
        ("accept", dice.maybe(0.8, &["image/webp", "image/avif,image/webp", "text/html"])),
        ("accept-language", dice.maybe(0.3, &["de", "en"])),
        ("x-country", dice.maybe(0.7, &["DE", "DE", "FR"])),
    ];
    others.into_iter().for_each(|(name, value)| headers.set(name, value));
    // These clients are scripts, which pass by pages without a stated TTL.
    headers.set("hx-request", (headers.get("x-device") == Some("tablet")).then_some("true"));
    Request {
        method: "GET",
        host: site.host(dice.chance(meets(Condition::WwwHost))),
        target,
        signature,
        signed_prefix,
        http2: false,
        entrance: Entrance::Edge,
        is_returning: false,
        is_rehearsal: false,
        headers,
    }
}

/// Unless `share` is 1, some of the credentials are wrong.
fn add_credentials(
    dice: &mut Dice,
    site: &Site,
    target: &str,
    share: f64,
    headers: &mut Headers,
) -> Option<Signature> {
    let uses = |key| if requires(site, key) { share } else { 0.0 };
    let [anna, ben] = USERS.map(|user| user.authorization);
    let error_share = if share < 1.0 { 0.15 } else { 0.0 };
    let password = dice.maybe(2.0 * error_share, &[ben, WRONG_PASSWORD]).unwrap_or(anna);
    let basic = dice.maybe(uses("basic_auth"), &[password]);
    headers.set("authorization", basic);
    let forged = format!("{OFFICE_ADDRESS}, {OUTSIDE_ADDRESS}");
    let outside = dice.pick(&[OUTSIDE_ADDRESS, &forged]);
    headers.set("x-forwarded-for", dice.maybe(share, &[OFFICE_ADDRESS]).or(Some(outside)));
    let has_guard =
        site.function.as_ref().is_some_and(|one| one.guards || one.guarded_prefix.is_some());
    headers.set("x-token", dice.maybe(0.7 * share, &["sesame"]).filter(|_| has_guard));
    dice.chance(uses("signed")).then(|| {
        let own = split_target(target).0;
        let path = dice.maybe(0.4, &[own, own, own, "/staff/other"]).map(str::to_owned);
        Signature {
            key: usize::from(dice.chance(error_share)),
            path,
            is_expired: dice.chance(error_share / 2.0),
        }
    })
}

/// Makes a client a user, a bot or a visitor with a cookie, or leaves it anonymous.
pub(super) fn add_identity(dice: &mut Dice, site: &Site, mix: &Mix, request: &mut Request) {
    let login = mix.login_header;
    let (headers, has_auth) = (&mut request.headers, requires(site, "forward_auth"));
    if dice.chance(mix.user_share + if has_auth { 0.35 } else { 0.0 }) {
        let user = dice.pick(&["anna", "anna", "anna", "ben", "ben", "ben", REVOKED_USER]);
        let secret = format!("{user}{SECRET_SUFFIX}");
        if login == "cookie" || has_auth || dice.chance(0.15) {
            add_cookie(headers, &format!("session={secret}"));
        }
        match login {
            "cookie" => {}
            "authorization" if headers.get(login).is_some() && dice.chance(0.7) => {}
            "authorization" => headers.set(login, Some(&format!("Bearer {secret}"))),
            _ => headers.set(login, Some(&secret)),
        }
        // A client may send the very value that the function would set.
        headers.set("x-user", dice.maybe(0.25, &[user, user, "anna"]));
    } else if dice.chance(mix.bot_share) {
        headers.set("user-agent", Some(BOT));
    }
    if has_auth {
        headers.set("x-badge", dice.maybe(0.2, &["valid", "revoked"]));
    }
    if let Some(cookie) = dice.maybe(mix.cookie_share, &["theme=dark", "consent=yes"]) {
        add_cookie(headers, cookie);
    }
}

/// Adds headers with which a client tries to be another one, or to reach another resource.
pub(super) fn add_forgeries(dice: &mut Dice, site: &Site, name: &str, request: &mut Request) {
    let share = if requires(site, "forward_auth") { 0.25 } else { 0.03 };
    let forgeries = [
        ("x-user", dice.maybe(0.25, &["anna", "ben"])),
        (dice.pick(&["x_user", "x_tenant"]), dice.maybe(0.1, &["forged"])),
        (
            dice.pick(&["remote-user", "remote_user", "remote.user"]),
            dice.maybe(share, &["root"]).filter(|_| site.has_action(Action::copies_user)),
        ),
        ("connection", dice.maybe(0.03, &["cookie", "x-user", "x-tenant", "x-device"])),
    ];
    for (name, value) in forgeries.into_iter().filter(|(_, value)| value.is_some()) {
        request.headers.set(name, value);
    }
    if dice.chance(share) {
        let other = format!("{}/{name}", dice.pick(&["/staff", "/members"]));
        let overrides = [("x-original-url", other.as_str()), ("x-http-method-override", "DELETE")];
        let (header, value) = dice.pick(&overrides);
        request.headers.set(header, Some(value));
        request.method = dice.pick(&["GET", "POST"]);
        if request.signature.is_none() && dice.chance(0.7) {
            request.target = format!("/public/{name}");
        }
    }
}

/// Chooses the method, the conditions, the protocol and the entrance.
pub(super) fn add_options(
    dice: &mut Dice,
    site: &Site,
    mix: &Mix,
    page: &Page,
    request: &mut Request,
) {
    let factor = mix.option_factor;
    let has_method = ["GET", "HEAD"].iter().any(|one| has_condition(site, Condition::Method(one)));
    let head = dice.maybe(factor * if has_method { 0.2 } else { 0.1 }, &["HEAD"]);
    request.method = head.or(dice.maybe(factor * 0.02, &["POST"])).unwrap_or(request.method);
    let range = match page.is_large {
        true => dice.maybe(0.6, &["bytes=0-999", "bytes=65536-"]),
        false => dice.maybe(factor * 0.08, &["bytes=4-"]),
    };
    let options = [
        ("range", range),
        ("accept-encoding", dice.maybe(0.25, &["gzip"])),
        (
            "cache-control",
            dice.maybe(factor * 0.06, &["no-cache", "no-cache", "max-stale", "only-if-cached"]),
        ),
        ("if-match", dice.maybe(factor * 0.07, &["\"other\""])),
    ];
    options.into_iter().for_each(|(name, value)| request.headers.set(name, value));
    request.is_returning = dice.chance(factor * 0.12);
    request.is_rehearsal = dice.chance(mix.rehearsal_share);
    request.http2 = dice.chance(0.15) && request.headers.get("connection").is_none();
    if site.has_shield_clients && site.function.is_none() && dice.chance(0.15) {
        request.entrance = Entrance::Shield;
    } else if dice.chance(0.1) {
        request.entrance = Entrance::FrontDoor;
    }
}
