//! Origins that fail, hang, truncate bodies or lose replies.

mod breakers;
mod lost_replies;
mod slow_origin;
mod truncated_bodies;
