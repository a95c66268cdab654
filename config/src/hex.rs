//! Hexadecimal encoding of hashes, keys and ids.

/// Two lower-case digits for each byte.
pub fn encode<'b>(bytes: impl IntoIterator<Item = &'b u8>) -> String {
    let digit = |nibble: u8| char::from_digit(u32::from(nibble), 16).unwrap_or_default();
    bytes.into_iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

/// `None` unless `text` is exactly `2 * N` digits, in either case.
pub fn decode<const N: usize>(text: &str) -> Option<[u8; N]> {
    let (pairs, []) = text.as_bytes().as_chunks::<2>() else { return None };
    let nibble = |digit: u8| u8::try_from(char::from(digit).to_digit(16)?).ok();
    let bytes = pairs.iter().map(|&[high, low]| Some(nibble(high)? << 4 | nibble(low)?));
    bytes.collect::<Option<Vec<u8>>>()?.try_into().ok()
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
