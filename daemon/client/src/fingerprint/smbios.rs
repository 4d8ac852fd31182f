//! Reads the SMBIOS tables, the only source of the CPU frequency on ARM cloud instances.

/// The type of the structures that describe processors.
const PROCESSOR_TYPE: u8 = 4;
/// The offsets of their speeds: 16 bits each, little endian, in MHz; 0 means unknown.
const MAX_SPEED_OFFSET: usize = 0x14;
const CURRENT_SPEED_OFFSET: usize = 0x16;
/// Each structure starts with its type, length and handle.
const HEADER_BYTES: u8 = 4;

/// The speed in MHz of the first processor that has one. `tables` has the format of `/sys/firmware/dmi/tables/DMI`:
/// each structure has the length given in its second byte, followed by strings and two zero bytes.
pub fn processor_speed(tables: &[u8]) -> Option<u64> {
    let mut rest = tables;
    loop {
        let &[kind, length, ..] = rest else { return None };
        if length < HEADER_BYTES {
            return None;
        }
        let (fields, strings) = rest.split_at_checked(usize::from(length))?;
        let speed = |offset: usize| fields.get(offset..)?.first_chunk::<2>().map(|word| u16::from_le_bytes(*word));
        let reported = [CURRENT_SPEED_OFFSET, MAX_SPEED_OFFSET].into_iter().filter_map(speed).find(|speed| *speed > 0);
        if let (PROCESSOR_TYPE, Some(speed)) = (kind, reported) {
            return Some(speed.into());
        }
        let end = strings.windows(2).position(|pair| pair == [0, 0])?;
        rest = strings.get(end + 2..)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn structure(kind: u8, max: u16, current: u16, strings: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0; 0x30];
        (bytes[0], bytes[1]) = (kind, 0x30);
        bytes[0x14..0x16].copy_from_slice(&max.to_le_bytes());
        bytes[0x16..0x18].copy_from_slice(&current.to_le_bytes());
        bytes.extend_from_slice(strings);
        bytes
    }

    #[test]
    fn prefers_current_speed_over_max_speed() {
        let bios = structure(0, 9, 9, b"Amazon EC2\0one\0\0");
        let empty_socket = structure(PROCESSOR_TYPE, 0, 0, b"\0\0");
        let speed = |last: &[u8]| {
            let tables: Vec<u8> = [&bios[..], &empty_socket[..], last].concat();
            processor_speed(&tables)
        };
        assert_eq!(speed(&structure(PROCESSOR_TYPE, 3000, 2600, b"CPU 0\0\0")), Some(2600));
        assert_eq!(speed(&structure(PROCESSOR_TYPE, 2500, 0, b"CPU 0\0\0")), Some(2500));
        assert_eq!(speed(&structure(127, 0, 0, b"\0\0")), None);
    }

    #[test]
    fn corrupt_tables_yield_no_speed() {
        let tables: Vec<u8> = [structure(0, 0, 0, b"x\0\0"), structure(PROCESSOR_TYPE, 2500, 2500, b"")].concat();
        assert_eq!(processor_speed(&tables), Some(2500));
        for end in 0..tables.len() {
            assert_eq!(processor_speed(&tables[..end]), None, "truncated to {end} bytes");
        }
        // One without a length, and one that ends before its speeds.
        assert_eq!(processor_speed(&[PROCESSOR_TYPE, 0, 0, 0, 0, 0]), None);
        assert_eq!(processor_speed(&[PROCESSOR_TYPE, 4, 0, 0, 0, 0]), None);
    }
}
