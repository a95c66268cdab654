//! The load generator before a real server, and plans for real traces.

mod plan;
mod run;
