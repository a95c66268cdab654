//! Arguments that describe a site's visitors.

use std::path::PathBuf;

use clap::Args;

/// A recorded visit, and further request headers.
#[derive(Debug, Args)]
pub(crate) struct VisitArgs {
    /// Use the requests in this HAR file of a browser or of `tune --save-visit`, without their
    /// credentials; repeat it for several kinds of visitors
    #[arg(long = "visit", value_name = "FILE")]
    pub(crate) visits: Vec<PathBuf>,
    /// A request header, such as `Accept-Language: de`; repeatable
    #[arg(long = "header", value_name = "HEADER")]
    pub(crate) headers: Vec<String>,
}
