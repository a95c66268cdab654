//! An edge whose control replicas fail, lag or leave.

mod control_loss;
pub(crate) mod mock_replica;
mod replica_failover;
