//! Turns the arguments of `meridian purge` into purges within the limits of the API.

use std::ffi::OsStr;
use std::path::Path;

use meridian_control_wire::purge::PurgeSpec;
use meridian_control_wire::selector::{MAX_SELECTORS, MAX_TEXT, Selector};
use meridian_control_wire::typed_selector::{SelectorKind, is_web_extension, read_typed_selector};
use meridian_support::error::CommandError;
use meridian_support::output::print_notice;
use meridian_support::url_list::read_pages;

use crate::cli::purge::PurgeRequestArgs;

/// Reads and checks all selectors, so that an invalid one stops the command before the first purge.
pub(super) async fn read_batches(args: &PurgeRequestArgs) -> Result<Vec<PurgeSpec>, CommandError> {
    if let Some(name) = args.paths.iter().find(|text| may_be_list(Path::new(text))) {
        return Err(CommandError::Usage(format!(
            "{name} may be a list: write --list {name} to purge the URLs in that file, or \
             --url {name} to purge it as a URL"
        )));
    }
    let listed = match &args.list {
        Some(file) => read_list(file).await?,
        None => Vec::new(),
    };
    let all = Vec::from_iter(args.all.then(String::new));
    let options = [
        (SelectorKind::All, &all),
        (SelectorKind::Url, &args.paths),
        (SelectorKind::Url, &args.urls),
        (SelectorKind::Url, &listed),
        (SelectorKind::Prefix, &args.prefixes),
        (SelectorKind::Tag, &args.tags),
        (SelectorKind::Host, &args.hosts),
    ];
    let mut arguments = Vec::new();
    for (kind, texts) in options {
        for text in texts {
            let typed = read_typed_selector(kind, text).map_err(CommandError::Usage)?;
            typed.note.iter().for_each(|note| print_notice(note));
            arguments.push(typed.selectors);
        }
    }
    let batches = split_batches(arguments).into_iter();
    let batches: Vec<_> = batches.map(|selectors| build_purge(args, selectors)).collect();
    batches.iter().try_for_each(PurgeSpec::check).map_err(CommandError::Usage)?;
    Ok(batches)
}

fn build_purge(args: &PurgeRequestArgs, selectors: Vec<Selector>) -> PurgeSpec {
    let PurgeRequestArgs { soft, except_immutable, .. } = *args;
    PurgeSpec { selectors, soft, except_immutable, site: args.site.clone() }
}

/// Whether an argument may name a list of URLs rather than a page. A local `index.html` does not:
/// people purge from within their web root.
fn may_be_list(path: &Path) -> bool {
    let extension =
        path.extension().and_then(OsStr::to_str).unwrap_or_default().to_ascii_lowercase();
    let exists = path.metadata().is_ok_and(|found| !found.is_dir());
    if ["txt", "csv"].contains(&extension.as_str()) {
        return exists || path.file_name() == Some(path.as_os_str()) || path.starts_with(".");
    }
    exists && !is_web_extension(&extension)
}

async fn read_list(file: &Path) -> Result<Vec<String>, CommandError> {
    let urls = read_pages(&file.to_string_lossy(), None).await?;
    Ok(urls.into_iter().map(|listed| listed.url).collect())
}

/// Fills batches in order. The selectors of one argument stay together.
fn split_batches(arguments: Vec<Vec<Selector>>) -> Vec<Vec<Selector>> {
    let mut batches = Vec::new();
    let mut batch = Vec::new();
    let mut batch_text = 0;
    for selectors in arguments {
        let text: usize = selectors.iter().map(Selector::text_len).sum();
        if batch.len() + selectors.len() > MAX_SELECTORS || batch_text + text > MAX_TEXT {
            batches.push(std::mem::take(&mut batch));
            batch_text = 0;
        }
        batch.extend(selectors);
        batch_text += text;
    }
    batches.push(batch);
    batches
}

/// All batches as one purge, for the report.
pub(super) fn join_batches(args: &PurgeRequestArgs, batches: &[PurgeSpec]) -> PurgeSpec {
    build_purge(args, batches.iter().flat_map(|batch| batch.selectors.clone()).collect())
}

#[cfg(test)]
mod tests {
    use meridian_control_wire::selector::{MAX_TARGET, Selector};

    use super::split_batches;

    #[test]
    fn batches_stay_within_both_limits_and_split_no_argument() {
        let sizes = |arguments| split_batches(arguments).iter().map(Vec::len).collect::<Vec<_>>();
        let url = |length| Selector::Url("/".repeat(length));
        assert_eq!(sizes(vec![vec![url(1)]; 1_000]), [1_000]);
        assert_eq!(sizes(vec![vec![url(1)]; 2_001]), [1_000, 1_000, 1]);
        assert_eq!(sizes(vec![vec![url(MAX_TARGET)]; 129]), [64, 64, 1]);
        assert_eq!(sizes([vec![vec![url(1)]; 999], vec![vec![url(1); 2]]].concat()), [999, 2]);
    }
}
