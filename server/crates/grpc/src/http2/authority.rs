//! Rewrites an invalid `:authority`, such as the `#initially=[127.0.0.1:2379]` that clientv3 3.5.0
//! sends.
//!
//! etcd serves such requests, but h2 rejects them, so the value is overwritten with letters before
//! h2 reads it. The replacement has the same decoded and encoded length, which keeps both sides'
//! HPACK dynamic tables in sync.

use http::uri::Authority;

const NAME: &[u8] = b":authority";
/// The name's index in the HPACK static table.
const NAME_INDEX: usize = 1;
/// The longest encoded value that is inspected: enough for a client with forty endpoints.
const VALUE_BYTES_MAX: usize = 1024;
/// HEADERS frame flags, and how many bytes each adds before the header block.
const PADDED: (u8, usize) = (0x08, 1);
const PRIORITY: (u8, usize) = (0x20, 5);

/// Huffman codes of the characters that occur in authorities (RFC 7541, appendix B): bit length,
/// first code, and the characters in code order.
const CODES: &[(usize, u16, &[u8])] = &[
    (5, 0x0, b"012aceiost"),
    (6, 0x14, b" %-./3456789=A_bdfghlmnpru"),
    (7, 0x5c, b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz"),
    (8, 0xf8, b"&*,;XZ"),
    (10, 0x3f8, b"!\"()?"),
    (11, 0x7fa, b"'+|"),
    (12, 0xffa, b"#>"),
    (13, 0x1ff8, b"\0$@[]~"),
    (14, 0x3ffc, b"^}"),
    (15, 0x7ffc, b"<`{"),
];
const CODE_BITS_MAX: usize = 15;
/// The codes of `a`, `b`, `j` and `X`, which have 5, 6, 7 and 8 bits.
const LETTERS: [u8; 4] = [0b00011, 0b10_0011, 0b111_0100, 0b1111_1100];
const LETTER_BITS_MIN: usize = 5;

/// Replaces the `:authority` in a HEADERS payload if it is invalid.
///
/// Some values cannot be replaced, such as empty or very long ones. h2 rejects those requests.
pub(super) fn replace_invalid(flags: u8, payload: &mut [u8]) {
    let start = [PADDED, PRIORITY]
        .iter()
        .filter(|(flag, _)| flags & flag != 0)
        .map(|(_, bytes)| bytes)
        .sum::<usize>();
    let is_padded = flags & PADDED.0 != 0;
    let padding = if is_padded {
        payload.first().copied().unwrap_or(0)
    } else {
        0
    };
    let end = payload.len().saturating_sub(padding.into());
    let Some(block) = payload.get_mut(start..end) else {
        return;
    };

    let Some(value) = (BlockParser { block, position: 0 }).authority() else {
        return;
    };
    let is_huffman = value.is_huffman;
    let encoded = &mut block[value.start..value.end];
    if encoded.len() > VALUE_BYTES_MAX {
        return;
    }

    if !is_huffman {
        if Authority::try_from(&*encoded).is_err() {
            encoded.fill(b'a');
        }
        return;
    }

    if let Some((value, bits)) = huffman_decode(encoded)
        && Authority::try_from(&*value).is_err()
    {
        write_letters(encoded, value.len(), bits);
    }
}

/// A string literal in a header block.
struct Literal {
    start: usize,
    end: usize,
    is_huffman: bool,
}

/// A header block parser. Its methods return `None` if the block is malformed or exhausted.
struct BlockParser<'a> {
    block: &'a [u8],
    position: usize,
}

impl BlockParser<'_> {
    /// The value of `:authority` if it is a literal. An indexed value needs no check: it was a
    /// literal in an earlier request, and was checked then.
    fn authority(mut self) -> Option<Literal> {
        loop {
            let (prefix_bits, has_value) = match self.block.get(self.position)? {
                0x80.. => (7, false),
                0x40..=0x7f => (6, true),
                // Dynamic table size update.
                0x20..=0x3f => (5, false),
                _ => (4, true),
            };
            let index = self.read_integer(prefix_bits)?;
            if !has_value {
                continue;
            }
            let is_authority = match index {
                0 => {
                    let name = self.read_literal()?;
                    self.is_authority(&name)
                }
                index => index == NAME_INDEX,
            };
            let value = self.read_literal()?;
            if is_authority {
                return Some(value);
            }
        }
    }

    fn is_authority(&self, name: &Literal) -> bool {
        let encoded = &self.block[name.start..name.end];
        if name.is_huffman {
            encoded.len() < NAME.len()
                && huffman_decode(encoded).is_some_and(|(name, _)| name == NAME)
        } else {
            encoded == NAME
        }
    }

    fn read_literal(&mut self) -> Option<Literal> {
        let is_huffman = self.block.get(self.position)? & 0x80 != 0;
        let length = self.read_integer(7)?;
        let start = self.position;
        self.position += length;
        (self.position <= self.block.len()).then_some(Literal {
            start,
            end: self.position,
            is_huffman,
        })
    }

    /// An HPACK integer: it starts in the low bits of a byte and continues if those are all set.
    fn read_integer(&mut self, prefix_bits: u32) -> Option<usize> {
        let prefix_max = (1 << prefix_bits) - 1;
        let mut number = usize::from(self.block.get(self.position)? & prefix_max);
        self.position += 1;
        if number < usize::from(prefix_max) {
            return Some(number);
        }
        // Three continuation bytes can encode any length that fits in a frame.
        for shift in [0, 7, 14] {
            let byte = *self.block.get(self.position)?;
            self.position += 1;
            number += usize::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Some(number);
            }
        }
        None
    }
}

/// Returns the decoded string and its encoded length in bits, or `None` if a character is not in
/// [`CODES`].
fn huffman_decode(encoded: &[u8]) -> Option<(Vec<u8>, usize)> {
    let mut text = Vec::with_capacity(encoded.len() * 8 / LETTER_BITS_MIN);
    let mut text_bits = 0;
    let mut code = 0_u16;
    let mut code_bits = 0;
    for position in 0..encoded.len() * 8 {
        let bit = encoded[position / 8] >> (7 - position % 8) & 1;
        code = code << 1 | u16::from(bit);
        code_bits += 1;
        let character = CODES.iter().find(|(bits, ..)| *bits == code_bits).and_then(
            |(_, first, characters)| characters.get(usize::from(code.checked_sub(*first)?)),
        );
        if let Some(character) = character {
            text.push(*character);
            text_bits = position + 1;
            code = 0;
            code_bits = 0;
        } else if code_bits == CODE_BITS_MAX {
            return None;
        }
    }
    Some((text, text_bits))
}

/// Overwrites the first `bits` bits of a Huffman-coded string with exactly `letters` letters.
fn write_letters(encoded: &mut [u8], letters: usize, bits: usize) {
    let Some(bits_each) = bits.checked_div(letters) else {
        return;
    };
    let longer_letters = bits % letters;
    // Letters have codes of at most 8 bits, so they cannot replace a value whose codes are longer
    // on average. Only a value with many special characters is affected.
    if bits.div_ceil(letters) >= LETTER_BITS_MIN + LETTERS.len() {
        return;
    }
    let mut position = 0;
    for letter in 0..letters {
        let letter_bits = bits_each + usize::from(letter < longer_letters);
        let code = LETTERS[letter_bits - LETTER_BITS_MIN];
        for bit in (0..letter_bits).rev() {
            let mask = 0x80 >> (position % 8);
            if code >> bit & 1 == 1 {
                encoded[position / 8] |= mask;
            } else {
                encoded[position / 8] &= !mask;
            }
            position += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `#initially=[127.0.0.1:2379]`, Huffman-coded by clientv3.
    const INVALID_AUTHORITY: &[u8] = &[
        0xff, 0xa3, 0x54, 0x64, 0x98, 0x74, 0x51, 0xea, 0x0f, 0xfd, 0x84, 0x4e, 0xae, 0x05, 0xc0,
        0xb8, 0x6e, 0x09, 0x97, 0x5f, 0xff, 0xe7,
    ];
    /// `www.example.com`, from RFC 7541.
    const VALID_AUTHORITY: &[u8] = &[
        0xf1, 0xe3, 0xc2, 0xe5, 0xf2, 0x3a, 0x6b, 0xa0, 0xab, 0x90, 0xf4, 0xff,
    ];

    /// A request header block that contains the given `:authority` field among others.
    fn block(authority: &[u8]) -> Vec<u8> {
        [&[0x83, 0x86, 0x44, 2, b'/', b'x'], authority, &[0x5f, 0]].concat()
    }

    fn huffman_field(value: &[u8]) -> Vec<u8> {
        [&[0x41, 0x80 + u8::try_from(value.len()).unwrap()], value].concat()
    }

    fn rewrite_block(flags: u8, block: &[u8]) -> Vec<u8> {
        let mut block = block.to_vec();
        replace_invalid(flags, &mut block);
        block
    }

    #[test]
    fn huffman_replacement_preserves_both_lengths() {
        assert_eq!(
            huffman_decode(INVALID_AUTHORITY).unwrap(),
            (b"#initially=[127.0.0.1:2379]".to_vec(), 173)
        );
        let before = block(&huffman_field(INVALID_AUTHORITY));
        let after = rewrite_block(0, &before);
        let value = 8..8 + INVALID_AUTHORITY.len();
        assert_eq!(after[..value.start], before[..value.start]);
        assert_eq!(after[value.end..], before[value.end..]);
        let (text, bits) = huffman_decode(&after[value]).unwrap();
        assert_eq!(text, b"jjjjjjjjjjjbbbbbbbbbbbbbbbb");
        assert_eq!(bits, 173);
    }

    #[test]
    fn an_invalid_raw_literal_is_replaced() {
        for name in [&[0x41][..], &[0x01], b"\0\x0a:authority"] {
            let field = |value: &[u8]| block(&[name, &[4], value].concat());
            assert_eq!(rewrite_block(0, &field(b"#x=[")), field(b"aaaa"));
            assert_eq!(rewrite_block(0, &field(b"[::1")), field(b"aaaa"));
            assert_eq!(rewrite_block(0, &field(b"x:80")), field(b"x:80"));
        }
        let padded = [&[3, 0, 0, 0, 0, 9][..], &block(b"\x41\x02#x"), &[0; 3]].concat();
        assert!(rewrite_block(0x28, &padded).ends_with(b"\x41\x02aa\x5f\0\0\0\0"));
    }

    #[test]
    fn padding_is_not_part_of_a_value() {
        // The last two characters of the value follow in a CONTINUATION frame.
        let padded = b"\x02\x41\x04x:\0\0";
        assert_eq!(rewrite_block(0x08, padded), padded);
    }

    #[test]
    fn valid_or_irreplaceable_authorities_and_other_headers_are_unchanged() {
        for input in [
            block(&huffman_field(VALID_AUTHORITY)),
            // An indexed field, an empty value, and an invalid authority as the value of another
            // header.
            block(&[0xbe]),
            block(&[0x41, 0]),
            block(b"\0\x01x\x02#x"),
            // A value of one `#`: no letter has a 12-bit Huffman code.
            block(&[0x41, 0x82, 0xff, 0xaf]),
        ] {
            assert_eq!(rewrite_block(0, &input), input);
        }
    }

    #[test]
    fn malformed_headers_do_not_panic() {
        let whole = block(&huffman_field(INVALID_AUTHORITY));
        for length in 0..whole.len() {
            rewrite_block(0x28, &whole[..length]);
            for byte in 0..=u8::MAX {
                let mut broken = whole.clone();
                broken[length] = byte;
                rewrite_block(0, &broken);
                rewrite_block(0, &broken[..length]);
            }
        }
    }
}
