//! Models that explore every interleaving of a small system.
//!
//! A model describes Meridian's design, not its code. It proves that the design is correct;
//! deliberately broken variants prove that the model detects errors.

mod handover;
mod linearizability;
mod moving_hosts;
mod purge_race;
mod restart;
mod search;
