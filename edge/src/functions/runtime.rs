//! The interface to the function runtime, so that tests can use a fake without processes.

use std::sync::Arc;

use meridian_edge_function::call::{Call, Code, Host, Later, Outcome, ScriptError};
use meridian_edge_function::pool::Functions;

/// Requests that functions may make for one client's request.
pub(crate) const MAX_FETCHES: u32 = 8;

pub(crate) trait Runtime: Send + Sync {
    /// Loads the code.
    fn check<'a>(&'a self, code: &'a Arc<Code>) -> Later<'a, Result<(), ScriptError>>;

    /// Runs the code for a request.
    fn call<'a>(
        &'a self,
        code: &'a Arc<Code>,
        call: Call,
        host: Arc<dyn Host>,
    ) -> Later<'a, Outcome>;
}

impl Runtime for Functions {
    fn check<'a>(&'a self, code: &'a Arc<Code>) -> Later<'a, Result<(), ScriptError>> {
        Box::pin(Self::check(self, code))
    }

    fn call<'a>(
        &'a self,
        code: &'a Arc<Code>,
        call: Call,
        host: Arc<dyn Host>,
    ) -> Later<'a, Outcome> {
        Box::pin(Self::call(self, code, call, host))
    }
}
