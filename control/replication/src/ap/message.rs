//! Messages between AP replicas: a line about the sender, then one line per operation.
//!
//! # Invariants
//! - Operation lines are kept byte for byte, because they are hashed.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_config::units::NodeName;
use meridian_control_node::tokens::Fingerprint;
use meridian_control_wire::cursor::Cursor;
use serde::{Deserialize, Serialize};

use crate::ap::vector::Vector;

/// Path for exchanges, by POST.
pub(crate) const EXCHANGE_PATH: &str = "/ap/exchange";
/// Path for complete copies, by POST.
pub(crate) const COPY_PATH: &str = "/ap/copy";

/// The sender and its replication state.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct MessageHeader {
    pub(crate) name: NodeName,
    /// The sender's version vector, including the operations in this message.
    pub has: Vector,
    /// A short hash of each replica's operations.
    pub(crate) chains: BTreeMap<String, String>,
    /// Whether this message has all the operations that the receiver is missing.
    pub(crate) whole: bool,
    /// Whether the receiver is missing operations that were compacted, and so needs a full copy.
    #[serde(default)]
    pub(crate) far: bool,
    /// The newest format version that the sender can read: see `version`.
    pub(crate) reads: u64,
    /// The format version that the sender's operations require.
    pub(crate) holds: u64,
    /// Edge acknowledgements that have changed since the last report.
    #[serde(default, rename = "heard")]
    pub(crate) received: Vec<EdgeAck>,
}

/// How far an edge has applied purges.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EdgeAck {
    pub edge: NodeName,
    /// Identifies the registration.
    pub secret: Fingerprint,
    pub cursor: Cursor,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Message {
    pub head: MessageHeader,
    pub lines: Vec<Bytes>,
}

impl Message {
    /// Serialises the message.
    pub fn to_bytes(&self) -> Bytes {
        let size: usize = self.lines.iter().map(|line| line.len() + 1).sum();
        let mut bytes = serde_json::to_vec(&self.head).expect("serialising to memory cannot fail");
        bytes.reserve(size);
        for line in &self.lines {
            bytes.push(b'\n');
            bytes.extend_from_slice(line);
        }
        bytes.into()
    }

    /// Parses a message.
    pub fn parse(bytes: &Bytes) -> Result<Self, serde_json::Error> {
        let mut lines = bytes.split(|byte| *byte == b'\n');
        let head = serde_json::from_slice(lines.next().unwrap_or_default())?;
        Ok(Self { head, lines: lines.map(|line| bytes.slice_ref(line)).collect() })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::{Message, MessageHeader};
    use crate::ap::vector::Vector;

    #[test]
    fn messages_keep_operation_lines_unchanged() {
        let head = MessageHeader {
            name: "control-1".parse().unwrap(),
            has: Vector([("a".to_owned(), 1)].into()),
            chains: [("a".to_owned(), "00".to_owned())].into(),
            whole: true,
            far: false,
            reads: 2,
            holds: 1,
            received: Vec::new(),
        };
        for lines in [vec![], vec!["{\"a\": 1.10}", "{}"]] {
            let lines: Vec<Bytes> = lines
                .into_iter()
                .map(|line: &str| Bytes::copy_from_slice(line.as_bytes()))
                .collect();
            let message = Message { head: head.clone(), lines };
            assert_eq!(Message::parse(&message.to_bytes()).unwrap(), message);
        }
        assert!(Message::parse(&Bytes::from_static(b"")).is_err());
    }
}
