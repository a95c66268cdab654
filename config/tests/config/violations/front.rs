//! Checks of the front door.

use meridian_config::control::Front;

use crate::violations::rows::check;

pub(crate) const FRONT: &str = r#"
name = "front-1"
listen = "127.0.0.1:8080"
admin = "127.0.0.1:9080"
replicas = ["control-1"]
peers.control-1 = "127.0.0.1:8090"
"#;

#[test]
fn checks_replicas_of_a_front_door() {
    check::<Front>(
        FRONT,
        &[
            ("", ""),
            ("poll = '10ms'", ""),
            ("poll = '9ms'", "must be at least 10ms"),
            ("poll = '61s'", "must be at most 1m"),
            ("replicas = []", "must name at least one control replica"),
            ("replicas-", "replicas: is required"),
            (
                "replicas = ['x']",
                "replicas[0] = 'x': has no address in [peers]: add x = 'host:port' there",
            ),
            (
                "admin = '127.0.0.1:8080'",
                "admin = '127.0.0.1:8080': must not be the port of listen = '127.0.0.1:8080'",
            ),
            ("admin = '10.0.0.1:1'", ""),
            ("require_read_token = true", "needs a [[token]] with the scope 'read'"),
            (
                "proxy_protocol = 'required'",
                "needs the addresses of the load balancers in trusted_proxies",
            ),
            ("site = '0.0.0.0:8082'", ""),
            (
                "site = '127.0.0.1:8080'",
                "site = '127.0.0.1:8080': must not be the port of listen = '127.0.0.1:8080'",
            ),
            (
                "site = '0.0.0.0:9080'",
                "site = '0.0.0.0:9080': must not be the port of admin = '127.0.0.1:9080'",
            ),
            ("site = '0.0.0.0:8082' & site_alias = '0.0.0.0:8083'", ""),
            ("site_alias = '0.0.0.0:8083'", "site_alias = '0.0.0.0:8083': needs site"),
            (
                "site = '0.0.0.0:8082' & site_alias = '127.0.0.1:8082'",
                "site_alias = '127.0.0.1:8082': must not be the port of site = '0.0.0.0:8082'",
            ),
            ("cores = 1025", "must be at most 1024"),
            ("site_timeout = '61m'", "must be at most 1h"),
            ("probe_timeout = '61m'", "must be at most 1h"),
            ("resume_timeout = '61m'", "must be at most 1h"),
            ("memory.limit = '1MiB'", "must be at least 64MiB"),
            ("secret_file = ''", "must be a non-empty path without NUL characters"),
            (
                "tls = { listen = '127.0.0.1:1', http3 = true } & encryption_key_file = 'seal' & state = 's'",
                "",
            ),
            (
                "tls = { listen = '127.0.0.1:1' } & encryption_key_file = ''", // as from an empty variable
                "tls: needs a [[certificate]] with chain and key, or encryption_key_file for certificates that \
                 the control plane orders",
            ),
            ("trusted_proxies = ['10.0.0.0/8', '::1']", ""),
            ("limits.max_edges = 100001", "must be at most 100000"),
        ],
    );
}

#[test]
fn dns_servers_are_outside_their_zone() {
    let base = format!(
        "{FRONT}dns.listen = '127.0.0.1:53'\ndns.zone = 'cdn.example'\ndns.server = 'ns.example'\n"
    );
    let reported = |setting: &str| {
        let rule = "must be a domain name: labels of a-z, 0-9 and '-' with dots between them";
        format!("{setting}: {rule}")
    };
    check::<Front>(
        &base,
        &[
            ("dns.ttl = '20s'", ""),
            ("dns.zone = 'a..b'", &reported("dns.zone = 'a..b'")),
            ("dns.zone = 'cdn.example.'", &reported("dns.zone = 'cdn.example.'")),
            ("dns.server = '-a'", &reported("dns.server = '-a'")),
            (
                "dns.server = 'a.cdn.example'",
                "dns.server = 'a.cdn.example': must be outside the zone cdn.example: names in it \
                 resolve to edges",
            ),
            ("dns.other_servers = ['ns.example', 'ns2.example']", ""),
            (
                "dns.other_servers = ['cdn.example']",
                "dns.other_servers[0] = 'cdn.example': must be outside the zone cdn.example: names \
                 in it resolve to edges",
            ),
            ("dns.answers = 9", "must be at most 8"),
            ("dns.ttl = '25h'", "must be at most 1d"),
            (
                "dns.listen = '127.0.0.1:8080'",
                "dns.listen = '127.0.0.1:8080': must not be listen = '127.0.0.1:8080'",
            ),
        ],
    );
}

#[test]
fn checks_locations_of_clients() {
    let net = |net: &str| format!("prefix[0].net = '{net}' & prefix[0].from = 'fra'");
    let from = |from: &str| format!("prefix[0].from = '{from}' & prefix[0].net = '::/0'");
    let reported = |net: &str, more: &str| {
        format!(
            "prefix[0].net = '{net}': must be a network in CIDR form, such as '192.0.2.0/24' or \
             '2001:db8::/32'{more}"
        )
    };
    let place = "must be a place such as 'fra', a country such as 'DE', or 'lat,lon'";
    check::<Front>(
        FRONT,
        &[
            (&net("0.0.0.0/0"), ""),
            (&net("192.0.2.1/32"), ""),
            (&net("2001:db8::1/128"), ""),
            (&net("192.0.2.0"), &reported("192.0.2.0", "")),
            (&net("192.0.2/24"), &reported("192.0.2/24", ": invalid IP address syntax")),
            (&net("192.0.2.0/x"), &reported("192.0.2.0/x", ": invalid digit found in string")),
            (&net("192.0.2.0/33"), "must have a prefix of at most 32 bits"),
            (&net("2001:db8::/129"), "must have a prefix of at most 128 bits"),
            (&net("192.0.2.1/24"), "must have no host bits set after the first 24"),
            (&net("1.0.0.0/0"), "must have no host bits set after the first 0"),
            (&from("50.03,8.57"), ""),
            (&from("-90,180"), ""),
            (&from("FRA"), ""),
            (&from("são paulo"), ""),
            (&from("DE"), ""),
            (&from("XYZ"), place),
            (&from("91,0"), place),
            (&from("1"), place),
            (
                "prefix = [{ net = '::/0', from = 'fra' }, { net = '::/0', from = 'iad' }]",
                "prefix[1].net = '::/0': duplicates the entry at index 0",
            ),
        ],
    );
}
