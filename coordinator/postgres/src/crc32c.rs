//! The CRC-32C checksum of Postgres's small files.

fn add(crc: u32, byte: &u8) -> u32 {
    (0..8)
        .fold(crc ^ u32::from(*byte), |crc, _| if crc & 1 == 1 { (crc >> 1) ^ 0x82F6_3B78 } else { crc >> 1 })
}

/// Calculates it.
pub fn of(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(u32::MAX, add)
}

/// Returns the length of the structure at the start of a file that its checksum follows. That depends on the version
/// for `ControlFileData` and `RelMapFile`. `None` if the file is damaged.
pub fn checked_length(file: &[u8]) -> Option<usize> {
    let mut crc = u32::MAX;
    for (index, word) in file.as_chunks::<4>().0.iter().take(1024 / 4).enumerate() {
        if index >= 128 / 4 && u32::from_ne_bytes(*word) == !crc {
            return Some(index * 4);
        }
        crc = word.iter().fold(crc, add);
    }
    None
}
