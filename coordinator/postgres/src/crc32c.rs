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
        // An inverted checksum makes the state zero, which the inverted padding after it would then match.
        if index >= 128 / 4 && crc != 0 && u32::from_ne_bytes(*word) == !crc {
            return Some(index * 4);
        }
        crc = word.iter().fold(crc, add);
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_inverted_bytes_pass_as_a_structure_of_another_length() {
        let mut file: Vec<u8> = (0..288_u32).map(|at| (at * 7) as u8).collect();
        file.extend(of(&file).to_ne_bytes());
        file.resize(8192, 0);
        assert_eq!(checked_length(&file), Some(288));
        for (start, count) in (0..292).flat_map(|start| [1, 4, 8, 512].map(|count| (start, count))) {
            let mut damaged = file.clone();
            damaged.iter_mut().skip(start).take(count).for_each(|byte| *byte = !*byte);
            assert_eq!(checked_length(&damaged), None, "{count} bytes from {start}");
        }
    }
}
