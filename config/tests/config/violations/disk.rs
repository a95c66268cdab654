//! Checks of `[disk]`, and of `disk` in sites and rules.

use meridian_config::edge::Edge;

use crate::violations::edge::EDGE;
use crate::violations::rows::check;

#[test]
fn checks_disks() {
    let of = |setting: &str| format!("disk.{setting} & disk.folder = 'd'");
    let follows = |state: &str| {
        format!("control = {{ replicas = ['control-1'], token_file = 't', state = '{state}' }}")
    };
    let rows = [
        ("disk.folder = 'd'".to_owned(), ""),
        ("disk.capacity = '1GiB'".to_owned(), "disk.folder: is required"),
        ("disk.folder = ''".to_owned(), "must be a non-empty path without NUL characters"),
        (of("capacity = '1GiB'"), ""),
        (of("capacity = '1023MiB'"), "disk.capacity = '1023MiB': must be at least 1GiB"),
        (of("capacity = '64TiB'"), ""),
        (of("capacity = '65TiB'"), "must be at most 65536GiB"),
        (of("keep_free = '0B'"), ""),
        (of("keep_free = '2TiB'"), "must be at most 1024GiB"),
        (of("min_uses = 63"), ""),
        (of("min_uses = 64"), "must be at most 63"),
        (of("min_uses = 0"), "must be a whole number from 1 to 65535"),
        (of("write_rate = '0B'"), ""),
        (of("write_rate = '65GiB'"), "must be at most 64GiB"),
        (of("readers = 257"), "must be at most 256"),
        (of("purge_sync_timeout = '0s'"), ""),
        (of("purge_sync_timeout = '61s'"), "must be at most 1m"),
        (format!("disk.folder = 'd' & {}", follows("d-state")), ""),
        (format!("disk.folder = 'd/disk' & {}", follows("d")), ""),
        (
            format!("disk.folder = 'd' & {}", follows("d/state")),
            "disk.folder = 'd': must not contain control.state: the disk cache needs a directory of its own",
        ),
    ];
    for (settings, want) in &rows {
        check::<Edge>(EDGE, &[(settings, want)]);
    }
}

#[test]
fn sites_and_rules_can_stay_off_the_disk() {
    let row = |settings: &str| format!("site[0].rule[0].{settings} & site[0].rule[0].name = 'r'");
    check::<Edge>(
        EDGE,
        &[
            ("site[0].disk = false", ""), // also without [disk]: other edges may have one
            (&row("disk = false"), ""),
            (&row("disk = false & site[0].rule[0].when.status = ['404']"), ""),
            (
                &row("bypass = true & site[0].rule[0].disk = false"),
                "turns caching off, so disk has no effect",
            ),
        ],
    );
}
