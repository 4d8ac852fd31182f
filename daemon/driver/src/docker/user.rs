//! Resolves a container's user from the image's `/etc/passwd` and `/etc/group`. The kernel confines the lookups to the
//! root file system, so links cannot lead to the host.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};

/// How much of each file is read.
const MAX_FILE_BYTES: u64 = 4 << 20;

/// A resolved user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    /// The user ID.
    pub uid: u32,
    /// The primary group ID.
    pub gid: u32,
    /// The supplementary group IDs.
    pub groups: Vec<u32>,
    /// The home directory, if the image defines one.
    pub home: Option<String>,
}

/// Opens a regular file in `root`, resolving links as if `root` were `/`.
pub fn open_in(root: &Path, path: &str) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::CLOEXEC;
    let root = rustix::fs::openat(CWD, root, flags | OFlags::DIRECTORY, Mode::empty())?;
    super::reopen_regular_file(File::from(super::open_at(&root, Path::new(path), flags, ResolveFlags::IN_ROOT)?))
}

/// Resolves `USER` or `USER:GROUP`, by name or ID, and the supplementary `extra_groups`. An empty user is root.
pub fn lookup(root: &Path, user_spec: &str, extra_groups: &[String]) -> Result<User, String> {
    let read = |path: &str| {
        let mut bytes = Vec::new();
        match open_in(root, path).and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes)) {
            // Full names in these files are often Latin-1.
            Ok(_) => String::from_utf8_lossy(&bytes).into_owned(),
            // An image without these files still supports root and numeric IDs.
            Err(_) => String::new(),
        }
    };
    resolve(&read("etc/passwd"), &read("etc/group"), user_spec, extra_groups)
}

fn resolve(passwd: &str, group: &str, user_spec: &str, extra_groups: &[String]) -> Result<User, String> {
    let (user, primary_group) = match user_spec.split_once(':') {
        Some((user, group)) => (user, Some(group).filter(|group| !group.is_empty())),
        None => (user_spec, None),
    };
    let user = if user.is_empty() { "0" } else { user };
    let users = || passwd.lines().map(|line| line.split(':').collect::<Vec<_>>()).filter(|fields| fields.len() >= 6);
    let groups = || group.lines().map(|line| line.split(':').collect::<Vec<_>>()).filter(|fields| fields.len() >= 3);
    let parse_id = |text: &str| text.parse::<u32>().ok().filter(|id| *id != u32::MAX);
    let entry = users().find(|fields| fields[0] == user).or_else(|| users().find(|fields| fields[2] == user));
    let mut resolved = match (&entry, parse_id(user)) {
        (Some(fields), _) => {
            let id = |text: &str| {
                parse_id(text).ok_or_else(|| format!("user {user:?} has the invalid ID {text:?} in the image"))
            };
            let home = Some(fields[5].to_owned()).filter(|home| home.starts_with('/'));
            User { uid: id(fields[2])?, gid: id(fields[3])?, groups: Vec::new(), home }
        }
        (None, Some(uid)) => User { uid, ..User::default() },
        (None, None) => {
            return Err(format!("the image has no user {user:?} (etc/passwd); use one it has, or a number"));
        }
    };
    let resolve_group = |name: &str| {
        let entry = groups().find(|fields| fields[0] == name).and_then(|fields| parse_id(fields[2]));
        entry
            .or_else(|| parse_id(name))
            .ok_or_else(|| format!("the image has no group {name:?} (etc/group); use one it has, or a number"))
    };
    match primary_group {
        Some(name) => resolved.gid = resolve_group(name)?,
        None => {
            let name = entry.as_ref().map(|fields| fields[0].to_owned());
            let is_member = |fields: &Vec<&str>| {
                let members = fields.get(3).copied().unwrap_or_default();
                name.as_deref().is_some_and(|name| members.split(',').any(|member| member == name))
            };
            resolved.groups = groups().filter(is_member).filter_map(|fields| parse_id(fields[2])).take(256).collect();
        }
    }
    for name in extra_groups {
        resolved.groups.push(resolve_group(name)?);
    }
    resolved.groups.sort_unstable();
    resolved.groups.dedup();
    Ok(resolved)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSWD: &str =
        "root:x:0:0:root:/root:/bin/sh\nweb:x:33:34:web:/srv:/bin/sh\n7:x:1000:1000::/seven:/bin/sh\nbad:x:y:0::/:/\n";
    const GROUP: &str = "root:x:0:\nweb:x:34:\nlogs:x:50:web,root\ntape:x:26:\n";

    fn check(user_spec: &str, extra_groups: &[&str], uid: u32, gid: u32, groups: &[u32]) {
        let extra_groups: Vec<String> = extra_groups.iter().map(|name| (*name).to_owned()).collect();
        let user = resolve(PASSWD, GROUP, user_spec, &extra_groups).unwrap();
        assert_eq!((user.uid, user.gid, user.groups.as_slice()), (uid, gid, groups), "{user_spec}");
    }

    #[test]
    fn resolves_names_and_ids_from_the_image() {
        check("", &[], 0, 0, &[50]);
        check("web", &[], 33, 34, &[50]);
        check("33", &[], 33, 34, &[50]);
        check("web:tape", &["logs", "99"], 33, 26, &[50, 99]);
        check("4711", &[], 4711, 0, &[]);
        check("4711:4712", &[], 4711, 4712, &[]);
        check("7", &[], 1000, 1000, &[]);
        assert_eq!(resolve(PASSWD, GROUP, "web", &[]).unwrap().home.as_deref(), Some("/srv"));
    }

    #[test]
    fn reports_unknown_users_and_groups() {
        for (user_spec, reason) in [
            ("nobody", "the image has no user \"nobody\""),
            ("web:nogroup", "the image has no group \"nogroup\""),
            ("bad", "has the invalid ID \"y\""),
            ("4294967295", "the image has no user"),
        ] {
            let error = resolve(PASSWD, GROUP, user_spec, &[]).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
