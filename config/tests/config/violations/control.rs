//! Checks of a control replica, and of the tokens of all roles.

use meridian_config::control::Control;

use crate::violations::rows::{check, violations};

pub(crate) const CONTROL: &str = r#"
name = "control-1"
region = "iad"
listen = "127.0.0.1:8090"
data = "state"
"#;

#[test]
fn replicas_include_themselves_and_have_addresses() {
    check::<Control>(
        CONTROL,
        &[
            ("", ""),
            ("replicas = ['control-1']", ""),
            (
                "replicas = ['control-2'] & peers.control-2 = 'a:1'",
                "must include this replica, control-1",
            ),
            (
                "replicas = ['control-1', 'control-2'] & peers.control-2 = 'a:1'",
                "raft.secret: is required with several replicas: anyone could otherwise act as one",
            ),
            (
                "replicas = ['control-1', 'control-2'] & raft.secret = 's'",
                "replicas[1] = 'control-2': has no address in [peers]: \
                 add control-2 = 'host:port' there",
            ),
            (
                "listen = '[::]:1' & token = [{ name = 'a', scopes = ['edge'], file = 'f' }] & \
                 replicas = ['control-1', 'control-2'] & peers.control-2 = 'a:1' & \
                 raft.secret = 's'",
                "",
            ),
            ("data = ''", "must be a non-empty path without NUL characters"),
            ("listen = '[::]:1'", ""),
            ("consistency.purges = 'ap'", ""),
            ("consistency = { purges = 'ap', health = 'ap' }", ""),
            ("consistency.config = 'ap'", ""),
            ("consistency.health = 'ap'", ""),
            ("consistency = { purges = 'ap', config = 'ap', health = 'ap' }", ""),
            (
                "consistency = { purges = 'ap', config = 'ap', health = 'ap' } & cp.engine = 'etcd' & \
                 etcd.endpoints = ['a:1']",
                "cp.engine = 'etcd': must be 'raft' if a class of [consistency] is 'ap': the etcd \
                 engine does not support that mode",
            ),
            (
                "ap.quorum_timeout = '2s'",
                "ap.quorum_timeout = '2s': must be below limits.call_timeout = '2s'",
            ),
            (
                "ap.merge = { 'a..b' = 'min' }",
                "ap.merge: must be a dotted path of field names or *",
            ),
            (
                "ap.merge = { a = 'last' }",
                "ap.merge.a = 'last': must be one of 'hold', 'min', 'max', 'safest', 'union'",
            ),
            ("consistency.purges = 'ca'", "must be one of 'cp', 'ap'"),
        ],
    );
}

#[test]
fn checks_acme() {
    let acme = "acme.directory = 'https://ca.example/dir' & acme.encryption_key_file = 's'";
    let row = |setting: &str| format!("{setting} & {acme}");
    let directory = "must be a URL that begins with https://, such as \
                     'https://acme-v02.api.letsencrypt.org/directory'";
    check::<Control>(
        CONTROL,
        &[
            (acme, ""),
            (&row("acme.challenge = 'dns-01' & acme.dns.zone = 'cdn.example'"), ""),
            (
                &row("acme.challenge = 'dns-01'"),
                "acme.challenge = 'dns-01': needs acme.dns.zone at the control replicas: the zone \
                 that front doors serve with [dns]",
            ),
            (
                &row("acme.dns.zone = '*.example'"),
                "acme.dns.zone = '*.example': must be a domain name: labels of a-z, 0-9 and '-' \
                 with dots between them",
            ),
            (&row("consistency.purges = 'ap'"), ""),
            (
                &row("consistency.config = 'ap'"),
                "consistency.config = 'ap': must be 'cp' with [acme]: replicas without consensus \
                 would each order certificates, and exhaust the rate limits of the CA",
            ),
            ("acme.directory = 'http://ca.example' & acme.encryption_key_file = 's'", directory),
            ("acme.directory = 'https:///dir' & acme.encryption_key_file = 's'", directory),
            (&row("acme.external_account = { key_id = 'k', hmac_key_file = 'h' }"), ""),
            (
                &row("acme.external_account = { key_id = '', hmac_key_file = 'h' }"),
                "acme.external_account.key_id = '': must be the key ID from the CA, without spaces",
            ),
            (&row("acme.contact = 'mailto:ops@shop.example'"), ""),
            (
                &row("acme.contact = 'ops'"),
                "must be one e-mail address, such as 'ops@shop.example'",
            ),
            (
                &row("acme.profile = 'short lived'"),
                "must be the name of a profile of the CA, such as 'shortlived', or empty",
            ),
            (
                "acme.encryption_key_file = '' & acme.directory = 'https://a'",
                "must be a non-empty \
                                                                              path without NUL \
                                                                              characters",
            ),
        ],
    );
}

/// The rule for the key prefix of a cluster.
const PREFIX: &str = "must begin with a slash, not end with one, and have at most 200 of the \
                      characters a-z, A-Z, 0-9, /, -, _ and .";

#[test]
fn checks_etcd() {
    check::<Control>(
        CONTROL,
        &[
            ("cp.engine = 'etcd' & etcd.endpoints = ['127.0.0.1:2379']", ""),
            ("cp.engine = 'zab'", "must be one of 'raft', 'etcd'"),
            (
                "cp.engine = 'etcd'",
                "etcd.endpoints = [] (default): must name an etcd member if cp.engine = 'etcd'",
            ),
            (
                "etcd.endpoints = ['a']",
                "etcd.endpoints[0] = 'a': must be host:port, such as 127.0.0.1:8080 or origin:80",
            ),
            ("etcd.prefix = 'a'", PREFIX),
            ("etcd.prefix = '/'", PREFIX),
            (
                "etcd.user = 'a' & cp.engine = 'etcd' & etcd.endpoints = ['a:1']",
                "requires etcd.password",
            ),
            (
                "etcd.password = 'f' & cp.engine = 'etcd' & etcd.endpoints = ['a:1']",
                "requires etcd.user",
            ),
            ("etcd.user = 'a' & etcd.password = 'f'", ""),
            (
                "etcd.quorum_timeout = '2s'",
                "etcd.quorum_timeout = '2s': must be below limits.call_timeout = '2s'",
            ),
            ("etcd.lease = '999ms'", "must be at least 1s"),
            ("etcd.request_size = '63KiB'", "must be at least 64KiB"),
            ("etcd.snapshot_every = 1000001", "must be at most 1000000"),
            ("etcd.keep_entries = 1000001", "must be at most 1000000"),
            ("etcd.log_size = '1023KiB'", "must be at least 1MiB"),
            (
                "listen = '[::]:1' & token = [{ name = 'a', scopes = ['edge'], file = 'f' }] & \
                 replicas = ['control-1', 'control-2'] & peers.control-2 = 'a:1' & \
                 cp.engine = 'etcd' & etcd.endpoints = ['a:1']",
                "",
            ),
        ],
    );
}

#[test]
fn checks_raft_timing() {
    check::<Control>(
        CONTROL,
        &[
            ("raft.heartbeat = '449ms'", ""),
            ("raft.heartbeat = '9ms'", "must be at least 10ms"),
            (
                "raft.heartbeat = '450ms'",
                "raft.election_min = '450ms' (default): must be above raft.heartbeat = '450ms'",
            ),
            (
                "raft.election_min = '150ms'",
                "raft.election_min = '150ms': must be above raft.heartbeat = '150ms'",
            ),
            (
                "raft.election_max = '450ms'",
                "raft.election_max = '450ms': must be above raft.election_min = '450ms'",
            ),
            ("raft.election_max = '61s'", "must be at most 1m"),
            ("raft.quorum_timeout = '1999ms'", ""),
            (
                "raft.quorum_timeout = '2s'",
                "raft.quorum_timeout = '2s': must be below limits.call_timeout = '2s'",
            ),
            ("raft.rpc_timeout = '61s'", "must be at most 1m"),
            ("raft.snapshot_timeout = '3601s'", "must be at most 1h"),
            ("raft.message_size = '63KiB'", "must be at least 64KiB"),
            ("raft.message_size = '65MiB'", "must be at most 64MiB"),
            ("raft.snapshot_every = 10000001", "must be at most 10000000"),
            ("raft.keep_entries = 10000001", "must be at most 10000000"),
            ("raft.secret = ''", "must be a non-empty path without NUL characters"),
            (
                "raft.heartbeet = '1s'",
                "raft.heartbeet = '1s': unknown key; did you mean `heartbeat`?",
            ),
        ],
    );
}

#[test]
fn checks_health_and_limits() {
    check::<Control>(
        CONTROL,
        &[
            ("health.heartbeat_timeout = '10ms'", ""),
            ("health.heartbeat_timeout = '9ms'", "must be at least 10ms"),
            ("health.heartbeat_timeout = '3601s'", "must be at most 1h"),
            ("health.edge_recovery = '0s'", ""),
            ("health.edge_recovery = '1h'", ""),
            ("health.edge_recovery = '3601s'", "must be at most 1h"),
            ("health.edge_expiry = '1001ms'", ""),
            (
                "health.edge_expiry = '1s'",
                "health.edge_expiry = '1s': must be above health.heartbeat_timeout = '1s'",
            ),
            ("health.edge_expiry = '365d'", ""),
            ("health.edge_expiry = '366d'", "must be at most 365d"),
            ("limits.max_connections = 1000001", "must be at most 1000000"),
            ("limits.max_header_size = '1025KiB'", "must be at most 1MiB"),
            ("limits.max_headers = 4097", "must be at most 4096"),
            ("limits.max_streams = 65537", "must be at most 65536"),
            ("limits.header_timeout = '301s'", "must be at most 5m"),
            ("limits.body_size = '4KiB'", ""),
            ("limits.body_size = '4095B'", "must be at least 4KiB"),
            ("limits.body_size = '64MiB'", ""),
            ("limits.body_size = '65MiB'", "must be at most 64MiB"),
            ("limits.max_edges = 100000", ""),
            ("limits.max_edges = 100001", "must be at most 100000"),
            ("limits.call_timeout = '5m'", ""),
            ("limits.call_timeout = '301s'", "must be at most 5m"),
            ("limits.drain_timeout = '3601s'", "must be at most 1h"),
            ("limits.lame_duck = '5s'", ""),
            (
                "limits.lame_duck = '6s'",
                "limits.lame_duck = '6s': must be at most limits.drain_timeout = '5s'",
            ),
        ],
    );
}

#[test]
fn checks_journal_and_streams() {
    check::<Control>(
        CONTROL,
        &[
            ("journal.keep = 10000000", ""),
            ("journal.keep = 10000001", "must be at most 10000000"),
            ("journal.max_folded = 1000001", "must be at most 1000000"),
            ("journal.page_cache = '1MiB'", ""),
            ("journal.page_cache = '1023KiB'", "must be at least 1MiB"),
            ("journal.page_cache = '4GiB'", ""),
            ("journal.page_cache = '5GiB'", "must be at most 4GiB"),
            ("journal.key_expiry = '365d'", ""),
            ("journal.key_expiry = '366d'", "must be at most 365d"),
            ("journal.max_keys = 100000001", "must be at most 100000000"),
            ("journal.max_registers = 100001", "must be at most 100000"),
            ("journal.register_size = '1MiB'", ""),
            ("journal.register_size = '1025KiB'", "must be at most 1MiB"),
            ("journal.register_size = '1023B'", "must be at least 1KiB"),
            ("stream.heartbeat = '10ms'", ""),
            ("stream.heartbeat = '9ms'", "must be at least 10ms"),
            ("stream.batch_delay = '0s'", ""),
            ("stream.batch_delay = '1001ms'", "must be at most 1s"),
            ("stream.queue = 1025", "must be at most 1024"),
            ("stream.send_timeout = '61s'", "must be at most 1m"),
            ("stream.max_wait = '3601s'", "must be at most 1h"),
        ],
    );
}

#[test]
fn checks_tokens() {
    let token = |settings: &str| {
        let whole = "token = [{ name = 'a', scopes = ['edge'], file = 'f' }]";
        format!("{whole} & {settings}")
    };
    let name = |length: usize| token(&format!("token[0].name = '{}'", "n".repeat(length)));
    let visible = "must be 1-63 visible ASCII characters, without spaces";
    let long = format!("token[0].name = '{}…: {visible}", "n".repeat(59));
    let spaced = format!("token[0].name = 'a b': {visible}");
    check::<Control>(
        CONTROL,
        &[
            (&name(1), ""),
            (&name(63), ""),
            (&name(64), &long),
            (&token("token[0].name = 'a b'"), &spaced),
            (&token("token[0].scopes = []"), "token[0].scopes = []: must have at least one scope"),
            (
                &token("token[0].file = ''"),
                "token[0].file = '': must be a non-empty path without NUL characters",
            ),
            (
                &token("token[1] = { name = 'a', scopes = ['edge'], file = 'f' }"),
                "token[1].name = 'a': duplicates the entry at index 0",
            ),
            (
                &token("token[0].scopes = ['edges']"),
                "token[0].scopes[0] = 'edges': must be one of 'read', 'purge', 'publish', 'config', \
                 'operate', 'edge'; did you mean 'edge'?",
            ),
        ],
    );
}

#[test]
fn reports_each_invalid_token() {
    let tokens = "token = [{ name = 'a', scopes = ['x', 'edge', 1], file = 'f' }, 7, {}]";
    let found = violations::<Control>(CONTROL, tokens);
    let keys: Vec<&str> = found.iter().map(|told| told.split([' ', ':']).nth(2).unwrap()).collect();
    let want = [
        "token[0].scopes[0]",
        "token[0].scopes[2]",
        "token[1]",
        "token[2].file",
        "token[2].name",
        "token[2].scopes",
    ];
    assert_eq!(keys, want, "{found:?}");
}
