//! `meridian backup`: saves the control plane in a human-readable file.
//!
//! - [`format`](mod@format) the content of the file

pub(crate) mod format;

use http::StatusCode;
use meridian_config::atomic_file::{OWNER_ONLY, write_atomically};
use meridian_control_tls::site_tls::CERT_PREFIX;
use meridian_control_wire::join::ClusterBackup;
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::error::{CommandError, error_chain};
use meridian_support::output::{Format, print_notice, write_result, write_text};
use meridian_support::runtime::runtime;
use meridian_support::target::Target;
use serde_json::json;

use crate::cli::backup::BackupArgs;
use crate::commands::backup::format::{Backup, file_error};

/// Writes a backup of the control plane to a file.
pub(crate) fn backup(args: &BackupArgs) -> Result<(), CommandError> {
    let control = Target::discover(&args.target)?.control;
    let runtime = runtime(1)?;
    let mut backup = runtime.block_on(Backup::from_control(&control))?;
    backup.cluster = runtime.block_on(fetch_cluster(&control))?;
    if args.file.as_os_str() == "-" {
        return write_text(&backup.format());
    }
    let values = backup.registers().len();
    let certificates =
        backup.certificates.keys().filter(|key| key.starts_with(CERT_PREFIX)).count();
    let regions = backup.drained.len();
    let has_cluster = backup.cluster.is_some();
    let summary = json!({
        "file": args.file,
        "registers": values,
        "drained": backup.drained,
        "certificates": certificates,
        "cluster": has_cluster,
    });
    write_atomically(&args.file, backup.format().as_bytes(), OWNER_ONLY)
        .map_err(|error| file_error(&args.file, &format!("cannot be written: {error}")))?;
    write_result(&summary, Format::from_flag(args.target.json), |_| {
        let file = args.file.display();
        let mut text = format!(
            "wrote {file}. Configuration values: {values}, drained regions: {regions}, \
             certificates: {certificates}\nTo restore them: meridian restore {file}"
        );
        if has_cluster {
            text.push_str(&format!(
                "\nIf all replicas are lost: meridian init ADDRESS --restore {file} \
                 --encryption-key-file KEY\nKeep a copy of secrets/encryption-key, apart from the \
                 backup: together they control the cluster."
            ));
        }
        text
    })
}

/// The encrypted identity of a cluster from `meridian init`; `None` for any other cluster.
async fn fetch_cluster(control: &Client) -> Result<Option<String>, ClientError> {
    match control.get("/v1/cluster-backup").await {
        Ok(ClusterBackup { encrypted }) => Ok(Some(encrypted)),
        Err(ClientError::Rejected { status: StatusCode::NOT_IMPLEMENTED, .. }) => Ok(None),
        // A token with fewer scopes, as existing scripts have, still backs up the rest.
        Err(
            error @ ClientError::Rejected {
                status: StatusCode::FORBIDDEN | StatusCode::UNPROCESSABLE_ENTITY,
                ..
            },
        ) => {
            let reason = error_chain(&error);
            print_notice(&format!("the backup has no CA, tokens and nodes: {reason}"));
            Ok(None)
        }
        Err(error) => Err(error),
    }
}
