//! The state table, and the checks that depend on who asks.

use http::StatusCode;

use super::*;
use crate::audience::admits;
use crate::fixtures::{at, exchange_at, headers, identify, secs, store, store_for};
use crate::policy::RuleOverrides;
use crate::stored::StoredHead;

const PAGE: &str = "Cache-Control: max-age=10\nETag: \"a\"";

fn judge_at(
    second: u64,
    request: &HeaderMap,
    source: Source<'_>,
    response: &ResponseView<'_>,
    policy: &Policy,
) -> Verdict {
    let identity = &identify(request);
    let request =
        Request { headers: request, identity, keeps_codings: false, has_site_authorization: false };
    judge(&request, source, response, policy, &exchange_at(second))
}

fn judge_get(request: &str, response: &str, policy: &Policy) -> Verdict {
    let response = ResponseView { status: StatusCode::OK, headers: &headers(response) };
    judge_at(0, &headers(request), Source::Get, &response, policy)
}

/// With `store_with_cookies = true`.
fn trust_public() -> Policy {
    Policy { store_with_identity: Some(true), ..Policy::cdn() }
}

fn find_effect(
    old: &StoredHead,
    second: u64,
    request: &str,
    status: u16,
    response: &str,
) -> CacheEffect {
    let request = headers(request);
    let status = StatusCode::from_u16(status).unwrap();
    let response = ResponseView { status, headers: &headers(response) };
    let verdict = judge_at(second, &request, Source::Get, &response, &Policy::cdn());
    verdict.old.decide_effect(old, &request, &identify(&request), at(second))
}

#[test]
fn responses_change_older_ones_as_the_table_says() {
    use CacheEffect::{Keep, Outdate, Withdraw};
    let rows = [
        // status, headers; anonymous: fresh, stale; with credentials: fresh, stale
        (500, "", [Keep, Keep, Keep, Keep]),
        (503, "Cache-Control: no-store", [Keep, Keep, Keep, Keep]),
        (200, "Cache-Control: public, max-age=5", [Keep, Keep, Keep, Outdate]),
        (200, "Cache-Control: private", [Withdraw, Withdraw, Keep, Outdate]),
        (200, "Cache-Control: no-store", [Withdraw, Withdraw, Keep, Outdate]),
        (304, "Cache-Control: private", [Withdraw, Withdraw, Keep, Outdate]),
        (200, "Cache-Control: max-age=5\nSet-Cookie: a=1", [Keep, Outdate, Keep, Outdate]),
        (200, "", [Outdate, Outdate, Keep, Outdate]),
        (206, "", [Keep, Keep, Keep, Keep]),
        (301, "", [Withdraw, Withdraw, Keep, Outdate]),
        (302, "", [Withdraw, Withdraw, Keep, Outdate]),
        (307, "Cache-Control: public, max-age=5", [Withdraw, Withdraw, Keep, Outdate]),
        (401, "", [Withdraw, Withdraw, Keep, Withdraw]),
        (403, "", [Withdraw, Withdraw, Keep, Withdraw]),
        (404, "", [Withdraw, Withdraw, Keep, Withdraw]),
        (410, "Cache-Control: no-store", [Withdraw, Withdraw, Keep, Withdraw]),
        (451, "", [Withdraw, Withdraw, Keep, Withdraw]),
        (429, "Cache-Control: no-store", [Keep, Keep, Keep, Keep]),
        (400, "", [Keep, Keep, Keep, Keep]),
    ];
    let old = store(PAGE, &Policy::cdn()).unwrap();
    for credential in ["Cookie: a=1", "Authorization: Bearer a", "X-Api-Key: a"] {
        for (status, response, want) in rows {
            let cases = [("", 5), ("", 15), (credential, 5), (credential, 15)];
            let got =
                cases.map(|(request, second)| find_effect(&old, second, request, status, response));
            assert_eq!(got, want, "{credential}: {status} {response}");
        }
    }
}

#[test]
fn a_client_identified_by_vary_withdraws_only_its_own_variant() {
    let varying = format!("{PAGE}\nVary: Cookie");
    let variant = |request| store_for(request, 200, &varying, &Policy::cdn()).unwrap();
    let variants = ["Cookie: u=anna", "Cookie: u=ben", ""].map(variant);
    let effects = |status, response| {
        variants.each_ref().map(|old| find_effect(old, 5, "Cookie: u=anna", status, response))
    };
    let own = [CacheEffect::Withdraw, CacheEffect::Keep, CacheEffect::Keep];
    assert_eq!(effects(200, "Cache-Control: private"), own);
    assert_eq!(effects(403, ""), own);
}

#[test]
fn every_credential_keeps_pages_without_caching_headers_out_of_the_cache() {
    let by_default = Policy { default_lifetime: Some(secs(60)), ..Policy::cdn() };
    let strict = Policy { store_with_identity: Some(false), ..Policy::cdn() };
    let rows = [
        ("Cookie: a=1", Err(NotStored::Cookie)),
        ("Authorization: Bearer a", Err(NotStored::Authorization)),
        ("X-Api-Key: a", Err(NotStored::IdentityHeader)),
        ("X-Auth-Token: a", Err(NotStored::IdentityHeader)),
        ("User-Agent: a\nSec-Fetch-User: ?1", Ok(())),
    ];
    let public = "Cache-Control: s-maxage=60";
    for (request, want) in rows {
        assert_eq!(judge_get(request, "", &by_default).new.map(drop), want, "{request}");
        assert_eq!(judge_get(request, public, &strict).new.map(drop), want, "{request}");
        assert_eq!(judge_get(request, public, &by_default).new.map(drop), want, "{request}");
        assert!(judge_get(request, public, &trust_public()).new.is_ok(), "{request}");
    }
}

#[test]
fn a_304_to_a_logged_in_client_needs_caching_headers_of_its_own() {
    let old = store(PAGE, &Policy::cdn()).unwrap();
    let rows = [
        ("", "X-Token: 1", true),
        ("Cookie: a=1", "X-Token: 1", false),
        ("Cookie: a=1", "Cache-Control: max-age=10", false),
        ("Cookie: a=1", "Cache-Control: public, max-age=10", true),
    ];
    for (request, not_modified, is_stored) in rows {
        let request = headers(request);
        let policy = trust_public();
        let update = Update::merge(&old, &request, &headers(not_modified), policy.language);
        let verdict = judge_at(20, &request, Source::Update(&update), &update.view(), &policy);
        assert_eq!(verdict.new.is_ok(), is_stored, "{request:?} {not_modified}");
    }
}

#[test]
fn only_public_pages_become_last_resort_copies() {
    let overrides = RuleOverrides { last_resort: Some(secs(60)), ..RuleOverrides::default() };
    let policy = Policy { overrides, ..Policy::cdn() };
    let rows = [
        ("", "", true),
        ("", "Cache-Control: private", false),
        ("", "Set-Cookie: a=1", false),
        ("Cookie: a=1", "", false),
        ("X-Api-Key: a", "Cache-Control: no-cache", false),
        ("Cookie: a=1", "Cache-Control: public, no-cache", false),
    ];
    for (request, response, is_kept) in rows {
        let verdict = judge_get(request, response, &policy);
        assert!(verdict.new.is_err());
        assert_eq!(verdict.last_resort.is_some(), is_kept, "{request} {response}");
    }
}

#[test]
fn credentials_in_vary_stay_off_the_disk() {
    let response = format!("{PAGE}\nVary: X-Api-Key");
    for (request, memory_only) in [("", false), ("X-Api-Key: a", true)] {
        let head = judge_get(request, &response, &Policy::cdn()).new.unwrap();
        assert_eq!(!head.may_go_to_disk(), memory_only, "{request}");
    }
}

#[test]
fn a_response_to_credentials_needs_a_stated_ttl() {
    let policy = Policy { default_lifetime: Some(secs(60)), ..trust_public() };
    let rows = [
        ("Cache-Control: public, max-age=60", true),
        ("Cache-Control: public\nExpires: @60", true),
        ("Last-Modified: @-9000", false),
        ("Last-Modified: @-9000\nContent-Type: image/png", false),
        ("Last-Modified: @-9000\nVary: Cookie, X-Api-Key", false),
        ("Cache-Control: public, max-age=0", false),
        ("Cache-Control: public, no-cache, max-age=60", false),
        ("Cache-Control: max-age=0, stale-if-error=60, stale-while-revalidate=60", false),
    ];
    for credential in ["Cookie: a=1", "X-Api-Key: a"] {
        for (response, is_stored) in rows {
            let verdict = judge_get(credential, &format!("{response}\nETag: \"a\""), &policy);
            assert_eq!(verdict.new.is_ok(), is_stored, "{credential}: {response}");
        }
    }
}

#[test]
fn a_plain_max_age_does_not_share_the_response_to_a_login() {
    let rows = [
        // for a cookie, for a key
        ("Cache-Control: max-age=60", [false, false]),
        ("Cache-Control: max-age=60, must-revalidate", [false, false]),
        ("Expires: @60", [false, false]),
        ("Cache-Control: max-age=60\nVary: Cookie", [true, false]),
        ("Cache-Control: max-age=60\nVary: X-Api-Key", [false, true]),
        ("Cache-Control: public, max-age=60", [true, true]),
        ("Cache-Control: s-maxage=60", [true, true]),
        ("CDN-Cache-Control: max-age=60", [true, true]),
    ];
    for (response, want) in rows {
        let check = |policy| {
            ["Cookie: a=1", "X-Api-Key: a"]
                .map(|request| judge_get(request, response, &policy).new.is_ok())
        };
        assert_eq!(check(trust_public()), want, "{response}");
        let by_default = if response.contains("Vary") { want } else { [false; 2] };
        assert_eq!(check(Policy::cdn()), by_default, "{response}");
    }
}

#[test]
fn clients_with_credentials_get_stated_ttls_and_assets() {
    let (all, guests, anonymous) = ([true; 3], [true, false, false], [false; 3]);
    let rows = [
        // a guest's response; for a cookie with `serve_with_cookies`, without it, and for a key
        (200, "Cache-Control: max-age=60", all),
        (200, "Last-Modified: @-9000\nContent-Type: Text/CSS; charset=utf-8", all),
        (200, "Last-Modified: @-9000\nContent-Type: image/png", guests),
        (200, "Last-Modified: @-9000\nContent-Type: text/html", anonymous),
        (200, "Last-Modified: @-9000", anonymous),
        (301, "Last-Modified: @-9000\nContent-Type: image/png", anonymous),
        (200, "Cache-Control: max-age=0, stale-while-revalidate=9", guests),
        (403, "Cache-Control: max-age=60", guests),
        (200, "ETag: \"a\"\nContent-Type: image/png", anonymous),
    ];
    let open = &Policy { serve_with_cookies: true, ..Policy::cdn() };
    let clients = [("Cookie: a=1", open), ("Cookie: a=1", &Policy::cdn()), ("X-Api-Key: a", open)];
    for (status, response, want) in rows {
        let head = store_for("", status, response, &Policy::cdn()).unwrap();
        let got = clients.map(|(sent, policy)| admits(&head, &identify(&headers(sent)), policy));
        assert!(admits(&head, &ClientIdentity::default(), &Policy::cdn()));
        assert_eq!(got, want, "{status} {response}");
    }
}
