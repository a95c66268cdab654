//! `meridian invite`: creates the token with which a node joins the cluster.

use std::num::{NonZeroU16, NonZeroU32};

use meridian_config::units::{HumanDuration, Region};
use meridian_control_wire::join::{InviteRequest, InviteResponse, JoinRole};
use meridian_report::text::quote_word;
use meridian_support::error::CommandError;
use meridian_support::output::{Format, print_notice, write_result};
use meridian_support::retry::retry_call;
use meridian_support::runtime::runtime;
use meridian_support::target::Target;

use crate::cli::join::InviteArgs;

/// Creates an invitation, and prints the `meridian join` command. Everything else goes to standard
/// error, so the output can be piped to `ssh`.
pub(crate) fn invite_node(args: &InviteArgs) -> Result<(), CommandError> {
    let valid_seconds = count_valid_seconds(args.expires)?;
    let region = args.region.clone();
    let name = args.name.clone();
    let request = InviteRequest {
        role: args.role,
        region,
        name,
        uses: args.uses,
        valid_seconds,
        shield: args.shield,
    };
    let invited = create_invitation(&Target::find(&args.target)?, &request)?;
    write_result(
        &invited,
        Format::from_flag(args.target.json),
        |InviteResponse { id, url, token, expires }| {
            print_notice(&format!(
                "{id} is valid until {expires} (uses: {}). Run this on the new host:",
                args.uses
            ));
            format!(
                "echo {} | meridian join {} --token-file - --run",
                quote_word(token.expose()),
                quote_word(url)
            )
        },
    )
}

pub(crate) fn count_valid_seconds(expires: HumanDuration) -> Result<NonZeroU32, CommandError> {
    NonZeroU32::new(expires.get().as_secs().try_into().unwrap_or(u32::MAX))
        .ok_or_else(|| CommandError::Usage("--expires must be at least 1s".to_owned()))
}

/// An invitation for one node.
pub(crate) fn build_request(
    role: JoinRole,
    region: &Region,
    valid_seconds: NonZeroU32,
) -> InviteRequest {
    let region = region.clone();
    InviteRequest { role, region, name: None, uses: NonZeroU16::MIN, valid_seconds, shield: false }
}

pub(crate) fn create_invitation(
    target: &Target,
    request: &InviteRequest,
) -> Result<InviteResponse, CommandError> {
    let call = async || target.control.post("/v1/invitations", request).await;
    Ok(runtime(1)?.block_on(retry_call(call))?)
}
