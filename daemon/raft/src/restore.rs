//! A restore in a cluster of several servers: the snapshot goes through the log piece by piece, and the last piece puts its
//! state in the place of the one that is there, at the same entry on every server.
//!
//! The pieces are gathered in a file that nobody needs after a crash: until the restore ends no snapshot is made, so they are
//! applied again from the log. A new leader's first entry ends one that its predecessor left half-way. With one server the room
//! replaces the state without the log (`room.rs`).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use nomadd_model::Time;
use nomadd_state::{CommandSet, State};
use serde::{Deserialize, Serialize};

use crate::archive;
use crate::disk::{Disk, DiskFile, Open};
use crate::error::SnapshotError;
use crate::snapshots::{FileReader, Snapshots};

/// Stands where a command's encoding begins; MessagePack never uses it, so an older release stops here and skips nothing.
const MARK: u8 = 0xc1;
/// Bytes of the snapshot in one entry.
const PIECE: usize = 512 << 10;

/// One entry of a restore.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Piece {
    /// Which restore.
    restore: u64,
    offset: u64,
    data: nomadd_model::Bytes,
    /// With the last: bytes of the whole.
    #[serde(default)]
    whole: Option<u64>,
}

impl Piece {
    /// The piece in an entry's stored form; None when it is an ordinary command.
    pub(crate) fn of(stored: &[u8]) -> Result<Option<Self>, String> {
        let Some((_, rest)) = stored.split_first_chunk::<8>() else { return Ok(None) };
        let Some((&MARK, rest)) = rest.split_first() else { return Ok(None) };
        rmp_serde::from_slice(rest).map(Some).map_err(|error| error.to_string())
    }

    /// One that belongs nowhere: it ends the restore on every server.
    pub(crate) fn last_word(restore: u64) -> Self {
        Self { restore, offset: u64::MAX, ..Self::default() }
    }

    /// Its stored form.
    pub(crate) fn stored(&self, now: Time) -> Result<Vec<u8>, rmp_serde::encode::Error> {
        let mut stored = Vec::with_capacity(self.data.0.len() + 64);
        stored.extend_from_slice(&now.0.to_le_bytes());
        stored.push(MARK);
        rmp_serde::encode::write_named(&mut stored, self)?;
        Ok(stored)
    }
}

/// What became of a piece.
pub(crate) enum Taken {
    /// Its restore ended before, or ends here.
    Over,
    /// More must come.
    More,
    /// This is the state.
    All { restore: u64, state: Box<State> },
}

/// Why a piece cannot be taken.
#[derive(Debug)]
pub(crate) enum Fault {
    /// The disk is full or failed: the same piece can be taken later.
    Disk(String),
    /// Nothing will make it readable for this release.
    Unreadable(String),
}

/// Gathers the pieces of the restore that is under way.
pub(crate) struct Spool {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    commands: CommandSet,
    under_way: Option<(u64, u64, Arc<dyn DiskFile>)>,
}

impl Spool {
    pub(crate) fn new(snapshots: &Snapshots) -> Self {
        let path = snapshots.folder().join("restore.tmp");
        Self { disk: Arc::clone(snapshots.disk()), path, commands: snapshots.commands(), under_way: None }
    }

    /// Forgets what was gathered.
    pub(crate) fn clear(&mut self) {
        if self.under_way.take().is_some()
            && let Err(error) = self.disk.remove(&self.path)
        {
            tracing::warn!(%error, path = %self.path.display(), "cannot remove the temporary file of a restore");
        }
    }

    /// Whether pieces were taken and more must come.
    pub(crate) const fn has_begun(&self) -> bool {
        self.under_way.is_some()
    }

    /// Takes a piece. Whoever sent them out has `prepared` what they hold. After the last one, and after one that belongs
    /// nowhere, nothing is left of the restore.
    pub(crate) fn take(&mut self, piece: Piece, prepared: impl FnOnce(u64) -> Option<State>) -> Result<Taken, Fault> {
        let taken = self.add(piece, prepared)?;
        if !matches!(taken, Taken::More) {
            self.clear();
        }
        Ok(taken)
    }

    fn add(&mut self, piece: Piece, prepared: impl FnOnce(u64) -> Option<State>) -> Result<Taken, Fault> {
        let failed = |error: io::Error| {
            let path = self.path.display();
            Fault::Disk(format!(
                "cannot write the snapshot being restored to {path}: {error}; free some space on that file system"
            ))
        };
        if piece.offset == 0 && !piece.data.0.is_empty() {
            let file = self.disk.open(&self.path, Open::Create).map_err(failed)?;
            self.under_way = Some((piece.restore, 0, file));
        }
        let Some((restore, have, file)) = &mut self.under_way else { return Ok(Taken::Over) };
        if *restore != piece.restore || *have != piece.offset {
            return Ok(Taken::Over);
        }
        file.write_at(&piece.data.0, piece.offset).map_err(failed)?;
        let end = piece.offset + piece.data.0.len() as u64;
        match piece.whole {
            None => {
                *have = end;
                Ok(Taken::More)
            }
            // Not counted before all was read: after a fault of the disk it is taken once more.
            Some(whole) if whole == end => {
                let state = match prepared(piece.restore) {
                    Some(state) => state,
                    None => {
                        let read = archive::read(&mut FileReader::new(Arc::clone(file)), u64::MAX, self.commands);
                        let kind = |error| match error {
                            SnapshotError::Io { source, .. } => failed(source),
                            error => Fault::Unreadable(nomadd_text::error_chain(&error)),
                        };
                        read.map_err(kind)?.1
                    }
                };
                Ok(Taken::All { restore: piece.restore, state: Box::new(state) })
            }
            Some(whole) => Err(Fault::Unreadable(format!("a restore ends after {end} of {whole} bytes"))),
        }
    }
}

/// The pieces of a snapshot, as it was saved: to write its state anew would take a third as long again.
pub(crate) fn pieces(restore: u64, snapshot: &[u8]) -> impl Iterator<Item = Piece> {
    snapshot.chunks(PIECE).enumerate().map(move |(place, data)| {
        let offset = place * PIECE;
        let whole = (offset + data.len() == snapshot.len()).then_some(snapshot.len() as u64);
        Piece { restore, offset: offset as u64, data: nomadd_model::Bytes(data.to_vec()), whole }
    })
}
