//! `meridian check`: validates configuration files without starting a node.

mod function;
mod secrets;
mod start;

use std::path::{Path, PathBuf};

use meridian_config::cluster_check::check_cluster;
use meridian_config::control::Journal;
use meridian_config::edge::Site;
use meridian_config::edge::functions::Functions;
use meridian_config::edge::site_json::without_defaults;
use meridian_config::file::read_text;
use meridian_config::load::{
    AnyRole, SiteFiles, check_site_text, is_site, load_any, load_any_with_sources,
};
use meridian_config::sources::Sources;
use meridian_config::tls::CertificateFiles;
use meridian_config::violation::{KeyPath, Violation, Violations};
use meridian_control_node::sys;
use meridian_control_tls::certificate::Certificate;
use meridian_control_tls::client_roots::ClientRoots;
use meridian_control_tls::error::TlsError;
use meridian_control_tls::local_ca::LocalCa;
use meridian_control_tls::roots;
use meridian_report::client::Client;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, write_result};
use meridian_support::runtime::runtime;
use meridian_support::service_manager::local_url;
use serde::Serialize;

use crate::cli::CheckArgs;
use crate::commands::check::function::check_function;
use crate::commands::check::secrets::{describe_node_secrets, describe_site_secrets};
use crate::commands::check::start::check_start;
use crate::commands::run::edge::list_acme_warnings;

/// The result for all files.
#[derive(Debug, Serialize)]
struct CheckReport {
    ok: bool,
    files: Vec<CheckedFile>,
    /// The violations of each file, then those between files.
    violations: Vec<Finding>,
    /// Settings that load, but may not do what is expected.
    warnings: Vec<Finding>,
}

#[derive(Debug, Default, Serialize)]
struct CheckedFile {
    file: PathBuf,
    /// The role, inferred from the file's keys; `None` if the file is invalid.
    role: Option<&'static str>,
    name: Option<String>,
    /// What was understood of each redirect table.
    tables: Vec<String>,
    /// What was understood of bucket keys, users and certificates.
    secrets: Vec<String>,
    /// The number of warnings about it and the files that it includes.
    #[serde(skip)]
    warnings: usize,
}

#[derive(Debug, Serialize)]
struct Finding {
    file: String,
    key: String,
    value: Option<String>,
    rule: String,
    line: Option<usize>,
    /// The finding, formatted for display.
    text: String,
}

/// Checks each file, and all of them together.
pub(crate) fn run_check(args: &CheckArgs) -> Result<(), CommandError> {
    if args.ready {
        return args.files.iter().try_for_each(|file| check_ready(file));
    }
    let referenced = if args.skip_files { SiteFiles::Skip } else { SiteFiles::Read };
    let checked = check_files(&args.files, referenced);
    write_result(&checked, Format::from_flag(args.json), format_report)?;
    let files = checked.files.iter().filter(|file| file.role.is_none()).count();
    if checked.ok {
        Ok(())
    } else {
        Err(CommandError::InvalidFiles { files, total: checked.files.len() })
    }
}

/// Queries the health endpoint of the node with this configuration, and fails unless it is ready.
fn check_ready(file: &Path) -> Result<(), CommandError> {
    let listener = match load_any(file)? {
        AnyRole::Edge(edge) => edge.admin,
        AnyRole::Origin(origin) => origin.admin,
        AnyRole::Control(control) => control.listen,
        AnyRole::Front(front) => front.admin,
    };
    let client = Client::new(&local_url(listener), None)?;
    let (status, detail) = runtime(1)?.block_on(client.probe("/readyz"))?;
    if status.is_success() {
        return Ok(());
    }
    Err(CommandError::Failed(format!("{} is not ready: {status}: {detail}", file.display())))
}

/// `referenced` applies to all files that the configurations refer to.
fn check_files(paths: &[PathBuf], referenced: SiteFiles) -> CheckReport {
    let mut files = Vec::new();
    let mut violations = Vec::new();
    let mut warnings = Vec::new();
    let mut valid: Vec<(String, AnyRole)> = Vec::new();
    for path in paths {
        let mut file = CheckedFile { file: path.clone(), ..CheckedFile::default() };
        let checked = if is_site(path) {
            check_site_file(path, referenced).map(|(site, found)| {
                file.role = Some("site");
                file.name = Some(site.name.to_string());
                file.tables = describe_tables(&site);
                if referenced == SiteFiles::Read {
                    file.secrets = describe_site_secrets(&site);
                }
                found
            })
        } else {
            check_node_file(path, referenced).map(|(node, found)| {
                file.role = Some(node.role());
                file.name = Some(name_node(&node));
                if let AnyRole::Edge(edge) = &node {
                    file.tables = edge.site.iter().flat_map(describe_tables).collect();
                }
                if referenced == SiteFiles::Read {
                    file.secrets = describe_node_secrets(&node);
                }
                valid.push((path.display().to_string(), node));
                found
            })
        };
        match checked {
            Ok(found) => {
                file.warnings = found.len();
                warnings.extend(to_findings(&found));
            }
            Err(found) => violations.extend(to_findings(&found)),
        }
        files.push(file);
    }
    if let Err(found) = check_cluster(&valid) {
        violations.extend(to_findings(&found));
    }
    CheckReport { ok: violations.is_empty(), files, violations, warnings }
}

fn describe_tables(site: &Site) -> Vec<String> {
    let tables = site.rule.iter().filter_map(|rule| {
        let summary = rule.redirects.as_ref()?.summarize().ok()?;
        Some(format!("site {}, rule {}: {summary}", site.name, rule.name))
    });
    tables.collect()
}

/// Returns the site in the file at `path`, and its warnings.
fn check_site_file(
    path: &Path,
    referenced: SiteFiles,
) -> Result<(Site, Vec<Violation>), Violations> {
    let (site, mut warnings) = check_site_text(&read_text(path)?, path, referenced)?;
    let file = path.display().to_string();
    let functions = (referenced == SiteFiles::Read).then(Functions::default);
    Violations::check_empty(check_site(&site, functions.as_ref(), &KeyPath::root(&file)))?;
    warnings.extend(check_site_size(&site, &KeyPath::root(&file)));
    Ok((site, warnings))
}

/// A site that is too large for the control plane can still be in the files of edges.
fn check_site_size(site: &Site, at: &KeyPath<'_>) -> Option<Violation> {
    let max = Journal::default().register_size;
    let size = without_defaults(site).to_string().len();
    (size > max.to_usize()).then(|| {
        at.error(format!(
            "has {}KiB with its files, but `meridian site put` accepts {max} (journal.register_size): \
             include it in the files of the edges instead",
            size.div_ceil(1_024)
        ))
    })
}

/// Returns the node in the file at `path`, and its warnings.
fn check_node_file(
    path: &Path,
    referenced: SiteFiles,
) -> Result<(AnyRole, Vec<Violation>), Violations> {
    let (role, sources) = load_any_with_sources(path, referenced)?;
    let file = path.display().to_string();
    if referenced == SiteFiles::Read {
        check_certificates(path, &role, &sources)?;
        check_start(&file, &role)?;
    }
    if let AnyRole::Edge(edge) = &role {
        let at = KeyPath::root(&file).key("site");
        let functions = (referenced == SiteFiles::Read).then_some(&edge.functions);
        let sites = edge.site.iter().enumerate();
        let found = sites.flat_map(|(index, site)| check_site(site, functions, &at.index(index)));
        Violations::check_empty(found.map(|violation| sources.relocate(violation)).collect())?;
    }
    let warnings = collect_warnings(&file, &role, &sources);
    Ok((role, warnings))
}

/// Checks the CA certificates of a site and, given the limits for `functions`, loads its function.
fn check_site(site: &Site, functions: Option<&Functions>, at: &KeyPath<'_>) -> Vec<Violation> {
    let mut violations = check_roots(site, at);
    violations.extend(functions.and_then(|config| check_function(site, config, at)));
    violations
}

fn collect_warnings(file: &str, role: &AnyRole, sources: &Sources) -> Vec<Violation> {
    let AnyRole::Edge(edge) = role else { return Vec::new() };
    let at = KeyPath::root(file).key("site");
    let sites = edge.site.iter().enumerate();
    let warnings = sites.flat_map(|(index, site)| site.warnings(&at.index(index)));
    let warnings = warnings.chain(list_acme_warnings(edge, &KeyPath::root(file)));
    warnings.map(|warning| sources.relocate(warning)).collect()
}

/// Checks the CA certificates within a site.
fn check_roots(site: &Site, at: &KeyPath<'_>) -> Vec<Violation> {
    let invalid = site.upstream.iter().enumerate().filter_map(|(index, upstream)| {
        let error = roots::from_pem(upstream.tls.as_ref()?.roots_pem.as_ref()?.as_bytes()).err()?;
        Some(at.key("upstream").index(index).key("tls").error(format!("roots: {error}")))
    });
    let client_roots = site.client_certificates.as_ref().and_then(|table| {
        let error = ClientRoots::from_pem(table.roots_pem.as_ref()?).err()?;
        Some(at.key("client_certificates").error(format!("roots: {error}")))
    });
    invalid.chain(client_roots).collect()
}

/// Checks the files of certificates as the node will read them.
fn check_certificates(path: &Path, role: &AnyRole, sources: &Sources) -> Result<(), Violations> {
    let (files, tls) = match role {
        AnyRole::Edge(edge) => (edge.certificate.as_slice(), edge.tls.as_ref()),
        AnyRole::Front(front) => (front.certificate.as_slice(), front.tls.as_ref()),
        AnyRole::Origin(_) | AnyRole::Control(_) => return Ok(()),
    };
    let file = path.display().to_string();
    let now = sys::wall();
    let key_path = KeyPath::root(&file).key("certificate");
    let invalid =
        files.iter().enumerate().filter_map(|(index, CertificateFiles { chain, key })| {
            let usable = Certificate::from_files(chain, key);
            let usable = usable.and_then(|certificate| {
                let in_chain =
                    |error| TlsError::File { path: chain.clone(), source: Box::new(error) };
                certificate.check_validity(now).map_err(in_chain)
            });
            Some(sources.relocate(key_path.index(index).error(usable.err()?.to_string())))
        });
    let expired_ca = tls.and_then(|tls| {
        let local = LocalCa::read(tls.local_authority.as_deref()?, sys::wall).ok()?;
        let rule = local.check_expiry(now).err()?.to_string();
        Some(KeyPath::root(&file).key("tls").key("local_authority").error(rule))
    });
    Violations::check_empty(invalid.chain(expired_ca).collect())
}

fn name_node(role: &AnyRole) -> String {
    match role {
        AnyRole::Edge(edge) => edge.name.to_string(),
        AnyRole::Origin(origin) => origin.name.to_string(),
        AnyRole::Control(control) => control.name.to_string(),
        AnyRole::Front(front) => front.name.to_string(),
    }
}

fn to_findings<'v>(
    violations: impl IntoIterator<Item = &'v Violation>,
) -> impl Iterator<Item = Finding> {
    violations.into_iter().map(|violation| Finding {
        file: violation.file.clone(),
        key: violation.key.clone(),
        value: violation.value.clone(),
        rule: violation.rule.clone(),
        line: violation.line,
        text: violation.to_string(),
    })
}

fn format_report(checked: &CheckReport) -> String {
    let mut lines: Vec<String> =
        checked.warnings.iter().map(|warning| format!("warning: {}", warning.text)).collect();
    for file in &checked.files {
        if let (Some(role), Some(name)) = (file.role, &file.name) {
            let result = match file.warnings {
                0 => "ok".to_owned(),
                1 => "ok with 1 warning".to_owned(),
                count => format!("ok with {count} warnings"),
            };
            lines.push(format!("{}: {result} ({role} {name})", file.file.display()));
            lines.extend(file.tables.iter().chain(&file.secrets).map(|text| format!("  {text}")));
        }
    }
    lines.extend(checked.violations.iter().map(|violation| violation.text.clone()));
    lines.join("\n")
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::PermissionsExt;
    use std::time::Duration;

    use meridian_control_node::sys;
    use meridian_control_tls::authority::{Authority, Scope};

    use super::{SiteFiles, check_files, format_report};

    const ORIGIN: &str = "name = \"origin-1\"\nregion = \"fra\"\nlisten = \"127.0.0.1:8083\"\n\
                          admin = \"127.0.0.1:8084\"\n[content]\nsample = true\n";

    #[test]
    fn reports_violations_in_and_between_files() {
        let dir = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = dir.path().join(name);
            fs::write(&path, text).unwrap();
            path
        };
        let good = file("good.toml", ORIGIN);
        let twice = file("twice.toml", ORIGIN);
        let bad = file("bad.toml", &ORIGIN.replace("8083", "99999").replace("region", "regoin"));

        let alone = check_files(std::slice::from_ref(&good), SiteFiles::Read);
        assert!(
            alone.ok && format_report(&alone).ends_with("good.toml: ok (origin origin-1)"),
            "{}",
            format_report(&alone)
        );

        let all = check_files(&[good, twice, bad], SiteFiles::Read);
        assert!(!all.ok);
        let rules: Vec<&str> = all.violations.iter().map(|found| found.text.as_str()).collect();
        assert!(rules.iter().any(|rule| rule.contains("regoin")), "{rules:?}");
        assert!(rules.iter().any(|rule| rule.contains("99999")), "{rules:?}");
        assert!(rules.last().unwrap().contains("already the name of the node in"), "{rules:?}");
    }

    #[test]
    fn names_certificates_that_cannot_be_used() {
        let dir = tempfile::tempdir().unwrap();
        let names = [("missing", "missing"), ("old", "old"), ("now", "old"), ("now", "now")];
        let files = names.map(|(chain, key)| {
            format!("[[certificate]]\nchain = \"{chain}.pem\"\nkey = \"{key}.key\"\n")
        });
        let text = "name = \"fra-1\"\nregion = \"fra\"\nlisten = \"127.0.0.1:1\"\n\
                    admin = \"127.0.0.1:2\"\n[tls]\nlisten = \"127.0.0.1:3\"\n";
        let edge = dir.path().join("edge.toml");
        fs::write(&edge, format!("{text}{}", files.concat())).unwrap();
        let day = Duration::from_hours(24);
        for (name, made) in [("old", sys::wall() - day * 2), ("now", sys::wall())] {
            let authority = Authority::new("test", Scope::Everything, made).unwrap();
            let identity = authority.issue(&["shop.example"], day, made).unwrap();
            fs::write(dir.path().join(format!("{name}.pem")), identity.chain).unwrap();
            let key = dir.path().join(format!("{name}.key"));
            fs::write(&key, identity.key).unwrap();
            fs::set_permissions(&key, fs::Permissions::from_mode(0o600)).unwrap();
        }
        let checked = check_files(&[edge], SiteFiles::Read);
        let found: Vec<&str> = checked.violations.iter().map(|one| one.rule.as_str()).collect();
        assert!(found[0].contains("cannot read") && found[0].contains("missing.pem"), "{found:?}");
        assert!(found[1].contains("old.pem: the certificate expired on"), "{found:?}");
        assert!(found[2].contains("old.key: the private key belongs to another"), "{found:?}");
        assert_eq!(found.len(), 3, "{found:?}");
    }

    #[test]
    fn names_the_included_file_of_a_warning_or_certificate() {
        let dir = tempfile::tempdir().unwrap();
        let (edge, included) = (dir.path().join("edge.toml"), dir.path().join("sites/a.toml"));
        let main = "name = 'e'\nregion = 'fra'\nlisten = '127.0.0.1:1'\nadmin = '127.0.0.1:2'\n\
                    tls = { listen = '127.0.0.1:3' }\ninclude = ['sites/*.toml']\n\
                    peers = { o = 'o:1', p = 'p:1' }\norigin = [{ name = 'o' }, { name = 'p' }]\n\
                    site = [{ name = 'main', default = true, origins = ['o'] }]";
        let site = "certificate = [{ chain = 'c.pem', key = 'k.pem' }]\n\
                    [[site]]\nname = 'a'\nhosts = ['a']\norigins = ['o', 'p']\n\
                    rule = [{ name = 'r', when = { path = ['/p/*'] }, origin = 'p' }]";
        fs::create_dir(dir.path().join("sites")).unwrap();
        fs::write(&edge, main).unwrap();
        fs::write(&included, site).unwrap();
        for (referenced, key) in
            [(SiteFiles::Skip, "site[0].origins[1]"), (SiteFiles::Read, "certificate[0]")]
        {
            let found = format_report(&check_files(std::slice::from_ref(&edge), referenced));
            assert!(found.contains(&format!("{}: {key}", included.display())), "{found}");
        }
    }

    #[test]
    fn says_what_it_understood_of_the_table_in_the_manual() {
        let page = include_str!("../../manual/guides/redirects.md");
        let table = page.split("```text\n").nth(1).unwrap().split("```").next().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let site = dir.path().join("site.toml");
        fs::write(&site, "origin = 'http://o'\nrule = [{ redirects_file = 'r.csv' }]").unwrap();
        fs::write(dir.path().join("r.csv"), table).unwrap();
        let report = format_report(&check_files(&[site], SiteFiles::Read));
        let summary = report.lines().last().unwrap();
        assert!(summary.contains("3 redirects") && page.contains(summary), "{report}");
    }

    #[test]
    fn says_what_it_understood_of_secrets() {
        let dir = tempfile::tempdir().unwrap();
        let site = dir.path().join("site.toml");
        let text = "origin = 's3://media'\ns3.key_file = 'key'\nclient_certificates.roots = 'ca'\n\
                    rule = [{ name = 'staff', basic_auth.htpasswd_file = 'users' }]";
        let ca = Authority::new("test", Scope::Everything, sys::wall()).unwrap().certificate;
        let user = format!("anna:$5$salt${}", "x".repeat(43));
        let files = [("key", "ID:hidden"), ("ca", &ca.repeat(2)), ("users", &user)];
        fs::write(&site, text).unwrap();
        for (name, content) in files {
            fs::write(dir.path().join(name), content).unwrap();
        }
        let report = format_report(&check_files(&[site], SiteFiles::Read));
        let endings = [
            "s3: an access key ID of 2 characters, a secret of 6, no session token",
            "client_certificates: 2 certificates",
            "rule staff: 1 user: 1 SHA-crypt",
        ];
        for ending in endings {
            assert!(report.lines().any(|line| line.ends_with(ending)), "{report}");
        }
    }

    #[test]
    fn a_missing_file_is_a_violation() {
        let checked = check_files(&["/no/such/file.toml".into()], SiteFiles::Read);
        assert!(
            format_report(&checked).contains("/no/such/file.toml: cannot be read"),
            "{}",
            format_report(&checked)
        );
    }
}
