//! The interface between the lab and its experiments.

use std::collections::BTreeSet;
use std::pin::Pin;

use meridian_control_node::problem::{Code, Problem};
use meridian_report::view::ActiveFault;

use crate::lab::cluster::LabCluster;
use crate::lab::record::{Participant, Record, Step};
use crate::lab::undo::UndoAction;

pub(crate) type StepFuture<'a> = Pin<Box<dyn Future<Output = Result<(), Problem>> + Send + 'a>>;

pub(crate) trait Experiment: Send {
    /// The participants, in display order from left to right.
    fn participants(&self) -> Vec<Participant>;

    /// All steps, each marked with whether it is enabled now.
    fn steps(&self) -> Vec<Step>;

    /// The step to suggest, given the `completed` ones.
    fn next_step(&self, completed: &BTreeSet<String>) -> Option<String> {
        let mut steps = self.steps().into_iter();
        steps.find(|step| step.may && !completed.contains(&step.name)).map(|step| step.name)
    }

    fn show_initial_state<'a>(
        &'a mut self,
        cluster: &'a LabCluster,
        record: &'a Record,
    ) -> StepFuture<'a>;

    /// Runs `step`, which the caller has checked to be enabled.
    fn run_step<'a>(
        &'a mut self,
        cluster: &'a LabCluster,
        record: &'a Record,
        step: &'a str,
    ) -> StepFuture<'a>;

    /// Reverts its changes to the main cluster.
    fn undo<'a>(&'a mut self, cluster: &'a LabCluster) -> StepFuture<'a>;

    /// The faults that it has injected and not yet undone.
    fn active_faults(&self) -> Vec<ActiveFault> {
        Vec::new()
    }

    /// The actions equivalent to [`Self::undo`], saved for the next console in case this one is
    /// killed.
    fn undo_actions(&self) -> Vec<UndoAction> {
        Vec::new()
    }
}

pub(crate) fn unknown_step(step: &str) -> Problem {
    Problem::new(Code::Conflict, format!("{step:?} is no step now"))
}
