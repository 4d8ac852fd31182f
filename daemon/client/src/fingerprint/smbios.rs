//! Reads the SMBIOS tables, the only source of the CPU frequency on ARM cloud instances.

/// The type of the structures that describe processors.
const PROCESSOR: u8 = 4;
/// The offsets of their speeds: 16 bits each, little endian, in MHz; 0 means unknown.
const HIGHEST_SPEED: usize = 0x14;
const CURRENT_SPEED: usize = 0x16;
/// Each structure starts with its type, length and handle.
const HEADER: u8 = 4;

/// The speed in MHz of the first processor that has one. `tables` has the format of `/sys/firmware/dmi/tables/DMI`:
/// each structure has the length given in its second byte, followed by strings and two zero bytes.
pub fn processor_speed(tables: &[u8]) -> Option<u64> {
    let mut rest = tables;
    loop {
        let &[kind, length, ..] = rest else { return None };
        if length < HEADER {
            return None;
        }
        let (fields, texts) = rest.split_at_checked(usize::from(length))?;
        let speed = |at: usize| fields.get(at..)?.first_chunk::<2>().map(|word| u16::from_le_bytes(*word));
        let known = [CURRENT_SPEED, HIGHEST_SPEED].into_iter().filter_map(speed).find(|speed| *speed > 0);
        if let (PROCESSOR, Some(speed)) = (kind, known) {
            return Some(speed.into());
        }
        let end = texts.windows(2).position(|pair| pair == [0, 0])?;
        rest = texts.get(end + 2..)?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn structure(kind: u8, highest: u16, current: u16, texts: &[u8]) -> Vec<u8> {
        let mut bytes = vec![0; 0x30];
        (bytes[0], bytes[1]) = (kind, 0x30);
        bytes[0x14..0x16].copy_from_slice(&highest.to_le_bytes());
        bytes[0x16..0x18].copy_from_slice(&current.to_le_bytes());
        bytes.extend_from_slice(texts);
        bytes
    }

    #[test]
    fn a_processor_has_its_current_speed_else_its_highest() {
        let other = structure(0, 9, 9, b"Amazon EC2\0one\0\0");
        let empty_socket = structure(PROCESSOR, 0, 0, b"\0\0");
        let speed = |last: &[u8]| {
            let tables: Vec<u8> = [&other[..], &empty_socket[..], last].concat();
            processor_speed(&tables)
        };
        assert_eq!(speed(&structure(PROCESSOR, 3000, 2600, b"CPU 0\0\0")), Some(2600));
        assert_eq!(speed(&structure(PROCESSOR, 2500, 0, b"CPU 0\0\0")), Some(2500));
        assert_eq!(speed(&structure(127, 0, 0, b"\0\0")), None);
    }

    #[test]
    fn damaged_tables_yield_no_speed() {
        let whole: Vec<u8> = [structure(0, 0, 0, b"x\0\0"), structure(PROCESSOR, 2500, 2500, b"")].concat();
        assert_eq!(processor_speed(&whole), Some(2500));
        for end in 0..whole.len() {
            assert_eq!(processor_speed(&whole[..end]), None, "truncated to {end} bytes");
        }
        // One without a length, and one that ends before its speeds.
        assert_eq!(processor_speed(&[PROCESSOR, 0, 0, 0, 0, 0]), None);
        assert_eq!(processor_speed(&[PROCESSOR, 4, 0, 0, 0, 0]), None);
    }
}
