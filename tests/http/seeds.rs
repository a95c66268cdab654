//! Seeds at an edge without a control plane. A cluster schedules them with the same code.

mod commands;
mod fixtures;
mod outage_copies;
mod refresh;
mod removal;
