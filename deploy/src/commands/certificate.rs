//! `meridian certificate`: lists and renews the ACME certificates of a cluster.

use std::time::Duration;

use meridian_control_node::sys;
use meridian_control_wire::replica_status::{CertificateStatus, ReplicaStatus};
use meridian_report::client::Client;
use meridian_report::client::error::ClientError;
use meridian_support::args::TargetArgs;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, write_result};
use meridian_support::retry::retry_call;
use meridian_support::runtime::runtime;
use meridian_support::target::Target;
use serde_json::json;
use tokio::time::sleep;

use crate::cli::certificate::{CertificateArgs, CertificateCommand, RenewArgs};
use crate::commands::status::certificates::format_acme;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn run_certificate(args: &CertificateArgs) -> Result<(), CommandError> {
    runtime(1)?.block_on(async {
        match &args.command {
            CertificateCommand::List(target) => list_certificates(target).await,
            CertificateCommand::Renew(args) => renew_certificate(args).await,
        }
    })
}

/// The certificates as one replica has them, so that it needs no quorum.
async fn fetch_certificates(control: &Client) -> Result<Vec<CertificateStatus>, ClientError> {
    Ok(control.get::<ReplicaStatus>("/v1/status").await?.certificates)
}

async fn list_certificates(args: &TargetArgs) -> Result<(), CommandError> {
    let certificates = fetch_certificates(&Target::discover(args)?.control).await?;
    write_result(&json!({ "certificates": certificates }), Format::from_flag(args.json), |_| {
        if certificates.is_empty() {
            return "no certificates: they need [acme], and a site with certificate = \"acme\""
                .to_owned();
        }
        format_acme(&certificates, true).trim().to_owned()
    })
}

async fn renew_certificate(args: &RenewArgs) -> Result<(), CommandError> {
    let control = Target::find(&args.target)?.control;
    let name = args.name.as_str();
    let path = format!("/v1/certificates/{name}/renew");
    let started: CertificateStatus =
        retry_call(async || control.post(&path, &json!({})).await).await?;
    let deadline = sys::now() + args.timeout.get();
    let mut has_seen_order = false;
    let ended = loop {
        sleep(POLL_INTERVAL).await;
        let all = retry_call(async || fetch_certificates(&control).await).await?;
        let current = all.into_iter().find(|certificate| certificate.site == name);
        let current = current.ok_or_else(|| CommandError::Failed(format!("{name} was removed")))?;
        // A follower may not have the order yet.
        has_seen_order |= current.ordering || current.last_order > started.last_order;
        if has_seen_order && !current.ordering && current.next.is_some() {
            break current;
        }
        if sys::now() >= deadline {
            return Err(CommandError::Failed(format!(
                "the order for {name} is still running after {}: see `meridian certificate list`",
                args.timeout
            )));
        }
    };
    write_result(&ended, Format::from_flag(args.target.json), |ended| {
        format_acme(std::slice::from_ref(ended), true).trim().to_owned()
    })?;
    match ended.failure {
        Some(_) => Err(CommandError::Failed(format!("the order for {name} has failed"))),
        None => Ok(()),
    }
}
