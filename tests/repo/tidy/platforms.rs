//! Linux-only code belongs in platform modules. Tests are exempt.
//!
//! This finds paths, which compile everywhere, and the usual names. The type check for macOS in
//! `tests/packaging/platforms/run` finds all other calls, but takes minutes.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use proc_macro2::{TokenStream, TokenTree};
use quote::ToTokens;
use syn::Item;

use crate::breach::Breach;
use crate::modules::{Crate, is_for_tests};
use crate::source::Source;

/// Each with its submodules.
const PLATFORM_MODULES: [&str; 5] = [
    "config/src/edge/access_log/platform",
    "control/node/src/sys/platform",
    "edge/disk/src/platform",
    "edge/function/src/sys",
    "origin/src/platform",
];

/// Strings that are one of these, or a path below it.
const STRINGS: [&str; 6] = ["/proc", "/sys", "/dev/log", "/dev/shm", "xdg-open", "portable"];

const NAMES: &str = "target_os target_env target_vendor linux seccompiler prctl epoll eventfd inotify \
    preadv2 pwritev2 sendfile fadvise statx openat2 copy_file_range SpliceFlags SealFlags TMPFILE \
    Boottime MonotonicCoarse RealtimeCoarse NOSIGNAL CMSG_CLOEXEC sendmmsg recvmmsg bind_device \
    set_tcp_user_timeout set_tcp_notsent_lowat set_tcp_cork set_tcp_quickack set_quickack \
    set_parent_process_death_signal";
static NAME_SET: LazyLock<BTreeSet<&str>> = LazyLock::new(|| NAMES.split(' ').collect());
const PREFIXES: [&str; 5] = ["SYS_", "memfd_", "timerfd_", "pidfd_", "sched_"];

pub(crate) fn check_crate(of: &Crate<'_>) -> Vec<Breach> {
    let modules = of.modules.values().filter(|module| !module.for_tests);
    modules.flat_map(|module| check_source(module.source)).collect()
}

fn is_below(path: &str, folder: &str) -> bool {
    path.strip_prefix(folder).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

fn check_source(source: &Source) -> Vec<Breach> {
    let (module, mut found) = (source.path.trim_end_matches(".rs"), Vec::new());
    let is_product = module.contains("/src/") && !is_below(module, "tests");
    if is_product && !PLATFORM_MODULES.iter().any(|platform| is_below(module, platform)) {
        for item in &source.syntax.items {
            if !matches!(item, Item::Mod(module) if is_for_tests(&module.attrs)) {
                scan_tokens(&source.path, item.to_token_stream(), &mut found);
            }
        }
    }
    found
}

fn scan_tokens(path: &str, tokens: TokenStream, found: &mut Vec<Breach>) {
    for token in tokens {
        let is_linux_only = match &token {
            TokenTree::Group(group) => {
                scan_tokens(path, group.stream(), found);
                false
            }
            TokenTree::Ident(name) => {
                let name = name.to_string();
                NAME_SET.contains(name.as_str())
                    || PREFIXES.iter().any(|prefix| name.starts_with(prefix))
            }
            TokenTree::Literal(literal) => {
                let literal = literal.to_string();
                let text = literal.split('"').nth(1).unwrap_or_default();
                STRINGS.iter().any(|string| is_below(text, string))
            }
            TokenTree::Punct(_) => false,
        };
        if is_linux_only {
            let law = "Linux-only code belongs in a platform module, next to a portable version";
            found.push(Breach::new(path, token.span().start().line, token.to_string(), law));
        }
    }
}

#[test]
fn rejects_linux_only_code_outside_platform_modules() {
    let count = |path, text: &str| check_source(&Source::new(path, text)).len();
    for text in [
        r#"fn a() { read(format!("/proc/{pid}/stat")); }"#,
        r#"const A: &str = r"/sys";"#,
        r#"#[cfg(target_os = "linux")] fn a() {}"#,
        "use rustix::io::{pread, preadv2};",
        "fn a() { rustix::fs::memfd_create(); }",
    ] {
        assert_eq!(count("edge/src/sys/net.rs", text), 1, "{text}");
        assert_eq!(count("edge/disk/src/platforms.rs", text), 1, "{text}");
        assert_eq!(count("edge/function/src/sys/linux.rs", text), 0, "{text}");
        assert_eq!(count("edge/src/a.rs", &format!("#[cfg(test)] mod tests {{ {text} }}")), 0);
    }
    assert_eq!(count("edge/src/a.rs", "/// /proc, sendfile\nconst A: &str = \"/process\";"), 0);
}
