//! Runs the check of `meridian status --check` for the console.

use std::path::PathBuf;

use meridian_console::problems::CheckResult;
use meridian_control_node::boxed::BoxFuture;
use meridian_control_wire::node_problem::{NodeProblem, STATUS_UNKNOWN};

use crate::cli::target::TargetArgs;
use crate::commands::status::control_plane::select_replica;
use crate::commands::status::summary::to_check_result;
use crate::commands::status::{Caller, collect_cluster};
use crate::error::{CommandError, error_chain};
use crate::target::Target;

/// Checks the cluster in `dir`, or else behind the best of `controls`: one with a quorum, or at
/// least one that answers.
pub(crate) fn check_cluster(
    dir: Option<PathBuf>,
    controls: Vec<String>,
) -> BoxFuture<'static, CheckResult> {
    Box::pin(async move {
        let mut controls = controls.into_iter();
        let mut best = check_through(dir.clone(), controls.next()).await;
        for control in controls {
            if best.1.has_quorum {
                break;
            }
            let next = check_through(dir.clone(), Some(control)).await;
            if next.1.has_quorum || !best.0 {
                best = next;
            }
        }
        best.1
    })
}

/// Whether a replica has answered, and the result.
async fn check_through(dir: Option<PathBuf>, control: Option<String>) -> (bool, CheckResult) {
    let args = TargetArgs { dir, control, json: false };
    let status = async { collect_cluster(&Target::find(&args)?, &args, Caller::Console).await };
    let status: Result<_, CommandError> = status.await;
    match status {
        Ok(status) => {
            let has_answered = select_replica(&status.nodes).is_some();
            (has_answered, to_check_result(&status.nodes, &status.problems))
        }
        Err(error) => {
            let problem = NodeProblem::new(STATUS_UNKNOWN, "", error_chain(&error));
            let problems = vec![("the cluster".to_owned(), problem)];
            (false, CheckResult { problems, ..CheckResult::default() })
        }
    }
}
