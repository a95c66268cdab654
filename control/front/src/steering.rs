//! Chooses the edge for a client.
//!
//! - [`client_location`] locates the client, with a [`prefix_table`] and a GeoIP database ([`geo`])
//! - [`nearest_edge`] chooses the edge
//! - [`settings`] has the settings that a reload replaces

pub mod client_location;
mod geo;
pub mod nearest_edge;
mod prefix_table;
pub mod settings;
