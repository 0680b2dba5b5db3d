//! The slot of a key. Clients find a key's group by it, and tables keep their rows by it.

/// How many slots there are. This never changes.
pub const SLOTS: u16 = 16_384;

/// The slot of a key: its CRC-32, as in zlib and gzip, modulo [`SLOTS`]. This never changes.
pub fn slot_of(key: &[u8]) -> u16 {
    (crc32fast::hash(key) % u32::from(SLOTS)) as u16
}
