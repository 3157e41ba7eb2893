//! A strict DER reader. Every method returns `None` for malformed input.

pub(crate) const BOOLEAN: u8 = 1;
pub(crate) const INTEGER: u8 = 2;
pub(crate) const BIT_STRING: u8 = 3;
pub(crate) const OCTET_STRING: u8 = 4;
pub(crate) const OID: u8 = 6;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;
/// The base of context-specific tags, for primitive and for constructed values.
pub(crate) const PRIMITIVE: u8 = 0x80;
pub(crate) const CONSTRUCTED: u8 = 0xa0;
/// An encoded NULL.
pub(crate) const NULL: &[u8] = &[5, 0];

/// The elements that have not been read yet.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Whether the next element has this tag.
    pub(crate) fn is_at(self, tag: u8) -> bool {
        self.0.first() == Some(&tag)
    }

    /// Reads an element's tag and contents. Its length must have the shortest encoding.
    pub(crate) fn any(&mut self) -> Option<(u8, &'a [u8])> {
        const MULTI_BYTE_TAG: u8 = 0x1f;
        let (tag, length, rest) = match *self.0 {
            [tag, ..] if tag & MULTI_BYTE_TAG == MULTI_BYTE_TAG => return None,
            [tag, length @ 0..=0x7f, ref rest @ ..] => (tag, [0, 0, 0, length], rest),
            [tag, 0x81, length @ 0x80..=0xff, ref rest @ ..] => (tag, [0, 0, 0, length], rest),
            [tag, 0x82, high @ 1..=0xff, low, ref rest @ ..] => (tag, [0, 0, high, low], rest),
            [tag, 0x83, top @ 1..=0xff, high, low, ref rest @ ..] => {
                (tag, [0, top, high, low], rest)
            }
            _ => return None,
        };

        let (contents, rest) = rest.split_at_checked(u32::from_be_bytes(length) as usize)?;
        self.0 = rest;
        Some((tag, contents))
    }

    /// Reads the contents of an element that must have this tag.
    pub(crate) fn read(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.any()
            .filter(|(found, _)| *found == tag)
            .map(|(_, contents)| contents)
    }

    /// Like [`Self::read`], but includes the tag and the length.
    pub(crate) fn encoded(&mut self, tag: u8) -> Option<&'a [u8]> {
        let start = self.0;
        self.read(tag)?;
        Some(&start[..start.len() - self.0.len()])
    }

    /// Like [`Self::read`], but yields empty contents if the next element has another tag.
    pub(crate) fn optional(&mut self, tag: u8) -> Option<&'a [u8]> {
        if self.is_at(tag) {
            self.read(tag)
        } else {
            Some(&[])
        }
    }

    /// Reads a SEQUENCE, and returns a reader for its elements.
    pub(crate) fn sequence(&mut self) -> Option<Self> {
        self.read(SEQUENCE).map(Self)
    }

    /// Calls `read` until all elements have been consumed.
    pub(crate) fn all<T>(mut self, mut read: impl FnMut(&mut Self) -> Option<T>) -> Option<Vec<T>> {
        let mut items = Vec::new();
        while !self.is_empty() {
            items.push(read(&mut self)?);
        }
        Some(items)
    }

    /// Reads a BOOLEAN that defaults to false.
    pub(crate) fn flag(&mut self) -> Option<bool> {
        if !self.is_at(BOOLEAN) {
            return Some(false);
        }
        match self.read(BOOLEAN)? {
            [0] => Some(false),
            [0xff] => Some(true),
            _ => None,
        }
    }

    /// Reads an integer with this tag, in big-endian two's complement.
    pub(crate) fn integer(&mut self, tag: u8) -> Option<&'a [u8]> {
        let is_padded = |bytes: &[u8]| matches!(bytes, [0, 0..=0x7f, ..] | [0xff, 0x80..=0xff, ..]);
        self.read(tag)
            .filter(|bytes| !bytes.is_empty() && !is_padded(bytes))
    }

    /// Reads an integer with this tag that fits in 64 bits.
    pub(crate) fn small_integer(&mut self, tag: u8) -> Option<i64> {
        let bytes = self.integer(tag).filter(|bytes| bytes.len() <= 8)?;
        let sign = if bytes[0] >= 0x80 { -1 } else { 0 };
        Some(
            bytes
                .iter()
                .fold(sign, |value, byte| (value << 8) | i64::from(*byte)),
        )
    }

    /// Reads an INTEGER that must be above zero.
    pub(crate) fn positive_integer(&mut self) -> Option<&'a [u8]> {
        self.integer(INTEGER)
            .filter(|bytes| !matches!(bytes, [0] | [0x80..=0xff, ..]))
    }

    /// Reads an OID whose components fit in 31 bits, which is Go's limit.
    pub(crate) fn oid(&mut self) -> Option<&'a [u8]> {
        let fits = |component: &[u8]| {
            matches!(component.len(), ..5) || matches!(component, [0..=0x87, _, _, _, _])
        };
        self.large_oid().filter(|oid| oid_components(oid).all(fits))
    }

    /// Reads an OID with components of any size.
    pub(crate) fn large_oid(&mut self) -> Option<&'a [u8]> {
        self.read(OID).filter(|oid| {
            matches!(oid, [.., 0..=0x7f])
                && oid_components(oid).all(|component| component[0] != 0x80)
        })
    }

    /// Reads a BIT STRING. Returns the number of unused bits in the last byte, and the bytes.
    pub(crate) fn bit_string(&mut self) -> Option<(u8, &'a [u8])> {
        let (&unused, bytes) = self.read(BIT_STRING)?.split_first()?;
        let unused_max = bytes.last().map_or(0, |last| last.trailing_zeros().min(7));
        (u32::from(unused) <= unused_max).then_some((unused, bytes))
    }
}

fn oid_components(oid: &[u8]) -> impl Iterator<Item = &[u8]> {
    oid.split_inclusive(|byte| *byte < 0x80)
}
