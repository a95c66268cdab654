//! Chooses the edge for a client, and the URLs that each edge seeds. Nodes share this code, but no state.
//!
//! - [`client_location`] locates the client, with a [`prefix_table`] and a GeoIP database ([`geo`])
//! - [`nearest_edge`] chooses the edge
//! - [`seed_schedule`] hands out the URLs of seeds, at a leader or a single edge
//! - [`settings`] has the settings that a reload replaces
//! - [`api_error`] has the error responses of both

pub mod api_error;
pub mod client_location;
pub mod geo;
pub mod nearest_edge;
mod prefix_table;
pub mod seed_schedule;
pub mod settings;
