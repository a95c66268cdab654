//! The state that a TCP listener keeps for an HTTP/3 connection, as it does for its own
//! connections.

/// A listener's per-connection state.
pub trait Connection: Send + Sync + 'static {
    /// The handshake has started.
    fn on_handshake_start(&self);
    /// The handshake is complete. `name` is the SNI name.
    fn on_handshake_done(&self, name: Option<&str>);
    /// Request bytes were received.
    fn on_read(&self);
    /// This many response bytes were sent.
    fn on_write(&self, bytes: usize);
    /// Asks the connection to close after its current requests.
    fn start_drain(&self);
    /// Ready once the connection is asked to close. Cancel safe.
    fn wait_for_drain(&self) -> impl Future<Output = ()> + Send;
    /// Ready when the connection must close immediately. Cancel safe.
    fn wait_for_abort(&self) -> impl Future<Output = ()> + Send;
}
