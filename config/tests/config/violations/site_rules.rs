//! Checks of `[[site.rule]]`.

use meridian_config::edge::Edge;

use crate::violations::edge::EDGE;
use crate::violations::rows::{check, violations};

/// Settings of the first rule, joined by `&`, each without `site[0].rule[0].`.
fn rule(settings: &str) -> String {
    let settings = settings.split('&').map(|one| format!("site[0].rule[0].{}", one.trim()));
    let all = settings.chain(["site[0].rule[0].name = 'r'".to_owned()]);
    all.collect::<Vec<_>>().join(" & ")
}

/// Checks rows of settings of one rule.
fn check_rules(rows: &[(&str, &str)]) {
    for (settings, want) in rows {
        let want = match *want {
            want if want.contains(" = ") || want.contains(": ") => {
                format!("site[0].rule[0].{want}")
            }
            want => want.to_owned(),
        };
        check::<Edge>(EDGE, &[(&rule(settings), &want)]);
    }
}

#[test]
fn checks_conditions() {
    let status = "must be a status or a class of them, such as '404' or '5xx'";
    let status = |value: &str| format!("when.status[0] = '{value}': {status}");
    let base = "ttl = '1s' & when.";
    let row = |settings: &str| format!("{base}{settings}");
    check_rules(&[
        ("ttl = '1s'", ""),
        (&row("path = ['/a*', '*.css']"), ""),
        (&row("status = ['200', '4xx', '599']"), ""),
        (&row("status = ['199']"), &status("199")),
        (&row("status = ['600']"), &status("600")),
        (&row("status = ['1xx']"), &status("1xx")),
        (&row("status = ['655xx']"), &status("655xx")),
        (
            &row("path = ['a']"),
            "when.path[0] = 'a': must start with '/' or '*', such as '/img/*' or '*.css'",
        ),
        (&row("method = ['get']"), "when.method[0] = 'get': must be a method, such as 'GET'"),
        (&row("header = [{ name = 'a b' }]"), "when.header[0].name = 'a b': must be a header name"),
        (&row("query = [{ name = '' }]"), "when.query[0].name = '': must be a parameter name"),
        (&row("header = [{ name = 'Accept', matches = '*html*' }]"), ""),
        (
            &row("header = [{ name = 'a', equals = 'b', matches = 'c' }]"),
            "when.header[0]: sets both equals and matches for a: use only one",
        ),
        (
            &row("response_header = [{ name = 'a', present = false, equals = 'b' }]"),
            "when.response_header[0]: sets both present and equals for a: use only one",
        ),
    ]);
}

#[test]
fn checks_actions() {
    let nothing = "site[0].rule[0]: does nothing: it must set something other than name and when";
    check::<Edge>(EDGE, &[("site[0].rule[0].name = 'r'", nothing)]);
    let stored = |key: &str| format!("bypass = true: turns caching off, so {key} has no effect");
    check_rules(&[
        ("ttl = '365d'", ""),
        ("ttl = '366d'", "ttl = '366d': must be at most 365d"),
        ("browser_ttl = '366d'", "browser_ttl = '366d': must be at most 365d"),
        ("stale_if_error = '366d'", "stale_if_error = '366d': must be at most 365d"),
        (
            "stale_while_revalidate = '366d'",
            "stale_while_revalidate = '366d': must be at most 365d",
        ),
        ("bypass = false & ttl = '1s'", ""),
        ("bypass = true & ttl = '1s'", &stored("ttl")),
        ("bypass = true & query.sort = true", &stored("query")),
        ("bypass = true & key_headers = ['a']", &stored("key_headers")),
        ("bypass = true & browser_ttl = '1s'", ""), // clients may still reuse it
        (
            "override_no_store = true & bypass = false",
            "override_no_store = true: requires ttl in the same rule",
        ),
        ("override_no_store = true & ttl = '1s'", ""),
        ("origin = 'origin-1'", ""),
        ("origin = 'origin-2'", "origin = 'origin-2': must be one of the site's origins, or a URL"),
        ("set_cookie = 'strip'", ""),
        ("set_cookie = 'eat'", "set_cookie = 'eat': must be one of 'pass', 'store', 'strip'"),
        (
            "query.drop = ['a b']",
            "query.drop[0] = 'a b': must be a parameter name, optionally ending in '*'",
        ),
    ]);
}

#[test]
fn checks_limits() {
    let row = |settings: &str| format!("rate_limits = [{{ {settings} }}]");
    let rate = "must be a number of requests and a period, such as '10/s', '600/min' or '100/10s'";
    let needs_rate = "requires rate";
    check_rules(&[
        ("rate_limits = []", ""),
        (&row("rate = '10/s', burst = 20, in_flight = 5"), ""),
        (&row("by = 'cookie:sid', in_flight = 5"), ""),
        (&row("by = 'site'"), "rate_limits[0]: limits nothing: set rate or in_flight"),
        (&row("rate = '10'"), &format!("rate_limits[0].rate = '10': {rate}")),
        (
            &row("by = 'ip', rate = '1/s'"),
            "rate_limits[0].by = 'ip': must be 'address', 'header:NAME', 'cookie:NAME', 'path' or 'site'",
        ),
        (&row("in_flight = 5, burst = 2"), &format!("rate_limits[0].burst = 2: {needs_rate}")),
        (
            &row("in_flight = 5, region = true"),
            &format!(
                "rate_limits[0].region = true: {needs_rate}: each edge counts its own in_flight"
            ),
        ),
        (
            &row("in_flight = 5, headers = true"),
            &format!(
                "rate_limits[0].headers = true: {needs_rate}: the headers report the remaining quota"
            ),
        ),
        (
            &row("rate = '1/d', burst = 32"),
            "rate_limits[0].burst = 32: must not exceed what 1/d allows in 31 days",
        ),
        (&row("rate = '1/d', burst = 31"), ""),
        (
            &row("rate = '1/s', ipv4_prefix = 7"),
            "rate_limits[0].ipv4_prefix = 7: must be at least 8",
        ),
        (
            &row("rate = '1/s', max_counters = 1000001"),
            "rate_limits[0].max_counters = 1000001: must be at most 1000000",
        ),
        (
            "rate_limits = [{ rate = '1/s' }, { rate = '1/s', burst = 9 }]",
            "rate_limits[1]: has the same by, rate and count_hits as the rate limit at index 0",
        ),
    ]);
}

#[test]
fn early_settings_cannot_depend_on_the_response() {
    let early = |key: &str, of: &str| {
        format!("{key}: applies before there is a response: it cannot depend on {of}")
    };
    let purged = |key: &str| {
        format!("query: may depend on the path only, not on {key}: a purge knows only the URL")
    };
    check_rules(&[
        ("bypass = true & when.status = ['404']", ""),
        ("origin = 'origin-1' & when.status = ['404']", &early("origin = 'origin-1'", "status")),
        (
            "request_set = ['a: b'] & when.response_header = [{ name = 'a' }]",
            &early("request_set", "response_header"),
        ),
        ("default_ttl = '1m' & store_with_cookies = true & when.kind = ['page', 'asset']", ""),
        ("key_cookies = ['a'] & when.kind = ['data']", &early("key_cookies = ['a']", "kind")),
        ("query.sort = true & when.path = ['/a']", ""),
        ("query.sort = true & when.host = ['a']", &purged("host")),
        ("query.sort = true & when.header = [{ name = 'a' }]", &purged("header")),
    ]);
}

#[test]
fn checks_names_and_values_of_fields() {
    let own = "is a hop-by-hop or reserved header: rules cannot change it";
    let own = |entry: &str| format!("{entry}: {own}");
    check_rules(&[
        ("response_set = ['X-Frame-Options: DENY']", ""),
        ("response_remove = ['Server', 'Set-Cookie']", ""),
        (
            "response_set = ['X-Frame-Options']",
            "response_set[0] = 'X-Frame-Options': must be a header name and value, such as \
             'X-Frame-Options: DENY'",
        ),
        (
            "response_set = ['a:']",
            "response_set[0] = 'a:': must have a value of visible characters after the ':'",
        ),
        (
            "response_remove = ['a b']",
            "response_remove[0] = 'a b': must be a name of letters, digits and '-'",
        ),
        ("response_set = ['Connection: close']", &own("response_set[0] = 'Connection: close'")),
        ("response_remove = ['Age']", &own("response_remove[0] = 'Age'")),
        (
            "request_set = ['Host: a']",
            "request_set[0] = 'Host: …': is a reserved header: use preserve_host or default_host of the site",
        ),
        ("request_remove = ['Meridian-X']", &own("request_remove[0] = 'Meridian-X'")),
        ("key_headers = ['TE']", &own("key_headers[0] = 'TE'")),
        (
            "request_remove = ['If-None-Match']",
            "request_remove[0] = 'If-None-Match': is set by the edge for all clients that share \
             the response: rules cannot change it",
        ),
        (
            "response_remove = ['Content-Encoding']",
            "response_remove[0] = 'Content-Encoding': describes the encoding of the body: rules \
             cannot change it",
        ),
        (
            "key_headers = ['Cookie']",
            "key_headers[0] = 'Cookie': differs for each client: name cookies in key_cookies",
        ),
        (
            "response_remove = ['a', 'A']",
            "response_remove[1] = 'A': duplicates the entry at index 0",
        ),
        (
            "response_set = ['A: b'] & response_remove = ['a']",
            "response_set = ['A: b']: is also in response_remove: use only one of them",
        ),
    ]);
}

#[test]
fn reports_rules_that_never_have_an_effect() {
    let rules = |first: &str, second: &str| {
        format!("site[0].rule = [{{ name = 'a', {first} }}, {{ name = 'b', {second} }}]")
    };
    let undone = "site[0].rule[0].name = 'a': never has an effect: rule b comes later, matches the \
                  same requests, and sets the same keys";
    let path = "when.path = ['/a']";
    check::<Edge>(
        EDGE,
        &[
            (&rules(&format!("{path}, ttl = '1s'"), "ttl = '2s'"), undone),
            (&rules("bypass = true", "bypass = false"), undone),
            (&rules("ttl = '1s'", &format!("{path}, ttl = '2s'")), ""),
            (&rules(&format!("{path}, bypass = true"), "ttl = '2s'"), ""),
            (&rules("response_set = ['a: b']", "response_set = ['a: c']"), ""), // lists are combined
            (&rules("rate_limits = [{ rate = '1/s' }]", "rate_limits = [{ rate = '9/h' }]"), ""),
            (&rules("rate_limits = [{ rate = '1/s' }]", "rate_limits = []"), undone),
            (&rules("when.status = ['404'], ttl = '1s'", "ttl = '2s'"), ""), // not for errors
            (&rules("when.status = ['200'], ttl = '1s'", "ttl = '2s'"), undone),
        ],
    );
    let same = rules("bypass = true", "bypass = true").replace("'b'", "'a'");
    let found = violations::<Edge>(EDGE, &same);
    assert!(found.iter().any(|one| one.contains("rule[1].name = 'a': duplicates the entry")));
}

#[test]
fn limits_the_number_of_rules() {
    let rules = |count: usize| {
        let one = |n| format!("{{ name = 'r{n}', response_set = ['a: b'] }}");
        format!("site[0].rule = [{}]", (0..count).map(one).collect::<Vec<_>>().join(", "))
    };
    check::<Edge>(EDGE, &[(&rules(512), "")]);
    let found = violations::<Edge>(EDGE, &rules(513));
    assert!(found[0].ends_with("must have at most 512 rules"), "{found:?}");
    let paths = |count| {
        let one = |n| format!("'/{n}'");
        let all = (0..count).map(one).collect::<Vec<_>>().join(", ");
        rule(&format!("bypass = true & when.path = [{all}]"))
    };
    check::<Edge>(EDGE, &[(&paths(64), "")]);
    let found = violations::<Edge>(EDGE, &paths(65));
    assert!(found[0].ends_with("must have at most 64 entries"), "{found:?}");
}

#[test]
fn passwords_are_hashes_that_take_time() {
    let users = |hash: &str| format!("basic_auth.users = {{ anna = '{hash}' }}");
    let anna = |rule: &str| format!("basic_auth.users.anna: {rule}");
    let (salt, short, long) = ("abcdefghijklmnopqrstuu", "x".repeat(43), "x".repeat(86));
    let bcrypt = |cost: &str| users(&format!("$2y${cost}${salt}VWu8RjbNovPZWAMRdd7iqaaG0mI53Uu"));
    let argon2 =
        |costs: &str| users(&format!("$argon2id$v=19${costs}$c2FsdHNhbHQ$BhXHDX1ilayV1Kf7"));
    let plain = "must be the hash of a password, not the password: `meridian password` creates \
                 one, and so does `htpasswd -B`";
    let memory = "must have at most m=131072, t=10 and p=16: every password check costs that much";
    let cost = "must have a cost from 4 to 14: each step doubles the time of a check";
    check_rules(&[
        ("basic_auth = {}", ""),
        (&bcrypt("05"), ""),
        (&bcrypt("14"), ""),
        (&bcrypt("15"), &anna(cost)),
        (&argon2("m=131072,t=10,p=16"), ""),
        (&argon2("m=131073,t=1,p=1"), &anna(memory)),
        (&argon2("m=65536,t=11,p=1"), &anna(memory)),
        (&users(&format!("$5$saltsalt${short}")), ""),
        (&users(&format!("$6$rounds=500000$saltsalt${long}")), ""),
        (
            &users(&format!("$6$rounds=500001$saltsalt${long}")),
            &anna("must have 1000 to 500000 rounds"),
        ),
        (&users("$apr1$abcdefgh$bw9gEObk10asetVLiysIZ0"), ""),
        (&users("geheim"), &anna(plain)),
        (&users(""), &anna(plain)),
        (
            "basic_auth.realm = 'staff'",
            "basic_auth: has no users, so no client could log in: add one to users; {} cancels an \
             earlier rule",
        ),
        (
            "basic_auth.htpasswd = 'anna geheim'",
            "basic_auth.htpasswd: line 1 must be NAME:HASH, as in an .htpasswd file",
        ),
    ]);
    let line = format!("anna:$5$saltsalt${short}");
    let twice = rule(&format!("basic_auth.htpasswd = \"# staff\\n{line}\\r\\n\\n{line}\""));
    let want = "site[0].rule[0].basic_auth.htpasswd: line 4 names the same user as line 2";
    check::<Edge>(EDGE, &[(&twice, want)]);
}

#[test]
fn keys_of_signatures_are_long_and_few() {
    let key = "0123456789abcdef0123456789abcdef";
    let keys = |keys: &[&str]| format!("signed.keys = ['{}']", keys.join("', '"));
    let weak = "signed.keys[0]: must be 32 to 256 visible ASCII characters: `openssl rand -hex 32` \
                creates a key";
    let name = "must be a name of 1 to 64 letters, digits, '-', '.' and '_'";
    check_rules(&[
        ("signed = {}", ""),
        (&keys(&[key]), ""),
        (&keys(&[&key[1..]]), weak),
        (&keys(&[key, key]), "signed.keys[1]: duplicates the entry at index 0"),
        ("signed.cookie = 'film'", "signed.keys: must have a key; {} cancels an earlier rule"),
        (
            &format!("{} & signed.cookie = 'a b'", keys(&[key])),
            &format!("signed.cookie = 'a b': {name}"),
        ),
        (
            &format!("{} & signed.leeway = '61m'", keys(&[key])),
            "signed.leeway = '61m': must be at most 1h",
        ),
    ]);
    let five: Vec<String> = (0..5).map(|number| format!("{key}{number}")).collect();
    let five = rule(&keys(&five.iter().map(String::as_str).collect::<Vec<_>>()));
    let found = violations::<Edge>(EDGE, &five);
    assert!(found[0].ends_with("must have at most 4 keys, but has 5"), "{found:?}");
}

#[test]
fn checks_redirects_and_rewrites() {
    let star = "has $1, but the rule has no path with a star";
    let place = "must be a path such as '/new/$1', or a URL such as 'https://store.example/$1'";
    let host = "must have a '/' between the host and a variable from the request: otherwise it is an open redirect";
    let to = |to: &str, rule: &str| format!("redirect.to = '{to}': {rule}");
    let path = "must be a path, such as '/new/$1': use redirect for other hosts";
    check_rules(&[
        ("redirect = {}", ""),
        ("redirect.to = '/new'", ""),
        ("redirect.to = 'https://www.$host$path' & redirect.status = 301", ""),
        ("redirect.to = '/new/$1' & when.path = ['/old/*']", ""),
        ("redirect.to = '/new/$1'", &to("/new/$1", star)),
        (
            "redirect.to = '/$2' & when.path = ['/*/*', '/a*']",
            &to("/$2", "has $2, but the path /a* has 1 stars"),
        ),
        ("redirect.to = 'new'", &to("new", place)),
        ("redirect.to = 'store.example/a'", &to("store.example/a", place)),
        (
            "redirect.to = '//store.example'",
            &to(
                "//store.example",
                "must not start with '//': browsers would read what follows as a host",
            ),
        ),
        ("redirect.to = 'https:///a'", &to("https:///a", "must have a host after the scheme")),
        (
            "redirect.to = 'https://a.example$1' & when.path = ['/a*']",
            &to("https://a.example$1", host),
        ),
        ("redirect.to = '/a b'", &to("/a b", "must be URL-encoded: write a space as %20")),
        (
            "redirect.to = '/a' & redirect.status = 200",
            "redirect.status = 200: must be 301, 302, 303, 307 or 308",
        ),
        ("rewrite = ''", ""),
        ("rewrite = '/site-a$path'", ""),
        ("rewrite = 'https://a.example'", &format!("rewrite = 'https://a.example': {path}")),
        ("rewrite = '/$1'", &format!("rewrite = '/$1': {star}")),
        ("rewrite = '/b' & ttl = '1s'", ""),
        ("rewrite = '/a/$1' & ttl = '1s' & when.path = ['/a/*']", ""),
        (
            "rewrite = '/b/$1' & ttl = '1s' & when.path = ['/a/*']",
            "rewrite = '/b/$1': leads to a path that this rule does not match: move ttl to a rule for the new path",
        ),
    ]);
}

#[test]
fn checks_access_rules() {
    let code = "must be a two-letter country code, such as 'DE'";
    let code = format!("site[0].rule[0].networks.deny_countries[0] = 'Germany': {code}");
    let table = "geoip.file = 'c.csv'";
    for (country, want) in [("DE", ""), ("Germany", &*code)] {
        let settings = rule(&format!("networks.deny_countries = ['{country}']"));
        check::<Edge>(EDGE, &[(&format!("{settings} & {table}"), want)]);
    }
    let countries =
        "networks: needs [geoip], which tells the edge how to find the country of a client";
    let origin = "must be a scheme and a host without a path, such as 'https://app.example'";
    check_rules(&[
        ("networks = {}", ""),
        ("networks.allow = ['10.0.0.0/8']", ""),
        ("networks.deny_countries = ['DE']", countries),
        ("cors = {}", ""),
        ("cors.origins = ['*', 'https://*.a.example:8443', 'null']", ""),
        ("cors.credentials = true", "cors: needs origins: the web origins that may read responses"),
        ("cors.origins = ['a.example']", &format!("cors.origins[0] = 'a.example': {origin}")),
        (
            "cors.origins = ['https://a.example/']",
            &format!("cors.origins[0] = 'https://a.example/': {origin}"),
        ),
        (
            "cors.origins = ['*'] & cors.credentials = true",
            "cors.origins[0] = '*': cannot be combined with credentials: any page could read a \
             visitor's private responses",
        ),
        (
            "cors.origins = ['*'] & cors.headers = ['a b']",
            "cors.headers[0] = 'a b': must be a name, without spaces",
        ),
    ]);
}

#[test]
fn checks_response_settings() {
    check_rules(&[
        ("security_headers = true", ""),
        ("security_headers = { Referrer-Policy = '' }", ""),
        ("security_headers = { Permissions-Policy = 'camera=()' }", ""),
        (
            "security_headers = { Strict-Transport-Security = 'max-age=1' }",
            "security_headers.Strict-Transport-Security = 'max-age=1': is set by the site's hsts key",
        ),
        (
            "security_headers = { Server = 'x' }",
            "security_headers.Server = 'x': is not a security header: use response_set for other headers",
        ),
        ("error_pages = { 404 = '/404.html', 5xx = '/sorry.html' }", ""),
        (
            "error_pages = { 404 = '404.html' }",
            "error_pages.404 = '404.html': must be a path of this site, such as '/sorry.html'",
        ),
        (
            "error_pages = { 200 = '/a' }",
            "error_pages.200 = '/a': is for errors: the key must be a status or a class of them, such as '404' or '5xx'",
        ),
    ]);
}

#[test]
fn image_types_are_few_and_exact() {
    check_rules(&[("image_types = []", ""), ("image_types = ['image/avif', 'image/webp']", "")]);
    let rows = [
        ("['webp']", "must be one image type"),
        ("['image/*']", "must be one image type"),
        ("['image/WebP']", "must be one image type"),
        ("['image/avif, image/webp']", "must be one image type"),
        ("['image/webp', 'image/webp']", "image_types[1]"),
        ("['image/avif', 'image/webp', 'image/png']", "at most 2 types"),
        ("['image/webp'] & request_remove = ['accept']", "has no effect"),
        ("['image/webp'] & when.status = ['200']", "before there is a response"),
    ];
    for (value, want) in rows {
        let found = violations::<Edge>(EDGE, &rule(&format!("image_types = {value}")));
        assert!(found.len() == 1 && found[0].contains(want), "{value}: {found:?}");
    }
}

#[test]
fn deltas_name_paths() {
    check_rules(&[("delta = ''", ""), ("delta = '$path'", ""), ("delta = '/app-*.js'", "")]);
    let rows = [
        ("'app-*.js'", "must be a URL-encoded path"),
        ("'/app.js?v=*'", "without host and query"),
        ("'/$1-*.js'", "has $1"),
        ("'/*' & bypass = true", "has no effect"),
        ("'/*' & when.cookie = ['a']", "the path only"),
        ("'/*' & when.status = ['200']", "before there is a response"),
    ];
    for (value, want) in rows {
        let found = violations::<Edge>(EDGE, &rule(&format!("delta = {value}")));
        assert!(found.len() == 1 && found[0].contains(want), "{value}: {found:?}");
    }
}
