//! Control replicas in each consistency mode: crashes, partitions, stalls and invalid input.

mod absent_replica;
mod ap_replicas;
mod api_input;
mod cp_replicas;
mod distance;
mod lost_edge;
mod mixed_consistency;
mod pacelc;
mod saved_state;
mod stalled_replicas;
