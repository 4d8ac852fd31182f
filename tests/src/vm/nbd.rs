//! A minimal network block device server for one local emulator: the newstyle handshake, reads, writes and flushes. See
//! <https://github.com/NetworkBlockDevice/nbd/blob/master/doc/proto.md>.

use std::io::{self, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::sync::Mutex;

use super::disk::{SECTOR_SIZE, Storage, lock_storage};

const OPTION_MAGIC: &[u8; 8] = b"IHAVEOPT";
const OPTION_REPLY_MAGIC: u64 = 0x0003_e889_0455_65a9;
const REQUEST_MAGIC: u32 = 0x2560_9513;
const REPLY_MAGIC: u32 = 0x6744_6698;

/// Option types and option reply types.
const OPT_ABORT: u32 = 2;
const OPT_GO: u32 = 7;
const REP_ACK: u32 = 1;
const REP_INFO: u32 = 3;
const REP_ERR_UNSUP: u32 = (1 << 31) + 1;

/// Advertises flush support; without it the guest would assume that the disk has no cache.
const TRANSMISSION_FLAGS: u16 = 1 | 1 << 2;

/// Requests.
const CMD_READ: u16 = 0;
const CMD_WRITE: u16 = 1;
const CMD_DISC: u16 = 2;
const CMD_FLUSH: u16 = 3;

/// Errors, as the protocol numbers them.
const NBD_EINVAL: u32 = 22;

/// The maximum size of one request in bytes; the protocol's customary limit.
const MAX_REQUEST_BYTES: u32 = 32 << 20;

fn read_array<const N: usize>(stream: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    stream.read_exact(&mut bytes)?;
    Ok(bytes)
}

fn read_u32(stream: &mut impl Read) -> io::Result<u32> {
    Ok(u32::from_be_bytes(read_array(stream)?))
}

fn read_vec(stream: &mut impl Read, length: u32) -> io::Result<Vec<u8>> {
    if length > MAX_REQUEST_BYTES {
        return Err(io::Error::other("the message is too large"));
    }
    let mut bytes = vec![0; length as usize];
    stream.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Serves a disk until the emulator disconnects. `generation` is the value that the storage's counter of attaches and
/// power cuts had when this connection was made; once the counter has changed, requests are ignored.
pub fn serve(stream: UnixStream, storage: &Mutex<Storage>, generation: u64) -> io::Result<()> {
    let mut output = stream.try_clone()?;
    let mut input = BufReader::new(stream);
    if !handshake(&mut input, &mut output, lock_storage(storage).size())? {
        return Ok(());
    }
    loop {
        if read_u32(&mut input)? != REQUEST_MAGIC {
            return Err(io::Error::other("not a request"));
        }
        let [_, _, kind @ ..] = read_array::<4>(&mut input)?;
        let kind = u16::from_be_bytes(kind);
        let cookie: [u8; 8] = read_array(&mut input)?;
        let offset = u64::from_be_bytes(read_array(&mut input)?);
        let length = read_u32(&mut input)?;
        let payload = if kind == CMD_WRITE { read_vec(&mut input, length)? } else { Vec::new() };
        let mut reply = [&REPLY_MAGIC.to_be_bytes()[..], &0_u32.to_be_bytes(), &cookie].concat();
        {
            let mut storage = lock_storage(storage);
            if storage.generation != generation {
                continue;
            }
            match (kind, storage.sector_range(offset, length)) {
                (CMD_READ, Some(sectors)) => reply.extend(storage.read(sectors)),
                (CMD_WRITE, Some(sectors)) => storage.write(sectors, &payload),
                (CMD_FLUSH, _) => storage.flush(),
                (CMD_DISC, _) => return Ok(()),
                _ => reply[4..8].copy_from_slice(&NBD_EINVAL.to_be_bytes()),
            }
            // The flush may have triggered the power cut.
            if storage.generation != generation {
                continue;
            }
        }
        output.write_all(&reply)?;
    }
}

/// Performs the handshake, and returns whether requests follow.
fn handshake(input: &mut impl Read, output: &mut impl Write, size: u64) -> io::Result<bool> {
    // The fixed newstyle handshake, without zero padding.
    output.write_all(&[b"NBDMAGIC", &OPTION_MAGIC[..], &3_u16.to_be_bytes()].concat())?;
    let _flags = read_u32(input)?;
    loop {
        if read_array(input)? != *OPTION_MAGIC {
            return Err(io::Error::other("not an option"));
        }
        let option = read_u32(input)?;
        let length = read_u32(input)?;
        let _option_data = read_vec(input, length)?;
        let mut reply = |kind: u32, data: &[u8]| {
            let header = [&OPTION_REPLY_MAGIC.to_be_bytes()[..], &option.to_be_bytes(), &kind.to_be_bytes()].concat();
            let length = u32::try_from(data.len()).map_err(io::Error::other)?;
            output.write_all(&[&header, &length.to_be_bytes()[..], data].concat())
        };
        match option {
            OPT_GO => {
                reply(
                    REP_INFO,
                    &[&0_u16.to_be_bytes()[..], &size.to_be_bytes(), &TRANSMISSION_FLAGS.to_be_bytes()].concat(),
                )?;
                // The minimum, preferred and maximum request size.
                let sector_size = (SECTOR_SIZE as u32).to_be_bytes();
                reply(
                    REP_INFO,
                    &[&3_u16.to_be_bytes()[..], &sector_size, &sector_size, &MAX_REQUEST_BYTES.to_be_bytes()].concat(),
                )?;
                reply(REP_ACK, &[])?;
                return Ok(true);
            }
            OPT_ABORT => {
                reply(REP_ACK, &[])?;
                return Ok(false);
            }
            _ => reply(REP_ERR_UNSUP, &[])?,
        }
    }
}
