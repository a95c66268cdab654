//! With no configuration, a client gets what the origin would have sent it, or what the origin
//! allowed to be cached, until the origin fails.
//!
//! - [`errors`] reach the client that they were made for · [`breakers`] that quick errors open
//! - [`copies`] when one replaces a failure · [`slowness`] when one replaces a slow response
//! - [`guesses`] which responses get a TTL that nobody stated
//! - [`logins`] a user's response is shared only after a guest got the same
//! - [`guest_checks`] what a check proves · [`check_costs`] how rare checks are
//! - [`addresses`] origins that admit clients by address · [`media`] a user's own image
//! - [`guide`] the table in the guide to caching
//! - [`comparison`] generated cases, with the origin as the oracle
//!
//! A response with a large `Age` is expired when it arrives, or soon after.

mod addresses;
mod breakers;
mod check_costs;
mod comparison;
mod copies;
mod errors;
pub(crate) mod fixtures;
mod guesses;
mod guest_checks;
mod guide;
mod logins;
mod media;
mod slowness;
