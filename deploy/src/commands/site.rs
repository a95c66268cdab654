//! `meridian site`: adds, shows and removes the sites of the control plane, and tests site files.

mod confirm;
mod history;
pub(crate) mod preview;
mod rollout;
mod site_file;
pub(crate) mod test;
mod trial;

use std::path::Path;

use meridian_config::edge::Site;
use meridian_config::edge::site_json::{site_from_json, without_defaults};
use meridian_config::load::parse_site;
use meridian_config::shared::Scope;
use meridian_config::tls::CertificateSource;
use meridian_config::units::SiteName;
use meridian_control_wire::site_change::{HOME_PREFIX, SiteInFile};
use meridian_edge::fingerprint::ALL_PATHS;
use meridian_report::sites::confirm::NotApplied;
use meridian_report::sites::home::{list_file_sites, read_home};
use meridian_report::sites::remove::{self, Removal};
use meridian_report::sites::secrets::Secrets;
use meridian_report::sites::{self, Source, is_same_site};
use meridian_support::args::TargetArgs;
use meridian_support::error::CommandError;
use meridian_support::numbers::format_count;
use meridian_support::output::{Format, print_notice, write_content, write_result};
use meridian_support::purging::purge_paths;
use meridian_support::registers::{fetch_ap_etag, fetch_value, write_register};
use meridian_support::retry::retry_call;
use meridian_support::running_site::find_running_site;
use meridian_support::runtime::runtime;
use meridian_support::site_check::check_site;
use meridian_support::site_home::{Home, connect_edges, wait_for_nodes};
use meridian_support::site_loss::check_change;
use meridian_support::table::Table;
use meridian_support::target::Target;
use serde::Serialize;
use serde_json::{Value, json};

use crate::cli::site::{
    SiteAddArgs, SiteArgs, SiteCommand, SiteEndArgs, SiteMoveArgs, SiteNameArgs, SitePutArgs,
    SiteWriteArgs,
};
use crate::commands::site::confirm::{begin_confirmation, check_confirmed, connect_for_write};
use crate::commands::site::preview::{add_purge, describe_preview, select_purpose};
use crate::commands::site::site_file::{LoadedSite, export_site, format_key, read_site};

/// Runs the command.
pub(crate) fn run_site(args: &SiteArgs) -> Result<(), CommandError> {
    runtime(1)?.block_on(async {
        match &args.command {
            SiteCommand::Add(args) => add_site(args).await,
            SiteCommand::List(args) => list_sites(args).await,
            SiteCommand::Get(args) => print_site(args).await,
            SiteCommand::Put(args) if args.home.is_some() => put_site_at_start(args).await,
            SiteCommand::Put(args) => put_site(args).await,
            SiteCommand::Move(args) => move_site(args).await,
            SiteCommand::Remove(args) => remove_site(args).await,
            SiteCommand::History(args) => history::print_history(args).await,
            SiteCommand::Diff(args) => history::print_diff(args).await,
            SiteCommand::Rollback(args) => history::roll_back(args).await,
            SiteCommand::Status(args) => rollout::print_status(args).await,
            SiteCommand::Promote(args) => rollout::promote_rollout(args).await,
            SiteCommand::Abort(args) => rollout::abort_rollout(args).await,
            SiteCommand::Test(args) => test::run_tests(args).await,
            SiteCommand::Try(args) => {
                trial::try_site(args, read_site(&args.name, &args.file)?).await
            }
        }
    })
}

async fn add_site(args: &SiteAddArgs) -> Result<(), CommandError> {
    let SiteAddArgs { name, hosts, origins, write } = args;
    let text = toml::to_string(&json!({"name": name, "hosts": hosts, "origins": origins}));
    let text = text.map_err(|error| CommandError::Failed(error.to_string()))?;
    let site = parse_site(&text, Path::new("the command line"))?.site;
    let target = Target::find(&write.target)?;
    let key = format_key(name);
    if find_site(&target, &key).await?.is_some() {
        Home::check(&target, &key).await?;
        return Err(CommandError::Failed(format!(
            "site {name} exists: `meridian site put` replaces it"
        )));
    }
    write_site(&target, None, &site, without_defaults(&site), write, PutOptions::default()).await
}

/// Copies a site from the files of the edges to the control plane.
async fn move_site(args: &SiteMoveArgs) -> Result<(), CommandError> {
    let target = Target::find(&args.write.target)?;
    let name = &args.name;
    let key = format_key(name);
    if let Some(Value::String(file)) = read_home(&target.control, name.as_str()).await? {
        write_home(&target, name, &json!(false)).await?;
        return write_result(
            &json!({"site": name}),
            Format::from_flag(args.write.target.json),
            |_| {
                format!(
                    "site {name} now lives in the control plane: remove the command that applies {file}"
                )
            },
        );
    }
    if fetch_value(&target.control, &key).await?.is_some() {
        return Err(CommandError::Failed(format!(
            "site {name} is in the control plane already. To move it to a file, write the output of \
             `meridian site get {name}` there, reload, and run `meridian site remove {name}`"
        )));
    }
    let mut copies =
        list_file_sites(&connect_edges(&target).await, name.as_str()).await.into_iter();
    let Some((edge, SiteInFile { value, is_initial, .. })) = copies.next() else {
        return Err(CommandError::Failed(format!("no edge reports a site {name} in its files")));
    };
    if let Some((other, _)) = copies.find(|(_, copy)| !is_same_site(&copy.value, &value)) {
        return Err(CommandError::Failed(format!(
            "site {name} differs between the files of {edge} and {other}: make them the same first"
        )));
    }
    let mut masked = value.clone();
    Secrets::extract_encrypted(&mut masked);
    let site = site_from_json(name.as_str(), &masked)?;
    reject_function_file(&site, &key)?;
    write_site(&target, None, &site, value, &args.write, PutOptions::default()).await?;
    if !is_initial {
        print_notice(&format!(
            "now delete site {name} from the files and reload, or start `meridian up` with its \
             origin in place of the file. Until then, `meridian status` reports the unused copy"
        ));
    }
    Ok(())
}

fn reject_function_file(site: &Site, source: &str) -> Result<(), CommandError> {
    if site.function.as_ref().is_none_or(|function| function.file.is_none()) {
        return Ok(());
    }
    let rule =
        "the control plane stores no files: remove the key, and use `meridian function deploy`";
    Err(CommandError::Usage(format!("{source}: function.file: {rule}")))
}

/// `site put --home` starts together with the nodes, and nobody is there to repeat it.
async fn put_site_at_start(args: &SitePutArgs) -> Result<(), CommandError> {
    let target = Target::find(&args.write.target)?;
    wait_for_nodes(&target, &args.name, args.write.timeout.get()).await;
    let put = async || match Box::pin(put_site(args)).await {
        Err(CommandError::Client(error)) => Err(error),
        outcome => Ok(outcome),
    };
    retry_call(put).await?
}

async fn put_site(args: &SitePutArgs) -> Result<(), CommandError> {
    let mut loaded = read_site(&args.name, &args.file)?;
    reject_function_file(&loaded.site, &args.file.display().to_string())?;
    let target = Target::find(&args.write.target)?;
    loaded.adapt_to_target(&target).await?;
    let LoadedSite { site, value, .. } = loaded;
    let key = format_key(&args.name);
    warn_if_acme_ends(&target, &site).await;
    if args.dry_run {
        return preview::print_preview(&target, args, &value).await;
    }
    let mut home = None;
    match (&args.home, read_home(&target.control, args.name.as_str()).await?) {
        (Some(_), Some(Value::String(_))) => {}
        (Some(file), Some(_moved)) => {
            return Err(CommandError::Failed(format!(
                "site {0} has moved from {file} to the control plane: remove this command. To use \
             the file again, run `meridian site remove {0}` first",
                args.name
            )));
        }
        _ => home = Some(Home::check(&target, &key).await?),
    }
    if !args.force {
        check_change(&target, &key, Some(&value), args.purge).await?;
    }
    let options = PutOptions { purge: args.purge, force: args.force, file: args.home.as_deref() };
    if !args.stages.is_empty() {
        let purpose = select_purpose(args.force);
        let preview = check_site(&target, args.name.as_str(), &value, purpose).await?;
        print_notice(&describe_preview(&preview, "drops"));
        prepare_home(&target, home.as_ref(), &args.name, &value, options.file).await?;
        return rollout::start_rollout(&target, args, value).await;
    }
    write_site(&target, home.as_ref(), &site, value, &args.write, options).await
}

/// The options that only `site put` has.
#[derive(Clone, Copy, Default)]
struct PutOptions<'o> {
    purge: bool,
    force: bool,
    /// That of `--home`.
    file: Option<&'o str>,
}

/// Writes the registers that precede `value`. Call it after the last check.
async fn prepare_home(
    target: &Target,
    home: Option<&Home<'_>>,
    name: &SiteName,
    value: &Value,
    file: Option<&str>,
) -> Result<(), CommandError> {
    if let Some(file) = file {
        write_home(target, name, &json!(file)).await?;
    }
    if let Some(home) = home {
        home.store_initial(value).await?;
    }
    Ok(())
}

async fn write_home(target: &Target, name: &SiteName, home: &Value) -> Result<(), CommandError> {
    let key = format!("{HOME_PREFIX}{name}");
    let etag = fetch_ap_etag(&target.control, &key).await?;
    write_register(&target.control, &key, home, etag.as_deref()).await.map(drop)
}

/// A file that omits `certificate` ends the renewals, which is easy to overlook.
async fn warn_if_acme_ends(target: &Target, site: &Site) {
    if site.certificate != CertificateSource::Acme
        && let Ok(Some((stored, _))) = fetch_value(&target.control, &format_key(&site.name)).await
        && stored.get("certificate").is_some_and(|source| source == "acme")
    {
        print_notice(&format!(
            "warning: without certificate = \"acme\", the certificate of site {} is no longer renewed",
            site.name
        ));
    }
}

/// Writes `site` as `value`, and waits until every edge uses it.
async fn write_site(
    target: &Target,
    home: Option<&Home<'_>>,
    site: &Site,
    value: Value,
    args: &SiteWriteArgs,
    options: PutOptions<'_>,
) -> Result<(), CommandError> {
    let PutOptions { purge, force, file } = options;
    let key = format_key(&site.name);
    let before = fetch_value(&target.control, &key).await?.map(|(before, _)| before);
    // Together, so that a hung edge costs one wait.
    let (confirmation, mut preview) = tokio::try_join!(
        begin_confirmation(target, &site.name),
        check_site(target, site.name.as_str(), &value, select_purpose(force))
    )?;
    prepare_home(target, home, &site.name, &value, file).await?;
    let etag = fetch_ap_etag(&target.control, &key).await?;
    write_register(&connect_for_write(target, args), &key, &value, etag.as_deref()).await?;
    let edges = check_confirmed(&site.name, confirmation.wait(&value, args.timeout.get()).await)?;
    if purge {
        add_purge(&mut preview);
        purge_paths(target, site, &[ALL_PATHS.to_owned()], false, args.timeout)
            .await
            .inspect_err(|_| print_notice(&format!("site {} is saved", site.name)))?;
    } else if preview.dropped.is_empty()
        && before.is_some_and(|before| list_upstream_urls(&before) != list_upstream_urls(&value))
    {
        print_notice("responses from the earlier upstreams stay cached; --purge removes them");
    }
    let result = json!({
        "site": site.name,
        "edges": edges,
        "purged": purge,
        "dropped": preview.dropped,
        "unknown": preview.unknown,
    });
    write_result(&result, Format::from_flag(args.target.json), |_| {
        if edges.is_empty() {
            return format!("site {} is saved; no edge has confirmed it", site.name);
        }
        let edges = format_count(edges.len() as u64, "edge");
        format!(
            "site {} is in use at {edges}\n{}",
            site.name,
            describe_preview(&preview, "dropped")
        )
    })
}

fn list_upstream_urls(site: &Value) -> Vec<&str> {
    let upstreams = site.get("upstream").and_then(Value::as_array).into_iter().flatten();
    upstreams.filter_map(|upstream| upstream.get("url")?.as_str()).collect()
}

/// The site from the control plane or, failing that, from an edge's configuration file, with the
/// name of that edge.
async fn find_site(
    target: &Target,
    key: &str,
) -> Result<Option<(Value, Option<String>)>, CommandError> {
    if let Some((site, _etag)) = fetch_value(&target.control, key).await? {
        return Ok(Some((site, None)));
    }
    Ok(find_running_site(target, key, false).await?.map(|(edge, site)| (site, Some(edge))))
}

async fn print_site(args: &SiteNameArgs) -> Result<(), CommandError> {
    let target = Target::discover(&args.target)?;
    let found = find_site(&target, &format_key(&args.name)).await?;
    let (site, edge) =
        found.ok_or_else(|| CommandError::Failed(format!("there is no site {}", args.name)))?;
    if let Some(edge) = edge {
        print_notice(&format!("from the configuration file of {edge}"));
    }
    let site = expand_preset(&args.name, site);
    let text = export_site(&args.name, &site, &target)?;
    if args.target.json {
        return write_result(&site, Format::Json, |_| String::new());
    }
    write_content(text.trim_end())
}

/// Expands the preset, because `config put` and the API store a site as written.
fn expand_preset(name: &SiteName, stored: Value) -> Value {
    let expanded = stored.get("preset").and_then(|_| site_from_json(name.as_str(), &stored).ok());
    expanded.map_or(stored, |site| without_defaults(&site))
}

async fn remove_site(args: &SiteEndArgs) -> Result<(), CommandError> {
    let target = Target::find(&args.target)?;
    let key = format_key(&args.name);
    let name = &args.name;
    let Some((_, etag)) = fetch_value(&target.control, &key).await? else {
        return Err(CommandError::Failed(match find_running_site(&target, &key, false).await? {
            Some((edge, _)) => {
                format!("site {name} is in the configuration file of {edge}: remove it there")
            }
            None => format!("there is no site {name}"),
        }));
    };
    if !args.force {
        check_change(&target, &key, None, false).await?;
    }
    let edges = connect_edges(&target).await;
    let Removal { is_in_file, confirmed } =
        remove::remove_site(&target.control, &edges, name.as_str(), etag.as_deref()).await?;
    match confirmed.failure {
        Some(NotApplied::Late { edge }) => {
            print_notice(&format!("{edge} has not applied the removal yet"));
        }
        Some(rejection) => {
            return Err(CommandError::Failed(format!(
                "site {name} is now that of the edges' files, but {rejection}"
            )));
        }
        None => {}
    }
    write_result(&json!({"removed": name}), Format::from_flag(args.target.json), |_| {
        if is_in_file {
            return format!("removed site {name} from the control plane; edges use their files");
        }
        format!("removed site {name}")
    })
}

/// One line of `meridian site list`.
#[derive(Debug, Serialize)]
struct ListedSite {
    name: String,
    hosts: Vec<String>,
    origins: Vec<String>,
    source: Source,
}

impl ListedSite {
    fn new(name: &str, site: &Value, source: Source) -> Self {
        let list = |keys: &[&str]| -> Vec<String> {
            let values = keys.iter().filter_map(|key| site.get(key));
            let entries = values.flat_map(|value| {
                value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
            });
            entries.filter_map(Value::as_str).map(str::to_owned).collect()
        };
        let mut hosts = list(&["hosts"]);
        hosts.extend((site.get("default") == Some(&Value::Bool(true))).then(|| "*".to_owned()));
        Self {
            name: name.to_owned(),
            hosts,
            origins: list(&["origin", "origins", "backup_origins"]),
            source,
        }
    }
}

async fn list_sites(args: &TargetArgs) -> Result<(), CommandError> {
    let target = Target::discover(args)?;
    let edges = target.list_visible_edges().await?;
    let readers = target.connect_edges(&edges, Scope::Read)?;
    let operators = target.connect_edges(&edges, Scope::Operate)?;
    let mut sites = Vec::new();
    for (name, (source, site)) in
        sites::list_sites(&target.control, &readers, &operators, usize::MAX).await?
    {
        if source == Source::File && site.is_null() {
            print_notice(&format!("cannot read the hosts and origins of site {name} from an edge"));
        }
        sites.push(ListedSite::new(&name, &site, source));
    }
    write_result(&json!({ "sites": sites }), Format::from_flag(args.json), |_| {
        let mut table = Table::default()
            .text_col("site")
            .text_col("hosts")
            .text_col("origins")
            .text_col("source");
        for ListedSite { name, hosts, origins, source } in &sites {
            let source = json!(source).as_str().unwrap_or_default().to_owned();
            table.add_row([name.clone(), hosts.join(" "), origins.join(" "), source]);
        }
        table.to_string()
    })
}
