//! The built-in host volume plugin, whose volumes are plain directories.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use nomadd_model::HostVolume;

use crate::error::Error;
use crate::records::escape_path_component;

pub(super) const ID: &str = "mkdir";
pub(super) const VERSION: &str = "0.0.1";

pub(super) fn path(volumes_dir: &Path, volume: &HostVolume) -> PathBuf {
    volumes_dir.join(escape_path_component(&volume.id))
}

/// The `parameters` of a volume.
#[derive(Debug)]
pub(super) struct Options {
    mode: u32,
    uid: Option<u32>,
    gid: Option<u32>,
}

impl Options {
    pub(super) fn parse(parameters: &BTreeMap<String, String>) -> Result<Self, Error> {
        let mut options = Self { mode: 0o700, uid: None, gid: None };
        for (key, value) in parameters {
            let invalid =
                |expected| Error::Invalid(format!("mkdir: the parameter {key} = {value:?} is not {expected}"));
            match key.as_str() {
                "mode" => {
                    let mode = u32::from_str_radix(value, 8).ok().filter(|mode| *mode <= 0o7777);
                    options.mode = mode.ok_or_else(|| invalid("an octal mode such as \"0755\""))?;
                }
                "uid" => options.uid = Some(value.parse().map_err(|_| invalid("a numeric user ID"))?),
                "gid" => options.gid = Some(value.parse().map_err(|_| invalid("a numeric group ID"))?),
                _ => return Err(Error::Invalid(format!("mkdir: unknown parameter {key:?}; use mode, uid or gid"))),
            }
        }
        Ok(options)
    }

    /// Creates the directory. An existing one is left as it is, because a task may have changed its owner.
    pub(super) fn create(&self, path: &Path) -> io::Result<()> {
        if path.try_exists()? {
            return Ok(());
        }
        // Rename it into place last, so that a crash cannot leave it with the wrong owner.
        let temp_path = path.with_added_extension("new");
        fs::create_dir_all(&temp_path)?;
        std::os::unix::fs::chown(&temp_path, self.uid, self.gid)?;
        fs::set_permissions(&temp_path, fs::Permissions::from_mode(self.mode))?;
        fs::rename(&temp_path, path)
    }
}
