//! Formats the site file.

use meridian_config::preset::HEALTH_CHECKS;
use meridian_config::units::HumanDuration;
use meridian_support::numbers::format_count;
use meridian_support::web_server::WebServer;

use crate::rules::{Plan, Remedy, Rule, count_ttl_digits};

const ONLY_READS: &str = r#"when.method = ["GET", "HEAD"]"#;
/// A guest's redirect to the login, or the page for a missing script, must not get the TTL.
const ONLY_ASSETS: &str = "when.status = [\"200\"]\nwhen.kind = [\"asset\"]";

const MEDIA_TYPES: &str = "^(image|audio|video)/";

const LAST_RESORT: &str = r#"
# What a guest has requested stays available for a day if the application is down,
# unless it is private or sets a cookie.
[[rule]]
name = "outage"
when.kind = ["page", "asset"]
last_resort = "1d"
"#;

fn format_list<'t>(entries: impl Iterator<Item = &'t str>) -> toml::Value {
    toml::Value::Array(entries.map(toml::Value::from).collect())
}

/// The site without any rule.
pub(crate) fn format_origin(server: &WebServer) -> String {
    format!("origin = {}\n", toml::Value::from(server.to_string()))
}

pub(crate) fn format_site(server: &WebServer, plan: &Plan<'_>) -> String {
    let mut text =
        "# Written by `meridian tune`. `meridian help tune` explains the rules.\n".to_owned();
    text.push_str(&format_origin(server));
    if !plan.hidden_cookies.is_empty() {
        let names = format_list(plan.hidden_cookies.iter().map(|cookie| cookie.name.as_str()));
        text.push_str(&format!(
            "\n# A script set these cookies, and they changed no page. Never list a login here.\n\
             [[rule]]\nname = \"script-cookies\"\n{ONLY_READS}\ncookies.remove = {names}\n"
        ));
    }
    for rule in &plan.rules {
        text.push_str(&format!("\n# {}\n[[rule]]\n", describe_evidence(rule)));
        text.extend(list_lines(rule, plan.ttl).into_iter().map(|line| line + "\n"));
    }
    if let Some(restricted) = &plan.restricted {
        text.push_str(LAST_RESORT);
        if !restricted.is_empty() {
            let patterns = format_list(restricted.iter().map(String::as_str));
            text.push_str(&format!(
                "unless.path = {patterns}  # refused to a guest at another address\n"
            ));
        }
    }
    text + "\n" + HEALTH_CHECKS
}

pub(crate) fn describe_evidence(rule: &Rule<'_>) -> String {
    let count = rule.count_targets();
    let files = format_count(count, "file");
    match rule.remedy {
        Remedy::NoCookies => format!(
            "Scripts, styles and fonts with Vary: Cookie were the same for everyone ({files})."
        ),
        Remedy::CodeTtl => {
            format!("Scripts, styles and fonts were the same for everyone ({files}).")
        }
        Remedy::MediaTtl => format!("Images and media were the same for everyone ({files})."),
        Remedy::MediaWithEtagTtl | Remedy::MediaWithDateTtl => {
            format!("Images and media that were revalidated were the same for everyone ({files}).")
        }
        Remedy::PageTtl => format!(
            "These pages were the same for two different guests ({}).",
            format_count(count, "page")
        ),
    }
}

fn list_lines(rule: &Rule<'_>, ttl: HumanDuration) -> Vec<String> {
    let name = match rule.remedy {
        Remedy::NoCookies => "code-without-cookies",
        Remedy::CodeTtl => "code",
        Remedy::MediaTtl => "images",
        Remedy::MediaWithEtagTtl => "images-with-etag",
        Remedy::MediaWithDateTtl => "images-with-date",
        Remedy::PageTtl => "pages",
    };
    let patterns = format_list(rule.patterns.keys().map(String::as_str));
    let mut lines = vec![format!("name = \"{name}\"\nwhen.path = {patterns}")];
    match rule.remedy {
        // Without its cookie, the request may start a session, which would replace the user's.
        Remedy::NoCookies => lines
            .push(format!("{ONLY_READS}\nrequest_remove = [\"Cookie\"]\nset_cookie = \"strip\"")),
        Remedy::CodeTtl
        | Remedy::MediaTtl
        | Remedy::MediaWithEtagTtl
        | Remedy::MediaWithDateTtl => lines.extend(list_ttl_lines(rule, ttl)),
        Remedy::PageTtl => lines.push(format!(
            "when.query = [{{ name = \"*\", present = false }}]  # a query may select any other page\n\
             when.status = [\"200\"]\nwhen.kind = [\"page\"]\n\
             default_ttl = \"{ttl}\"  # visitors with cookies never get these copies"
        )),
    }
    lines
}

fn list_ttl_lines(rule: &Rule<'_>, ttl: HumanDuration) -> Vec<String> {
    let types = if rule.remedy == Remedy::CodeTtl { "script|css|font" } else { MEDIA_TYPES };
    let mut tests = vec![format!("{{ name = \"Content-Type\", regex = \"{types}\" }}")];
    let mut forbidding = "private|no-store";
    match rule.remedy {
        Remedy::MediaTtl => {
            tests.push(r#"{ name = "Pragma", present = false }"#.to_owned());
            forbidding = "private|no-store|no-cache|max-?age=0";
        }
        Remedy::MediaWithEtagTtl => tests.push(r#"{ name = "ETag" }"#.to_owned()),
        Remedy::MediaWithDateTtl => tests.push(r#"{ name = "Last-Modified" }"#.to_owned()),
        Remedy::NoCookies | Remedy::CodeTtl | Remedy::PageTtl => {}
    }
    if rule.overrides_no_cache {
        // The override would also lift a `private` in these headers.
        let targeted = ["CDN-Cache-Control", "Surrogate-Control"];
        tests.extend(targeted.map(|name| format!("{{ name = \"{name}\", present = false }}")));
    }
    let further_digits = count_ttl_digits(ttl.get()).saturating_sub(1);
    let excluded = format!("{forbidding}|max-?age=[1-9][0-9]{{{further_digits}}}");
    let long = 10_u64.pow(further_digits);
    let mut lines = vec![
        ONLY_ASSETS.to_owned(),
        format!("when.response_header = [{}]", tests.join(", ")),
        format!(
            "# Not for private responses, and not for those with a max-age of {long} s or more."
        ),
        format!(
            "unless.response_header = [{{ name = \"Cache-Control\", regex = \"{excluded}\", ignore_case = true }}]"
        ),
        format!("ttl = \"{ttl}\""),
    ];
    if rule.overrides_no_cache {
        lines.push(
            "override_no_store = true  # only for no-cache: keep the conditions above".to_owned(),
        );
    }
    lines
}
