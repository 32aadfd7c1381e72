//! The messages of short read streams.

use bytes::{Buf, BufMut};

use crate::{EntryId, LedgerIdentity, Stripes};

/// A request for a few confirmed entries. The bookie returns all of them, or declines without a reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShortRead {
    /// The ledger.
    pub ledger: LedgerIdentity,
    /// The first entry, which is in one of the stripes.
    pub first: EntryId,
    /// No later entry is wanted.
    pub last: EntryId,
    /// The stripes whose entries are wanted.
    pub stripes: Stripes,
}

/// What precedes the entries of a [`ShortRead`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShortResponse {
    /// The tag of the request.
    pub tag: u32,
    /// How many frames with entries follow. It is 0 if the bookie declines.
    pub frames: u32,
}

impl ShortRead {
    /// The most entries from the first to the last one.
    pub const ENTRIES_MAX: u64 = 1024;
    /// A bookie declines if it would have to read more bytes.
    pub const BYTES_MAX: usize = 256 << 10;
    /// The most requests of a stream that a bookie works on.
    pub const OUTSTANDING_MAX: usize = 256;

    /// Encodes the request with a tag, which the response repeats.
    pub fn encode(&self, tag: u32) -> [u8; 60] {
        let mut body = [0; 60];
        let mut fields = &mut body[..];
        fields.put_u32_le(tag);
        fields.put_u64_le(self.ledger.id.get());
        fields.put_u64_le(self.first.get());
        fields.put_u64_le(self.last.get());
        fields.put_u64_le(self.stripes.period());
        fields.put_u64_le(self.stripes.mask());
        fields.put_slice(self.ledger.creation.0.as_bytes());
        body
    }

    /// Returns the tag and the request, if that is valid.
    pub fn decode(mut body: &[u8]) -> Option<(u32, Self)> {
        let tag = body.try_get_u32_le().ok()?;
        let mut number = || body.try_get_u64_le().ok();
        let (ledger, first, last) = (number()?, number()?, number()?);
        let stripes = Stripes::new(number()?, number()?)?;
        let ledger = LedgerIdentity::parse(ledger, body.get(..16)?).ok()?;

        let is_valid = last.checked_sub(first)? < Self::ENTRIES_MAX
            && last <= EntryId::MAX.get()
            && stripes.contains(first);
        let (first, last) = (EntryId::new(first), EntryId::new(last));
        is_valid.then_some((tag, Self { ledger, first, last, stripes }))
    }
}

impl ShortResponse {
    /// Encodes the response.
    pub fn encode(self) -> [u8; 8] {
        (u64::from(self.tag) | u64::from(self.frames) << 32).to_le_bytes()
    }

    /// Returns `None` if the body is too short.
    pub fn decode(mut body: &[u8]) -> Option<Self> {
        Some(Self { tag: body.try_get_u32_le().ok()?, frames: body.try_get_u32_le().ok()? })
    }
}
