//! The interface to the function runtime, so that tests can use a fake without processes.

use std::sync::Arc;

use meridian_edge_function::call::{
    CallOutcome, FunctionCode, FunctionRequest, Host, HostFuture, ScriptError,
};
use meridian_edge_function::pool::FunctionPool;

/// Max subrequests that functions may make per client request.
pub(crate) const MAX_FETCHES: u32 = 8;

pub trait Runtime: Send + Sync {
    /// Checks that the code loads.
    fn check<'a>(&'a self, code: &'a Arc<FunctionCode>) -> HostFuture<'a, Result<(), ScriptError>>;

    /// Runs the code for a request.
    fn call<'a>(
        &'a self,
        code: &'a Arc<FunctionCode>,
        call: FunctionRequest,
        host: Arc<dyn Host>,
    ) -> HostFuture<'a, CallOutcome>;
}

impl Runtime for FunctionPool {
    fn check<'a>(&'a self, code: &'a Arc<FunctionCode>) -> HostFuture<'a, Result<(), ScriptError>> {
        Box::pin(Self::check(self, code))
    }

    fn call<'a>(
        &'a self,
        code: &'a Arc<FunctionCode>,
        call: FunctionRequest,
        host: Arc<dyn Host>,
    ) -> HostFuture<'a, CallOutcome> {
        Box::pin(Self::call(self, code, call, host))
    }
}
