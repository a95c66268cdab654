//! Hexadecimal encoding of hashes, keys and ids.

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};

/// Two lower-case digits for each byte.
pub fn encode<'b>(bytes: impl IntoIterator<Item = &'b u8>) -> String {
    HEXLOWER.encode(&Vec::from_iter(bytes.into_iter().copied()))
}

/// `None` unless `text` is exactly `2 * N` digits, in either case.
pub fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::{decode, encode};

    #[test]
    fn writes_two_digits_per_byte() {
        assert_eq!(encode(&[0, 9, 0x1a, 0xff]), "00091aff");
    }

    #[test]
    fn decodes_only_digits_of_the_right_length() {
        assert_eq!(decode("09Af"), Some([9, 0xaf]));
        for text in ["", "09", "09a", "09af0", "09af00", "+9af", "09ag", "09é"] {
            assert_eq!(decode::<2>(text), None, "{text}");
        }
    }
}
