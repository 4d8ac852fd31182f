//! Derives unit and slice names from a task's names. Pure.
//!
//! Each allocation has a slice `nomad-<alloc12>.slice` with services
//! `<job>.<group>.<task>.<alloc12>.<restart>.service`. Characters other than letters, digits and `_` become `_`, and
//! each part is truncated to 40 bytes. The unit's description has the full names.

use super::manager::ServiceManager;
use crate::spec::{TaskHandleId, TaskLabels};

/// The longest part of a name, in bytes.
const MAX_PART_BYTES: usize = 40;
/// The number of hexadecimal digits of an allocation ID in its slice's name.
const SHORT_ID_LENGTH: usize = 12;

/// The parent slice of all tasks on the node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParentSlice(String);

impl ParentSlice {
    /// Parses a slice's cgroup path, such as `nomad.slice` or `a.slice/a-b.slice`. Returns `None` for any other path.
    pub fn from_cgroup(parent: &str) -> Option<Self> {
        let parts: Vec<&str> = parent.trim_matches('/').split('/').collect();
        let stem = parts.last()?.strip_suffix(".slice")?;
        let is_valid_segment = |segment: &str| {
            !segment.is_empty()
                && segment.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b':')
        };
        let segments: Vec<&str> = stem.split('-').collect();
        let ancestors = (1..=segments.len()).map(|count| format!("{}.slice", segments[..count].join("-")));
        (segments.iter().all(|segment| is_valid_segment(segment)) && ancestors.eq(parts.iter().copied()))
            .then(|| Self(stem.to_owned()))
    }

    /// The slice of an allocation.
    pub fn for_allocation(&self, allocation: &str) -> String {
        format!("{}-{}.slice", self.0, short_id(allocation))
    }

    /// Returns the parent slice's unit name.
    pub fn unit(&self) -> String {
        format!("{}.slice", self.0)
    }

    /// Returns the drop-in directory shared by all allocation slices.
    pub fn drop_in_directory(&self) -> String {
        format!("{}-.slice.d", self.0)
    }

    /// Returns the parent slice's own drop-in directory.
    pub fn parent_drop_in_directory(&self) -> String {
        format!("{}.slice.d", self.0)
    }
}

/// Finds a process's service in its `/proc/PID/cgroup`. Returns `None` if it runs in a session or under another
/// manager.
pub fn own_service<'a>(cgroups: &'a str, manager: &ServiceManager) -> Option<&'a str> {
    let path = cgroups.lines().find_map(|line| {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        matches!(controllers, "" | "name=systemd").then_some(path).filter(|path| *path != "/")
    })?;
    // A user's manager is itself a service, with its units below it.
    let path = match manager {
        ServiceManager::System => path,
        ServiceManager::User(_) => path.split_once(".service/")?.1,
    };
    let unit = path.split('/').find(|part| !part.is_empty() && !part.ends_with(".slice"))?;
    (unit.ends_with(".service") && path.ends_with(unit)).then_some(unit)
}

/// Returns the preferred unit name of a task and a fallback. The fallback distinguishes tasks whose preferred names
/// collide, such as `a-b` and `a_b`.
pub fn service_names(id: &TaskHandleId, labels: &TaskLabels) -> [String; 2] {
    let name = |task: String| {
        let (job, group, allocation) =
            (sanitize_part(&labels.job), sanitize_part(&labels.group), short_id(&id.allocation));
        format!("{job}.{group}.{task}.{allocation}.{}.service", labels.restart_count)
    };
    let preferred = sanitize_part(&id.task);
    let fallback = format!("{}_{:08x}", &preferred[..preferred.len().min(MAX_PART_BYTES - 9)], hash(&id.task));
    [name(preferred), name(fallback)]
}

/// The pattern that matches all task units.
pub const TASK_UNIT_PATTERN: &str = "*.*.*.*.*.service";

/// Returns the pattern that matches one allocation's task units.
pub fn allocation_unit_pattern(allocation: &str) -> String {
    format!("*.*.*.{}.*.service", short_id(allocation))
}

/// Returns the short allocation ID in a task unit's name.
pub fn short_id_from_unit(unit: &str) -> Option<&str> {
    unit.rsplit('.').nth(2)
}

fn sanitize_part(text: &str) -> String {
    let sanitize = |character: char| if character.is_ascii_alphanumeric() { character } else { '_' };
    let part: String = text.chars().map(sanitize).take(MAX_PART_BYTES).collect();
    if part.is_empty() { "_".to_owned() } else { part }
}

pub(crate) fn short_id(allocation: &str) -> String {
    allocation.chars().filter(char::is_ascii_alphanumeric).take(SHORT_ID_LENGTH).collect()
}

/// FNV-1a, which is stable across releases.
fn hash(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(job: &str, task: &str) -> [String; 2] {
        let labels = TaskLabels { job: job.into(), group: "g".into(), restart_count: 3, ..TaskLabels::default() };
        service_names(&TaskHandleId::new("0a1b2c3d-1111-2222-3333-444455556666", task), &labels)
    }

    #[test]
    fn unit_names_are_built_from_sanitized_job_group_and_task_names() {
        assert_eq!(names("web", "server")[0], "web.g.server.0a1b2c3d1111.3.service");
        assert_eq!(names("web-api", "a.b")[0], "web_api.g.a_b.0a1b2c3d1111.3.service");
        assert_eq!(names("a/b", "")[0], "a_b.g._.0a1b2c3d1111.3.service");
        assert_eq!(names("größe", "ж")[0], "gr__e.g._.0a1b2c3d1111.3.service");
        let long = names(&"x".repeat(300), &"ü".repeat(300));
        for name in &long {
            assert!(name.len() < 256 && name.split('.').all(|part| part.len() <= MAX_PART_BYTES), "{name}");
        }
    }

    #[test]
    fn allocation_pattern_contains_the_short_id() {
        assert_eq!(allocation_unit_pattern("0a1b2c3d-1111-2222-3333-444455556666"), "*.*.*.0a1b2c3d1111.*.service");
    }

    #[test]
    fn finds_the_agents_service_under_a_user_manager() {
        let service_of =
            |path: &str| own_service(path, &ServiceManager::User("/run/user/1000".into())).map(str::to_owned);
        let user_cgroup = "0::/user.slice/user-1000.slice/user@1000.service/app.slice/nomadd-user.service\n";
        assert_eq!(service_of(user_cgroup).as_deref(), Some("nomadd-user.service"));
        assert_eq!(service_of("0::/user.slice/user-1000.slice/session-3.scope\n"), None);
    }

    #[test]
    fn colliding_preferred_names_have_distinct_fallbacks() {
        for (left, right) in [("a-b", "a_b"), ("ж", "щ"), (&*"x".repeat(300), &*"x".repeat(299))] {
            let (left, right) = (names("j", left), names("j", right));
            assert_eq!(left[0], right[0]);
            assert_ne!(left[1], right[1]);
            assert_ne!(left[0], left[1]);
        }
    }

    #[test]
    fn the_agent_finds_its_own_service_but_not_an_enclosing_one() {
        assert_eq!(own_service("0::/system.slice/nomadd.service\n", &ServiceManager::System), Some("nomadd.service"));
        let hybrid = "5:memory:/system.slice/x.service\n1:name=systemd:/system.slice/nomadd.service\n0::/\n";
        assert_eq!(own_service(hybrid, &ServiceManager::System), Some("nomadd.service"));
        for other in ["/user.slice/user-0.slice/session-1.scope", "/user.slice/user@0.service/app.slice/x.service", "/"]
        {
            assert_eq!(own_service(&format!("0::{other}\n"), &ServiceManager::System), None, "{other}");
        }
    }

    #[test]
    fn parent_must_be_a_slice_path_that_lists_all_its_ancestors() {
        let slice =
            |parent: &str| ParentSlice::from_cgroup(parent).map(|slice| slice.for_allocation("0a1b2c3d-1111-22"));
        assert_eq!(slice("nomad.slice").as_deref(), Some("nomad-0a1b2c3d1111.slice"));
        assert_eq!(slice("/a.slice/a-b.slice/").as_deref(), Some("a-b-0a1b2c3d1111.slice"));
        for bad in ["nomad", "", "x/nomad.slice", "a-b.slice", "-.slice", ".slice", "a b.slice"] {
            assert_eq!(slice(bad), None, "{bad}");
        }
    }
}
