//! Chooses the edge for a client.
//!
//! - [`client_location`] finds the client, with a [`prefix_table`] and a database ([`geo`]) ·
//!   [`nearest_edge`] chooses the edge · [`settings`] what a changed configuration replaces

pub mod client_location;
mod geo;
pub mod nearest_edge;
mod prefix_table;
pub mod settings;
