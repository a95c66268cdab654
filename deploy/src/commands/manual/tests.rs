//! Tests of `meridian help`, with a small manual of their own and with the real one.

use meridian_support::error::CommandError;
use serde_json::{Value, json};

use crate::cli::groups::GROUPS;
use crate::commands::manual::page::{MANUAL, Manual, Page};
use crate::commands::manual::terminal::Terminal;
use crate::commands::manual::{Help, list_commands, look_up, render_help};

const CACHING: &str = "\
# Caching
<!-- cluster: --regions fra -->

Edges cache **most** responses; see [purging](purging.md#by-tag), [`[[site]]`](../operate/upgrade.md)
and the [RFC](https://example.org/9111). `**` and /a/* and /b/* stay.

## Ignore tracking parameters

<!-- not run: needs a cluster -->
```sh
# drop utm_source
<!-- content -->
```

```toml
key = 1
```

1. A step that is long enough to need a second line in a narrow terminal.
2. Next

### Details

| key | meaning |
| --- | --- |
| `a\\|b` | one of them, described in more words than fit on one line |

## Limits

None.
";

const CONFIGURATION: &str = "\
# Configuration

## Edge

### `disk`

The disk cache.

### `disk.capacity`

Size on disk.

### `cache.capacity`

Size in memory.

### `log.level`

The log level.

### `site.rule.ttl`

The TTL.

### `site.rule.rate_limits`

Rate limits.

### `site.rule.rate_limits.headers`

Reports the limit.

## Origin

### `log.level`

The log level.
";

const SAMPLE: Manual = Manual {
    pages: &[
        Page { path: "README", text: "# Manual\n[a](guides/purging.md) [b](guides/caching.md)\n" },
        Page { path: "guides/caching", text: CACHING },
        Page { path: "guides/purging", text: "# Purging\n\n## By tag\n\nPurges cached pages.\n" },
        Page { path: "operate/upgrade", text: "# Upgrade\n\nRestart the nodes.\n" },
        Page { path: "reference/configuration", text: CONFIGURATION },
    ],
};

fn render(manual: Manual, query: &str, width: usize) -> String {
    let terminal = Terminal { manual, commands: list_commands(), width, has_styles: false };
    render_help(&look_up(manual, query).unwrap(), &terminal)
}

fn to_json(manual: Manual, query: &str) -> Value {
    serde_json::to_value(look_up(manual, query).unwrap()).unwrap()
}

fn list_values(list: &Value, field: &str) -> Vec<String> {
    let items = list.as_array().unwrap_or_else(|| panic!("no list of {field}")).iter();
    items.map(|item| item[field].as_str().unwrap().to_owned()).collect()
}

#[test]
fn renders_a_page_for_a_terminal() {
    let want = "\
Caching
=======

Edges cache most responses; see purging
(meridian help purging#by-tag), `[[site]]`
(meridian help operate/upgrade) and the RFC
<https://example.org/9111>. `**` and /a/* and /b/*
stay.

Ignore tracking parameters
--------------------------

    # drop utm_source
    <!-- content -->

  --

    key = 1

1. A step that is long enough to need a second
   line in a narrow terminal.
2. Next

Details
.......

key    meaning
-----  -------------------------------------------
`a|b`  one of them, described in more words than
       fit on one line

Limits
------

None.
";
    assert_eq!(render(SAMPLE, "caching", 50), want);
}

#[test]
fn a_table_that_is_too_wide_becomes_a_list() {
    let terminal = Terminal { manual: SAMPLE, commands: Vec::new(), width: 20, has_styles: false };
    let table = "| key | type | note |\n| - | - | - |\n| purge_sync_timeout | duration | |\n";
    let want = "- key:\n  purge_sync_timeout\n  type: duration\n";
    assert_eq!(terminal.render_markdown("caching", table), want);
}

#[test]
fn finds_a_page_by_any_of_its_names() {
    for name in ["caching", "Caching", "guides/caching", "guides/caching.md"] {
        assert_eq!(to_json(SAMPLE, name)["topic"], "guides/caching", "{name}");
    }
    assert_eq!(to_json(SAMPLE, "manual")["title"], "Manual");
    let topics = list_values(&to_json(SAMPLE, "topics")["topics"], "topic");
    assert_eq!(topics[..3], ["manual", "guides/purging", "guides/caching"]);
}

#[test]
fn an_anchor_selects_a_section_with_its_subsections() {
    let text = render(SAMPLE, "caching#ignore-tracking-parameters", 80);
    assert!(text.starts_with("Ignore") && text.contains("Details"), "{text}");
    assert!(!text.contains("Limits"), "{text}");
    assert_eq!(render(SAMPLE, "caching#renamed", 80), render(SAMPLE, "caching", 80));
}

#[test]
fn a_moved_section_is_found_at_its_old_page() {
    let rows = [
        ("origins#circuit-breaker", "guides/outages"),
        ("origins#shields", "guides/region-cache"),
        ("upgrade#upgrade-to-090", "operate/release-notes"),
    ];
    for (typed, want) in rows {
        assert_eq!(to_json(MANUAL, typed)["topic"], want, "{typed}");
    }
}

#[test]
fn a_command_wins_over_a_topic_and_points_to_it() {
    let text = render(SAMPLE, "upgrade", 80);
    assert!(text.contains("Usage: meridian upgrade"), "{text}");
    assert!(text.contains("meridian help operate/upgrade"), "{text}");
    assert_eq!(to_json(SAMPLE, "operate/upgrade")["kind"], "page");
    assert!(render(SAMPLE, "config get", 80).contains("Usage: meridian config get"));
    assert!(render(SAMPLE, "", 80).contains("Run a local CDN:"));
    assert_eq!(to_json(SAMPLE, "purge by tag")["kind"], "search");
}

#[test]
fn finds_keys_by_name_and_suffix() {
    let rows: [(&str, &[&str]); 7] = [
        ("disk.capacity", &["disk.capacity"]),
        ("capacity", &["disk.capacity", "cache.capacity"]),
        ("ttl", &["site.rule.ttl"]),
        ("site[0].rule[12].ttl", &["site.rule.ttl"]),
        ("[[site.rule.rate_limits]]", &["site.rule.rate_limits"]),
        ("rate_limits.headers", &["site.rule.rate_limits.headers"]),
        ("log.level", &["log.level"]),
    ];
    for (typed, want) in rows {
        assert_eq!(list_values(&to_json(SAMPLE, typed)["keys"], "key"), want, "{typed}");
    }
    assert_eq!(to_json(SAMPLE, "log.level")["keys"][0]["files"], json!(["Edge", "Origin"]));
    assert!(render(SAMPLE, "disk", 80).contains("- `disk.capacity`"));
}

#[test]
fn other_words_search_headings_and_text() {
    let text = render(SAMPLE, "utm", 80);
    assert!(text.contains("meridian help caching#ignore-tracking-parameters"), "{text}");
    let topics = list_values(&to_json(SAMPLE, "cached")["results"], "topic");
    assert_eq!(topics[0], "guides/caching", "a title outranks a mention");
}

#[test]
fn nothing_found_is_a_usage_error_with_suggestions() {
    let rows = [
        ("cahcing", "meridian help caching"),
        ("stauts", "meridian help status"),
        ("disk.capacty", "meridian help disk.capacity"),
        ("zzz", "meridian help topics"),
        ("the", "meridian help topics"),
        ("#", "meridian help topics"),
        ("[é", "meridian help topics"),
    ];
    for (typed, want) in rows {
        let Err(CommandError::Usage(message)) = look_up(SAMPLE, typed) else { panic!("{typed}") };
        assert!(message.contains(want), "{typed}: {message}");
    }
}

#[test]
fn every_real_page_is_found_and_rendered() {
    let terminal =
        Terminal { manual: MANUAL, commands: list_commands(), width: 80, has_styles: false };
    for page in MANUAL.pages {
        let help = look_up(MANUAL, terminal.shorten_topic(page.topic())).unwrap();
        // Links are resolved by stem, so this also fails if two pages have the same one.
        assert!(matches!(help, Help::Page { topic, .. } if topic == page.topic()), "{}", page.path);
        let text = render_help(&help, &terminal);
        for markup in ["<!-- not run", "<!-- file", "<!-- cluster", ".md)"] {
            // Code blocks and spans may show markup.
            let prose = text.lines().filter(|line| !line.starts_with("    "));
            let mut prose = prose.flat_map(|line| line.split('`').step_by(2));
            assert_eq!(prose.find(|part| part.contains(markup)), None, "{}", page.path);
        }
    }
}

#[test]
fn commands_point_to_real_pages() {
    for (command, topic) in GROUPS.iter().flat_map(|group| group.commands) {
        let of_same_name = MANUAL.find_page(command).map(Page::topic);
        assert!(of_same_name.is_none() || of_same_name == *topic, "{command} hides its page");
        assert!(topic.is_none_or(|topic| MANUAL.find_page(topic).is_some()), "{topic:?}");
    }
}

#[test]
fn finds_keys_in_the_real_reference() {
    let rows = [
        ("disk.capacity", "disk.capacity"),
        ("ttl", "site.rule.ttl"),
        ("upstream.min_rate", "site.upstream.min_rate"),
    ];
    for (typed, want) in rows {
        let keys = list_values(&to_json(MANUAL, typed)["keys"], "key");
        assert!(keys.iter().any(|key| key == want), "{typed}: {keys:?}");
    }
}

#[test]
fn describes_the_keys_of_a_repeated_table() {
    let key = &to_json(MANUAL, "site.upstream.min_rate")["keys"][0];
    assert_eq!(key["key"], "site.upstream.min_rate");
    assert_eq!(key["files"], json!(["Site"]));
    let text = render(MANUAL, "site.function.when", 80);
    assert!(text.contains("site.function.when.header") && !text.contains("when.status"), "{text}");
}

#[test]
fn search_answers_common_questions() {
    let rows = [
        ("add a rate limit", "guides/rate-limits"),
        ("basic auth for a path", "guides/authentication"),
        ("ignore utm_*", "guides/caching"),
        ("send /api to another server", "guides/origins"),
        ("get a Let's Encrypt certificate", "guides/https"),
        ("purge from a deploy script", "guides/purging"),
        ("why is my page not cached?", "operate/troubleshooting"),
        ("what a restart keeps", "operate/disk"),
        ("add a region", "start/multi-region"),
        ("how to upgrade", "operate/upgrade"),
        ("run one test", "project/testing"),
    ];
    for (question, want) in rows {
        let topics = list_values(&to_json(MANUAL, question)["results"], "topic");
        assert!(topics.iter().take(3).any(|topic| topic == want), "{question}: {topics:?}");
    }
}
