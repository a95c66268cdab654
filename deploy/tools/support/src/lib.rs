//! What commands share. No command is another's library, so code that two of them need belongs here.
//!
//! - The process: [`error`] exit codes · [`runtime`] · [`signals`] · [`telemetry`] the log of a node ·
//!   [`service_manager`] systemd · [`reachable`] addresses of listeners · [`debounce`] watched files
//! - Results: [`output`] · [`table`] · [`numbers`] · [`report_text`] · [`purge_text`] · [`outage_stages`]
//! - What a command addresses: [`args`] the options for it · [`target`] a cluster or an edge ·
//!   [`discovery`] and [`running_edges`] find one · [`cluster`] its description · [`topology`] and
//!   [`edges`] its nodes · [`served`] its content · [`console_key`] the key of its console
//! - Calls to it: [`retry`] · [`registers`] · [`purging`] · [`origin_outage`] whether its origin fails
//! - Sites: [`site_home`] where one is stored · [`running_site`] what edges run · [`local_site`] that
//!   of `up` · [`site_check`] and [`site_loss`] the effect of a change · [`site_steps`] how to make it
//! - The user's application: [`web_server`] its address · [`advice`] hints from its home page ·
//!   [`crawling`] · [`test_edge`] a private edge in front of it
//! - The user's files: [`url_list`] · [`visit`] a browser's recorded requests · [`function_module`]
//!   and [`function_names`] the code of a function
//! - Certificates: [`local_authority`] for `localhost` · [`node_certificates`] for nodes

pub mod advice;
pub mod args;
pub mod cluster;
pub mod console_key;
pub mod crawling;
pub mod debounce;
pub mod discovery;
pub mod edges;
pub mod error;
pub mod function_module;
pub mod function_names;
pub mod local_authority;
pub mod local_site;
pub mod node_certificates;
pub mod numbers;
pub mod origin_outage;
pub mod outage_stages;
pub mod output;
pub mod purge_text;
pub mod purging;
pub mod reachable;
pub mod registers;
pub mod report_text;
pub mod retry;
pub mod running_edges;
pub mod running_site;
pub mod runtime;
#[cfg(test)]
mod scripted;
pub mod served;
pub mod service_manager;
pub mod signals;
pub mod site_check;
pub mod site_home;
pub mod site_loss;
pub mod site_steps;
pub mod table;
pub mod target;
pub mod telemetry;
pub mod test_edge;
pub mod topology;
pub mod url_list;
pub mod visit;
pub mod web_server;
