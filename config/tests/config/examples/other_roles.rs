//! Origins, replicas and front doors with every key. Without `..`, so that new fields must be added here.

use std::num::NonZeroU32;

use meridian_config::control::acme::{Acme, Challenge};
use meridian_config::control::ap::{Ap, MergeRule};
use meridian_config::control::consistency::Consistency;
use meridian_config::control::etcd::{Cp, Etcd};
use meridian_config::control::raft::Raft;
use meridian_config::control::seeds::Seeds;
use meridian_config::control::steering::{Dns, Steering};
use meridian_config::control::{Control, Front, Health, Journal, Prefix, Stream};
use meridian_config::edge::memory::Memory;
use meridian_config::network::ProxyProtocol;
use meridian_config::origin::{Content, Origin, Rule};
use meridian_config::shared::Log;
use meridian_config::tls::CertificateFiles;
use meridian_config::units::{ByteSize, HumanDuration};
use meridian_config::{control, origin};

use crate::examples::full_edge::{full_identity, full_tls, full_traces, tokens};

pub(crate) fn full_origin() -> Origin {
    Origin {
        name: "o".parse().unwrap(),
        region: "iad".parse().unwrap(),
        watch: true,
        listen: "127.0.0.1:1".parse().unwrap(),
        admin: "127.0.0.1:2".parse().unwrap(),
        admin_hosts: vec!["a".parse().unwrap()],
        content: Content {
            folder: Some("f".into()),
            trace: Some("t".into()),
            sample: true,
            default_size: Some(ByteSize::kib(1)),
        },
        rule: vec![Rule {
            path: "/*".parse().unwrap(),
            cache_control: Some("no-store".to_owned()),
            surrogate_key: Some("a b".to_owned()),
        }],
        orders: origin::Orders { file: Some("o".into()), ..origin::Orders::default() },
        releases: origin::Releases { folder: Some("r".into()), ..origin::Releases::default() },
        identity: full_identity(),
        limits: origin::Limits::default(),
        token: tokens(),
        log: origin::Log::default(),
        telemetry: full_traces(),
    }
}

pub(crate) fn full_control() -> Control {
    Control {
        require_read_token: true,
        name: "c".parse().unwrap(),
        region: "iad".parse().unwrap(),
        watch: true,
        listen: "127.0.0.1:1".parse().unwrap(),
        data: "d".into(),
        replicas: vec!["c".parse().unwrap()],
        peers: [("c".parse().unwrap(), "c:1".parse().unwrap())].into(),
        prefix: vec![Prefix { net: "::/0".to_owned(), from: "1,2".to_owned() }],
        steering: full_steering(),
        consistency: Consistency::default(),
        cp: Cp::default(),
        raft: Raft {
            secret: Some("s".into()),
            listen: Some("127.0.0.1:2".parse().unwrap()),
            ..Raft::default()
        },
        ap: Ap { merge: [("a".to_owned(), MergeRule::Min)].into(), ..Ap::default() },
        etcd: Etcd { user: Some("meridian".into()), password: Some("s".into()), ..Etcd::default() },
        health: Health::default(),
        journal: Journal { repeat_after: Some("3s".parse().unwrap()), ..Journal::default() },
        stream: Stream::default(),
        seeds: Seeds::default(),
        encryption_key_file: Some("s".into()),
        join: Some(control::join::Join {
            directory: "j".into(),
            origin_networks: vec!["public".parse().unwrap()],
        }),
        acme: Some(Acme {
            directory: "https://a/".to_owned(),
            contact: Some("a@b".to_owned()),
            profile: "shortlived".to_owned(),
            challenge: Challenge::TlsAlpn01,
            encryption_key_file: "s".into(),
            roots: Some("r".into()),
            external_account: Some(control::acme::ExternalAccount {
                key_id: "k".to_owned(),
                hmac_key_file: "h".into(),
            }),
            dns: Some(toml::from_str("zone = 'cdn.example'").unwrap()),
        }),
        identity: full_identity(),
        limits: control::Limits { max_connections: NonZeroU32::new(9), ..Default::default() },
        token: tokens(),
        log: Log::default(),
        telemetry: full_traces(),
    }
}

fn full_steering() -> Steering {
    Steering { prefixes: Some("p".into()), database: Some("d".into()), full_at: NonZeroU32::new(1) }
}

pub(crate) fn full_front() -> Front {
    Front {
        name: "f".parse().unwrap(),
        watch: true,
        listen: "127.0.0.1:1".parse().unwrap(),
        site: Some("127.0.0.1:4".parse().unwrap()),
        site_alias: Some("127.0.0.1:14".parse().unwrap()),
        cores: 3.try_into().unwrap(),
        site_timeout: HumanDuration::secs(1),
        probe_timeout: HumanDuration::secs(2),
        resume_timeout: HumanDuration::secs(3),
        memory: Memory { limit: Some(ByteSize::mib(256)) },
        secret_file: Some("s".into()),
        trusted_proxies: vec!["10.0.0.0/8".parse().unwrap()].into(),
        admin: "127.0.0.1:2".parse().unwrap(),
        holder: Some("h".into()),
        proxy_protocol: ProxyProtocol::Off,
        require_read_token: true,
        token_file: Some("r".into()),
        replicas: vec!["c".parse().unwrap()],
        peers: [("c".parse().unwrap(), "c:1".parse().unwrap())].into(),
        trust_from: true,
        prefix: vec![Prefix { net: "10.0.0.0/8".to_owned(), from: "fra".to_owned() }],
        default_from: Some("iad".parse().unwrap()),
        poll: HumanDuration::millis(1),
        steering: full_steering(),
        tls: Some(full_tls()),
        certificate: vec![CertificateFiles { chain: "c".into(), key: "k".into() }],
        encryption_key_file: Some("s".into()),
        state: Some("s".into()),
        dns: Some(Dns {
            listen: "127.0.0.1:3".parse().unwrap(),
            zone: "a".to_owned(),
            server: "b".to_owned(),
            other_servers: vec!["c".to_owned()],
            ttl: HumanDuration::secs(1),
            answers: NonZeroU32::MIN,
        }),
        identity: full_identity(),
        limits: control::Limits { max_connections: NonZeroU32::new(9), ..Default::default() },
        token: tokens(),
        log: Log::default(),
        telemetry: full_traces(),
    }
}
