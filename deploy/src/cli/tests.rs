//! Tests of the command line as a whole.

use clap::{CommandFactory, Parser};

use crate::cli::Cli;

#[test]
fn accepts_what_people_type() {
    let lines = [
        "up",
        "up ./site",
        "up --fresh http://127.0.0.1:8000",
        "edge --config edge.toml --take-over",
        "edge --listen :8080 --origin http://app:3000",
        "config example edge",
        "completions bash",
        "version",
        "help",
        "help rate limit --json",
        "up --trace trace.csv --ttl 5m",
        "seed --push launch --ttl 5m",
        "logs",
        "logs fra-1 --last 5 -f",
        "open",
        "open --https",
        "stop",
        "status",
        "status --all --json",
        "up ./site --function hello.js",
        "function test hello.js /a -H a:b",
        "function deploy default hello.js --share 5% --region fra,Tokyo",
        "function list default",
        "function rollback default",
        "function logs default -f",
        "traffic misses",
        "traffic top shop --by user-agents --rows 5",
        "traffic tail shop --cause not-stored --status 5xx --path /a --client ::1 --lines 1",
        "site try shop site.toml --for 5m --requests 1000 --edge edge.toml",
        "net show",
        "net show --all",
        "publish ./public",
        "rollback",
        "rollback folder",
        "region fra drain",
        "trust",
        "untrust --yes",
        "sign /a",
        "sign https://shop.example/a --expires 1h --key key --address 192.0.2.7",
        "sign /a/ --prefix --cookie --name film",
        "password",
        "password anna",
        "reload",
        "reload edge.toml --json",
        "reload 127.0.0.1:9081",
        "upgrade edge.toml --json",
        "identity",
        "identity issue fra-1 --role edge --dir other",
        "identity issue fra-1 --role edge --days 365",
    ];
    for line in lines {
        let words = ["meridian"].into_iter().chain(line.split(' '));
        assert!(Cli::try_parse_from(words).is_ok(), "{line}");
    }
}

#[test]
fn the_command_line_is_consistent() {
    Cli::command().debug_assert();
}
