//! Enforces a driver's `denied_host_uids` and `denied_host_gids`.

use nomadd_supervisor::users::{self, User, UserError};

use crate::registry::PrepareError;
use crate::schema::ConfigError;

/// The user and group ID ranges that a driver's tasks may not run as.
#[derive(Debug)]
pub(crate) struct DeniedIds {
    driver: &'static str,
    uids: Vec<(u32, u32)>,
    gids: Vec<(u32, u32)>,
}

impl DeniedIds {
    /// Parses range lists such as `0,10-20`.
    pub(crate) fn new(driver: &'static str, uids: &str, gids: &str) -> Result<Self, ConfigError> {
        let uids = parse_ranges(driver, "denied_host_uids", uids)?;
        Ok(Self { driver, uids, gids: parse_ranges(driver, "denied_host_gids", gids)? })
    }

    /// Whether no ID is denied.
    pub(crate) fn is_empty(&self) -> bool {
        self.uids.is_empty() && self.gids.is_empty()
    }

    /// Looks up a user by name or ID, and fails if the user or one of its groups is denied.
    pub(crate) fn lookup_user(&self, name_or_id: &str) -> Result<User, PrepareError> {
        let user = users::lookup(name_or_id).map_err(|error| match error {
            UserError::UnknownUser(_) => PrepareError::UnknownUser(name_or_id.to_owned()),
            other => PrepareError::User { user: name_or_id.to_owned(), reason: nomadd_text::error_chain(&other) },
        })?;
        let denied = |kind, id, key| PrepareError::Denied { driver: self.driver, kind, id, key };
        let in_ranges =
            |ranges: &[(u32, u32)], id: u32| ranges.iter().any(|(first, last)| (*first..=*last).contains(&id));
        if in_ranges(&self.uids, user.uid) {
            return Err(denied("uid", user.uid, "denied_host_uids"));
        }
        match std::iter::once(&user.gid).chain(&user.groups).find(|gid| in_ranges(&self.gids, **gid)) {
            Some(gid) => Err(denied("gid", *gid, "denied_host_gids")),
            None => Ok(user),
        }
    }
}

fn parse_ranges(driver: &str, key: &str, text: &str) -> Result<Vec<(u32, u32)>, ConfigError> {
    let parts = text.split(',').map(str::trim).filter(|part| !part.is_empty());
    parts
        .map(|part| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            match (first.trim().parse(), last.trim().parse()) {
                (Ok(first), Ok(last)) if first <= last => Ok((first, last)),
                _ => Err(ConfigError {
                    driver: driver.to_owned(),
                    key: key.to_owned(),
                    reason: format!("contains {part:?}, which is neither an ID nor a range like 10-20"),
                    suggestion: None,
                }),
            }
        })
        .collect()
}
