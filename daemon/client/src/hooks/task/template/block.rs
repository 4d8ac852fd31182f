//! Turns the settings of a `template` block into modes and durations. No I/O.

use std::time::Duration;

use nomadd_model::{Template, TemplateSettings};

use super::error::TemplateBlockErrorKind;
use crate::hooks::files::Permissions;

impl Permissions {
    /// A setuid file written by the agent would give a task root privileges, so those bits are rejected.
    pub(super) fn from_template(template: &Template) -> Result<Self, TemplateBlockErrorKind> {
        let text = if template.perms.is_empty() { "644" } else { &template.perms };
        let mode = u32::from_str_radix(text, 8).ok().filter(|mode| *mode <= 0o1777);
        let parse_id = |id: Option<i64>| {
            let valid = |id| {
                u32::try_from(id).ok().filter(|id| *id != u32::MAX).ok_or(TemplateBlockErrorKind::InvalidOwner(id))
            };
            id.filter(|id| *id >= 0).map(valid).transpose()
        };
        let mode = mode.ok_or_else(|| TemplateBlockErrorKind::InvalidPermissions(text.to_owned()))?;
        Ok(Self { mode, uid: parse_id(template.uid)?, gid: parse_id(template.gid)? })
    }
}

/// The `wait` block: a change is rendered once the data has not changed for `min`, and at the latest after `max`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Debounce {
    pub min: Duration,
    pub max: Duration,
}

impl Debounce {
    pub fn from_template(template: &Template, settings: &TemplateSettings) -> Self {
        let Some(configured) = template.wait.as_ref().filter(|wait| wait.min.is_some() || wait.max.is_some()) else {
            return Self { min: settings.wait.0.to_std(), max: settings.wait.1.to_std() };
        };
        let min = configured.min.unwrap_or(settings.wait.0).to_std();
        let max = configured.max.map_or(min.saturating_mul(4), |max| max.to_std());
        let (lowest, highest) = settings
            .wait_bounds
            .map_or((Duration::ZERO, Duration::MAX), |(lower, upper)| (lower.to_std(), upper.to_std()));
        let clamp = |wait: Duration| wait.min(highest).max(lowest);
        Self { min: clamp(min), max: clamp(max) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_setuid_and_setgid_modes() {
        let parse = |perms: &str| {
            Permissions::from_template(&Template { perms: perms.into(), uid: Some(-1), ..Template::default() })
        };
        assert_eq!(parse("0600").unwrap(), Permissions { mode: 0o600, uid: None, gid: None });
        assert!(parse("4755").is_err() && parse("2755").is_err() && parse("rw").is_err());
    }

    #[test]
    fn wait_bounds_clamp_the_wait_of_a_job() {
        let seconds = nomadd_model::Duration::from_secs;
        let settings = TemplateSettings { wait_bounds: Some((seconds(2), seconds(10))), ..TemplateSettings::default() };
        let mut template = Template::default();
        assert_eq!(
            Debounce::from_template(&template, &settings),
            Debounce { min: Duration::from_secs(5), max: Duration::from_secs(240) }
        );
        let wait = template.wait.get_or_insert_default();
        (wait.min, wait.max) = (Some(seconds(0)), Some(seconds(60)));
        assert_eq!(
            Debounce::from_template(&template, &settings),
            Debounce { min: Duration::from_secs(2), max: Duration::from_secs(10) }
        );
    }
}
