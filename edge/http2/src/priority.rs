//! How urgently a client needs a response (RFC 9218).

/// The value of a `priority` header, or of a `PRIORITY_UPDATE` frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Priority {
    /// From 0, the most urgent, to 7.
    pub urgency: u8,
    /// The client can use a partial response, so it is interleaved with other responses of the same
    /// urgency.
    pub is_incremental: bool,
}

impl Priority {
    /// For requests without a priority. Their responses are interleaved, so that a large one delays
    /// no other.
    pub const DEFAULT: Self = Self { urgency: 3, is_incremental: true };

    /// Parses a priority value. Unknown and invalid parameters are ignored (§4).
    pub fn parse(value: &[u8]) -> Self {
        let mut priority = Self { is_incremental: false, ..Self::DEFAULT };
        for member in value.split(|byte| *byte == b',') {
            match member.split(|byte| *byte == b';').next().unwrap_or_default().trim_ascii() {
                [b'u', b'=', digit @ b'0'..=b'7'] => priority.urgency = digit - b'0',
                b"i" | b"i=?1" => priority.is_incremental = true,
                b"i=?0" => priority.is_incremental = false,
                _ => {}
            }
        }
        priority
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_urgency_and_incremental() {
        let rows = [
            ("u=0, i", 0, true),
            ("i=?1,u=7;x", 7, true),
            ("u=5", 5, false),
            ("u=1, u=2, i, i=?0", 2, false),
            ("u=8, i=1, x=1", 3, false),
            ("", 3, false),
        ];
        for (value, urgency, is_incremental) in rows {
            let want = Priority { urgency, is_incremental };
            assert_eq!(Priority::parse(value.as_bytes()), want, "{value}");
        }
    }
}
