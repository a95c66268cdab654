//! The included parts of `edge/src/upstream`.

#[path = "../../../edge/src/upstream/http1"]
pub(crate) mod http1 {
    pub(crate) mod body_framing;
    pub(crate) mod head;
}
