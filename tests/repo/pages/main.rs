//! The pages of the project: links lead somewhere, answers are near the front page, commands run.
//!
//! - [`markdown`] one page: its headings, links and blocks of code
//! - [`pages`] all of them, and how many links lead from one to another
//! - [`session`] runs the commands of a page in one shell, before a cluster if it names one
//! - [`shown`] compares what a command printed with what the page shows
//!
//! A page says to this test what its readers need not see, in a comment:
//! - `<!-- not run: REASON -->` before a block of commands
//! - `<!-- file: NAME -->` before a block that is written to a file, for the commands after it
//! - `<!-- cluster: OPTIONS -->` anywhere: a `meridian up` with these options runs meanwhile.
//!   Pages in `operate` also run on a cluster from `meridian init`
//! - `<!-- cluster with default timeouts: OPTIONS -->`: the same, for a page that waits for failures

mod markdown;
mod pages;
mod session;
mod shown;

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use crate::markdown::{Mark, Page};
    use crate::pages::Pages;
    use crate::session;

    /// Words that hide who does something: say client, edge, replica, leader, operator.
    const VAGUE: [&str; 7] = ["whoever", "nobody", "somebody", "beside", "stands", "bears", "whom"];

    const FRONT_PAGE: &str = "README.md";

    /// The pages outside the manual, which describe a folder of the repository.
    const READMES: [&str; 5] =
        ["control/README.md", "edge/README.md", "origin/README.md", FRONT_PAGE, "deploy/README.md"];

    /// What people look for first: where it is answered, and a word of the answer.
    const ANSWERS: [(&str, &str, &str); 23] = [
        ("install it on a server", "start/install.md#debian-package", "apt install"),
        ("put it in front of a server", "start/single-edge.md#a-full-configuration", "[[origin]]"),
        ("add a rate limit", "guides/rate-limits.md#rate-limits", "rate_limits"),
        ("basic auth for a path", "guides/authentication.md#basic-auth", "basic_auth"),
        ("ignore utm_*", "guides/caching.md#ignore-utm_-parameters", "drop"),
        ("route /api", "guides/origins.md#send-api-to-another-server", "/api/*"),
        ("the client's IP", "guides/origins.md#headers-that-an-origin-gets", "X-Forwarded-For"),
        ("listen on IPv6", "operate/ipv6.md#listen-on-ipv6", "[::]"),
        ("what a version adds", "operate/release-notes.md#new-in-090", "--pages"),
        ("serve HTTPS", "guides/https.md#https", "[[certificate]]"),
        ("Let's Encrypt", "guides/https.md#get-a-lets-encrypt-certificate", "[acme]"),
        ("purge from a script", "guides/purging.md#purge-from-a-deploy-script", "--tag"),
        ("why a page misses", "operate/troubleshooting.md#why-is-my-page-not-cached", "detail"),
        ("what a restart keeps", "operate/disk.md#what-a-restart-keeps", "empty"),
        ("add a header", "guides/headers.md#set-or-remove-a-header", "response_set"),
        ("a maintenance page", "guides/outages.md#show-a-maintenance-page", "respond"),
        ("from Cloudflare", "start/from-cloudflare.md#equivalents", "Page Rules"),
        ("add a region", "start/multi-region.md#add-a-region", "region syd add"),
        ("run one test", "project/testing.md#run-one-test", "nextest run"),
        ("the code of a 304", "project/contributing.md#where-is-what", "validate.rs"),
        (
            "no control plane",
            "operate/troubleshooting.md#the-control-plane-is-unreachable",
            "max_control_lag",
        ),
        ("back up", "operate/backup.md#back-up-and-restore", "meridian restore"),
        ("upgrade", "operate/upgrade.md#without-the-package", "systemctl restart"),
    ];

    #[test]
    fn links_lead_somewhere() {
        let broken = Pages::of_workspace().broken_links();
        assert!(broken.is_empty(), "{} broken links:\n{}", broken.len(), broken.join("\n"));
    }

    #[test]
    fn answers_are_two_links_away_at_most() {
        let pages = Pages::of_workspace();
        for (question, place, word) in ANSWERS {
            let (page, heading) = place.split_once('#').unwrap();
            let page = &format!("deploy/manual/{page}");
            let section = pages.page(page).section(heading);
            let section = section.unwrap_or_else(|| panic!("{question}: no heading {place}"));
            assert!(section.contains(word), "{question}: {place} does not have {word}");
            let distance = pages.distance(FRONT_PAGE, page);
            assert!(distance.is_some_and(|links| links <= 2), "{question}: {place}: {distance:?}");
        }
    }

    #[test]
    fn every_page_is_linked() {
        let pages = Pages::of_workspace();
        for page in pages.all() {
            let distance = pages.distance(FRONT_PAGE, &page.path);
            assert!(distance.is_some_and(|links| links <= 2), "{}: {distance:?}", page.path);
        }
    }

    #[test]
    fn all_pages_are_in_the_manual() {
        for page in
            Pages::of_workspace().all().filter(|page| !READMES.contains(&page.path.as_str()))
        {
            assert!(page.path.starts_with("deploy/manual/"), "{}", page.path);
        }
    }

    #[test]
    fn the_front_page_is_short() {
        let size = Pages::of_workspace().page(FRONT_PAGE).text.len();
        assert!(size < 8_000, "{FRONT_PAGE} has {size} bytes");
    }

    #[test]
    fn configuration_on_pages_parses() {
        for page in Pages::of_workspace().all() {
            for block in page.blocks.iter().filter(|block| block.language == "toml") {
                let parsed = block.text.parse::<toml::Table>();
                assert!(parsed.is_ok(), "{}:{}: {parsed:?}", page.path, block.line);
            }
        }
    }

    #[test]
    fn pages_name_who_acts() {
        for page in Pages::of_workspace().all() {
            for (line, text) in &page.prose {
                let mut words = text.split(|sign: char| !sign.is_alphabetic());
                let vague = words.find(|word| VAGUE.contains(&word.to_lowercase().as_str()));
                assert_eq!(vague, None, "{}:{line}", page.path);
            }
        }
    }

    /// Makes a test of each page that has commands, and a list of these pages.
    macro_rules! played {
        ($($name:ident: $path:literal,)*) => {
            const PLAYED: &[&str] = &[$($path),*];
            $(
                #[tokio::test]
                async fn $name() {
                    let faults = session::faults(Pages::of_workspace().page($path)).await;
                    assert!(faults.is_empty(), "{}", faults.join("\n"));
                }
            )*
        };
    }

    played! {
        readme_commands_run: "README.md",
        tutorial_commands_run: "deploy/manual/start/tutorial.md",
        local_cdn_commands_run: "deploy/manual/start/local-cdn.md",
        single_edge_commands_run: "deploy/manual/start/single-edge.md",
        from_cloudflare_commands_run: "deploy/manual/start/from-cloudflare.md",
        load_testing_commands_run: "deploy/manual/guides/load-testing.md",
        console_commands_run: "deploy/manual/guides/console.md",
        demos_commands_run: "deploy/manual/guides/demos.md",
        rules_commands_run: "deploy/manual/guides/rules.md",
        rollout_commands_run: "deploy/manual/guides/rollouts.md",
        site_history_commands_run: "deploy/manual/guides/site-history.md",
        caching_commands_run: "deploy/manual/guides/caching.md",
        origins_commands_run: "deploy/manual/guides/origins.md",
        outages_commands_run: "deploy/manual/guides/outages.md",
        rate_limits_commands_run: "deploy/manual/guides/rate-limits.md",
        authentication_commands_run: "deploy/manual/guides/authentication.md",
        redirects_commands_run: "deploy/manual/guides/redirects.md",
        headers_commands_run: "deploy/manual/guides/headers.md",
        functions_commands_run: "deploy/manual/guides/functions.md",
        seeding_commands_run: "deploy/manual/guides/seeding.md",
        purging_commands_run: "deploy/manual/guides/purging.md",
        https_commands_run: "deploy/manual/guides/https.md",
        releases_commands_run: "deploy/manual/guides/releases.md",
        origin_server_commands_run: "deploy/manual/guides/origin-server.md",
        region_cache_commands_run: "deploy/manual/guides/region-cache.md",
        site_tests_commands_run: "deploy/manual/guides/site-tests.md",
        static_files_commands_run: "deploy/manual/guides/static-files.md",
        config_files_commands_run: "deploy/manual/operate/config-files.md",
        control_plane_commands_run: "deploy/manual/operate/control-plane.md",
        backup_commands_run: "deploy/manual/operate/backup.md",
        front_door_commands_run: "deploy/manual/operate/front-door.md",
        mtls_commands_run: "deploy/manual/operate/mtls.md",
    }

    #[tokio::test]
    async fn operating_commands_run_on_a_cluster_from_init() {
        let pages = Pages::of_workspace();
        let pages = pages.all().filter(|page| page.path.contains("/operate/"));
        let pages = pages.filter(|page| page.cluster.is_some());
        let faults = join_all(pages.map(session::find_faults_on_init_cluster)).await;
        assert!(faults.len() >= 3 && faults.concat().is_empty(), "{}", faults.concat().join("\n"));
    }

    #[test]
    fn pages_with_commands_are_played() {
        let pages = Pages::of_workspace();
        let with_commands: Vec<&str> =
            pages.all().filter(|page| page.has_commands()).map(|page| page.path.as_str()).collect();
        let mut played = PLAYED.to_vec();
        played.sort_unstable();
        assert_eq!(with_commands, played);
    }

    #[test]
    fn commands_that_do_not_run_say_why() {
        for page in Pages::of_workspace().all() {
            for block in &page.blocks {
                if let Mark::NotRun(reason) = &block.mark {
                    assert!(reason.len() > 9, "{}:{}: no reason", page.path, block.line);
                }
            }
        }
    }

    #[test]
    fn broken_links_are_found() {
        let page = |path: &str, text: &str| Page::parse(path, text);
        let pages = Pages::new(vec![
            page("README.md", "[a](a/README.md#no-such) [b](b.md) [c](a/README.md#it-is)\n"),
            page("a/README.md", "# It is\n```sh\n# [no](link)\n```\n`[no](link)`\n"),
            page("far/README.md", "# Far\n"),
        ]);
        let broken = pages.broken_links();
        assert_eq!(broken.len(), 2, "{broken:?}");
        assert!(broken.iter().all(|reported| reported.starts_with("README.md:1: ")), "{broken:?}");
        assert_eq!(pages.distance("README.md", "a/README.md"), Some(1));
        assert_eq!(pages.distance("README.md", "far/README.md"), None);
    }

    #[tokio::test]
    async fn commands_that_do_not_do_what_a_page_says_are_found() {
        let rows = [
            ("```sh\ntest -d public\n```", None),
            ("```sh\ntest -d private\n```", Some("a.md, exit status: 1: line 1")),
            ("```console\n$ echo 12 edges\n3 edges\n```", None),
            ("```console\n$ true\n$ echo 3 edges\n3 nodes\n```", Some("a.md:3: no line `3 nodes`")),
        ];
        for (text, want) in rows {
            let faults = session::faults(&Page::parse("a.md", text)).await;
            assert_eq!(faults.len(), usize::from(want.is_some()), "{text}: {faults:?}");
            let first = faults.first().map_or("", String::as_str);
            assert!(first.starts_with(want.unwrap_or_default()), "{text}: {first}");
        }
    }
}
