//! The commands by task, as the help and the command reference list them.

/// Commands for one kind of task.
pub(crate) struct Group {
    pub(crate) title: &'static str,
    /// Each command's name, and the page of the manual that covers it.
    pub(crate) commands: &'static [(&'static str, Option<&'static str>)],
}

/// The main uses with their commands: all that `meridian --help` shows.
pub(crate) const MAIN_USES: &[(&str, &[&str])] = &[
    ("Run a local CDN", &["up", "status", "explain", "purge"]),
    ("Deploy it in several regions", &["init", "invite", "join"]),
    ("Raise and test hit ratios", &["tune", "load"]),
    ("Show what an outage does", &["demo", "outage"]),
];

/// All commands that are not hidden.
pub(crate) const GROUPS: &[Group] = &[
    Group {
        title: "Start here",
        commands: &[
            ("up", Some("start/local-cdn")),
            ("tune", Some("guides/tune")),
            ("status", Some("operate/monitoring")),
            ("explain", Some("operate/troubleshooting")),
            ("purge", Some("guides/purging")),
            ("help", None),
        ],
    },
    Group {
        title: "Use the local CDN",
        commands: &[
            ("open", Some("start/local-cdn")),
            ("logs", Some("start/local-cdn")),
            ("stop", Some("start/local-cdn")),
            ("trust", Some("guides/https")),
            ("untrust", Some("guides/https")),
        ],
    },
    Group {
        title: "Manage sites and content",
        commands: &[
            ("site", Some("guides/rules")),
            ("config", Some("guides/rules")),
            ("publish", Some("guides/releases")),
            ("rollback", Some("guides/releases")),
            ("seed", Some("guides/seeding")),
            ("function", Some("guides/functions")),
            ("password", Some("guides/authentication")),
            ("sign", Some("guides/authentication")),
        ],
    },
    Group {
        title: "Run a node",
        commands: &[
            ("edge", Some("start/single-edge")),
            ("origin", Some("guides/origin-server")),
            ("control", Some("operate/control-plane")),
            ("front", Some("operate/front-door")),
            ("hold", Some("operate/front-door")),
            ("console", Some("guides/console")),
        ],
    },
    Group {
        title: "Operate a cluster",
        commands: &[
            ("init", Some("start/cluster")),
            ("invite", Some("start/cluster")),
            ("join", Some("start/cluster")),
            ("host", Some("start/multi-region")),
            ("node", Some("start/cluster")),
            ("check", Some("operate/config-files")),
            ("reload", Some("operate/config-files")),
            ("upgrade", Some("operate/upgrade")),
            ("region", Some("start/multi-region")),
            ("certificate", Some("guides/https")),
            ("identity", Some("operate/mtls")),
            ("backup", Some("operate/backup")),
            ("restore", Some("operate/backup")),
        ],
    },
    Group {
        title: "Test and measure",
        commands: &[
            ("traffic", Some("guides/hit-ratio")),
            ("outage", Some("guides/outages")),
            ("load", Some("guides/load-testing")),
            ("net", Some("start/local-cdn")),
            ("demo", Some("guides/demos")),
        ],
    },
    Group {
        title: "Other commands",
        commands: &[("api", Some("reference/api")), ("completions", None), ("version", None)],
    },
];

/// The page of the manual that covers a command.
pub(crate) fn find_page(command: &str) -> Option<&'static str> {
    GROUPS.iter().flat_map(|group| group.commands).find(|(name, _)| *name == command)?.1
}
