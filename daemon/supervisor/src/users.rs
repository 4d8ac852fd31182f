//! Looks up the host's users and groups. The agent resolves them, so that the executor (a task's monitor process) needs
//! no name service.

use std::ffi::OsString;
use std::io;
use std::path::PathBuf;

use nomadd_executor::dynamic_user;
use nomadd_executor::spec::Credentials;

use crate::spec::TaskHandleId;
use crate::sys;

/// A user of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// The name, if the user database has one.
    pub name: Option<OsString>,
    /// User id.
    pub uid: u32,
    /// Primary group id.
    pub gid: u32,
    /// Supplementary group ids.
    pub groups: Vec<u32>,
    /// The home directory, if known.
    pub home: Option<PathBuf>,
}

impl User {
    /// The values of `HOME`, `USER` and `LOGNAME` for this user. A user without a passwd entry is named by its ID.
    pub fn login_variables(&self) -> [(&'static str, String); 3] {
        let name = self.name.as_ref().map_or_else(|| self.uid.to_string(), |name| name.to_string_lossy().into_owned());
        let home = self.home.as_ref().map_or_else(|| "/".to_owned(), |home| home.display().to_string());
        [("HOME", home), ("USER", name.clone()), ("LOGNAME", name)]
    }

    /// Returns the numeric credentials for a process.
    pub fn credentials(&self) -> Credentials {
        Credentials { uid: self.uid, gid: self.gid, groups: self.groups.clone() }
    }
}

/// An error in resolving a user.
#[derive(Debug, thiserror::Error)]
pub enum UserError {
    /// No user has that name or ID.
    #[error("user {0:?} does not exist on this host")]
    UnknownUser(String),
    /// No group has that name.
    #[error("group {0:?} does not exist on this host")]
    UnknownGroup(String),
    /// All dynamic user IDs are in use.
    #[error("all user IDs of the dynamic range are in use")]
    DynamicRangeExhausted,
    /// A dynamic user ID cannot be reserved, which requires root.
    #[error("cannot reserve a user ID")]
    Reserve(#[source] io::Error),
    /// The user database query failed.
    #[error("cannot look up {name:?} in the user database")]
    Lookup {
        /// The queried name.
        name: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// Picks a dynamic user: an unused ID without a name or home directory. A task gets the same ID again if it is still
/// free. The executor reserves it while the task runs.
pub fn pick_dynamic_user(task: &TaskHandleId) -> Result<User, UserError> {
    let (first, count) = (*dynamic_user::ID_RANGE.start(), dynamic_user::ID_RANGE.count() as u32);
    // FNV-1a is stable across releases, so a restarted task still owns its files.
    let hash =
        task.to_string().bytes().fold(0x811c_9dc5_u32, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193));
    for offset in 0..count {
        let uid = first + hash.wrapping_add(offset) % count;
        let lookup_error = |source| UserError::Lookup { name: uid.to_string(), source };
        if sys::user_by_id(uid).map_err(lookup_error)?.is_some() {
            continue;
        }
        match dynamic_user::reserve(uid) {
            Ok(_reservation) => return Ok(User { name: None, uid, gid: uid, groups: Vec::new(), home: None }),
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => {}
            Err(error) => return Err(UserError::Reserve(error)),
        }
    }
    Err(UserError::DynamicRangeExhausted)
}

/// Looks up `name`, `uid`, `name:group` or `uid:gid`. Blocks, because the name service may use the network.
pub fn lookup(text: &str) -> Result<User, UserError> {
    let (user_text, group_text) = match text.split_once(':') {
        Some((user, group)) => (user, Some(group)),
        None => (text, None),
    };
    let lookup_error = |source| UserError::Lookup { name: text.to_owned(), source };
    let numeric_uid = user_text.parse::<u32>().ok();
    let entry = match numeric_uid {
        Some(uid) => sys::user_by_id(uid),
        None => sys::user_by_name(user_text),
    };
    let mut user = match (entry.map_err(lookup_error)?, numeric_uid) {
        (Some(entry), _) => {
            let groups = sys::group_list(&entry.name, entry.gid).map_err(lookup_error)?;
            User { name: Some(entry.name), uid: entry.uid, gid: entry.gid, groups, home: Some(entry.home) }
        }
        // An ID without a database entry is valid if a group is given.
        (None, Some(uid)) if group_text.is_some() => User { name: None, uid, gid: uid, groups: Vec::new(), home: None },
        (None, _) => return Err(UserError::UnknownUser(user_text.to_owned())),
    };
    if let Some(group) = group_text {
        user.gid = match group.parse() {
            Ok(gid) => gid,
            Err(_) => sys::group_id_by_name(group)
                .map_err(lookup_error)?
                .ok_or_else(|| UserError::UnknownGroup(group.to_owned()))?,
        };
    }
    Ok(user)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_is_found_by_name_and_number() {
        for form in ["root", "0", "root:root", "0:0"] {
            let user = lookup(form).unwrap();
            assert_eq!((user.uid, user.gid), (0, 0), "{form}");
        }
        assert_eq!(lookup("4123456:77").unwrap().gid, 77);
    }

    #[test]
    fn errors_name_the_unknown_user_or_group() {
        let error_text = |form| lookup(form).unwrap_err().to_string();
        assert_eq!(error_text("no-such-user"), "user \"no-such-user\" does not exist on this host");
        assert_eq!(error_text("root:no-such-group"), "group \"no-such-group\" does not exist on this host");
        assert_eq!(error_text("4123456"), "user \"4123456\" does not exist on this host");
        assert_eq!(error_text(""), "user \"\" does not exist on this host");
    }
}
