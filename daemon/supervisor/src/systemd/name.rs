//! What units and slices are called: a pure function of what the task is called.
//!
//! A slice per allocation, `nomad-<alloc12>.slice`; in it `<job>.<group>.<task>.<alloc12>.<restart>.service`. Names keep
//! letters, digits and `_`; everything else is `_`, and each is cut at 40 bytes. The full names are in the description.

use super::manager::Manager;
use crate::spec::{Labels, TaskHandleId};

/// The longest part of a name, in bytes.
const MAX_PART_BYTES: usize = 40;
/// How much of an allocation's id names its slice, in hexadecimal digits.
const ALLOCATION: usize = 12;

/// The slice that all tasks of the node are below.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ParentSlice(String);

impl ParentSlice {
    /// From a cgroup's path; `None` if that is not the path of a slice, such as `nomad.slice` or `a.slice/a-b.slice`.
    pub fn from_cgroup(parent: &str) -> Option<Self> {
        let parts: Vec<&str> = parent.trim_matches('/').split('/').collect();
        let stem = parts.last()?.strip_suffix(".slice")?;
        let plain = |word: &str| {
            !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_' || byte == b':')
        };
        let words: Vec<&str> = stem.split('-').collect();
        let above = (1..=words.len()).map(|count| format!("{}.slice", words[..count].join("-")));
        (words.iter().all(|word| plain(word)) && above.eq(parts.iter().copied())).then(|| Self(stem.to_owned()))
    }

    /// The slice of an allocation.
    pub fn of_allocation(&self, allocation: &str) -> String {
        format!("{}-{}.slice", self.0, short(allocation))
    }

    /// Its own name.
    pub fn unit(&self) -> String {
        format!("{}.slice", self.0)
    }

    /// The folder of settings for all slices of allocations.
    pub fn drop_in_directory(&self) -> String {
        format!("{}-.slice.d", self.0)
    }

    /// The folder of settings for the slice itself.
    pub fn parent_drop_in_directory(&self) -> String {
        format!("{}.slice.d", self.0)
    }
}

/// The service that a process is the main part of, by the lines of its `/proc/PID/cgroup`; `None` if it is in a session, or in
/// the service of another manager.
pub fn own_service<'a>(cgroups: &'a str, manager: &Manager) -> Option<&'a str> {
    let path = cgroups.lines().find_map(|line| {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        matches!(controllers, "" | "name=systemd").then_some(path).filter(|path| *path != "/")
    })?;
    // A user's manager is a service itself; its own units stand below.
    let path = match manager {
        Manager::System => path,
        Manager::User(_) => path.split_once(".service/")?.1,
    };
    let unit = path.split('/').find(|part| !part.is_empty() && !part.ends_with(".slice"))?;
    (unit.ends_with(".service") && path.ends_with(unit)).then_some(unit)
}

/// The names that a task's unit may have, the usual one first. Two tasks of an allocation whose usual names are the same
/// (`a-b` and `a_b`) differ in the second.
pub fn services(id: &TaskHandleId, labels: &Labels) -> [String; 2] {
    let name = |task: String| {
        let (job, group, allocation) = (part(&labels.job), part(&labels.group), short(&id.allocation));
        format!("{job}.{group}.{task}.{allocation}.{}.service", labels.restart)
    };
    let default_value = part(&id.task);
    let distinct = format!("{}_{:08x}", &default_value[..default_value.len().min(MAX_PART_BYTES - 9)], hash(&id.task));
    [name(default_value), name(distinct)]
}

/// What all units of tasks look like, for systemd's matching of names.
pub const PATTERN: &str = "*.*.*.*.*.service";

/// The same of one allocation.
pub fn pattern(allocation: &str) -> String {
    format!("*.*.*.{}.*.service", short(allocation))
}

/// What stands for its allocation in the name of a task's unit.
pub fn allocation(unit: &str) -> Option<&str> {
    unit.rsplit('.').nth(2)
}

fn part(text: &str) -> String {
    let safe = |letter: char| if letter.is_ascii_alphanumeric() { letter } else { '_' };
    let part: String = text.chars().map(safe).take(MAX_PART_BYTES).collect();
    if part.is_empty() { "_".to_owned() } else { part }
}

pub(crate) fn short(allocation: &str) -> String {
    allocation.chars().filter(char::is_ascii_alphanumeric).take(ALLOCATION).collect()
}

/// FNV-1a: equal on every release.
fn hash(text: &str) -> u32 {
    text.bytes().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(job: &str, task: &str) -> [String; 2] {
        let labels = Labels { job: job.into(), group: "g".into(), restart: 3, ..Labels::default() };
        services(&TaskHandleId::new("0a1b2c3d-1111-2222-3333-444455556666", task), &labels)
    }

    #[test]
    fn unit_names_follow_the_job_with_invalid_characters_replaced() {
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
    fn the_units_of_an_allocation_are_found_by_its_part_of_their_names() {
        assert_eq!(pattern("0a1b2c3d-1111-2222-3333-444455556666"), "*.*.*.0a1b2c3d1111.*.service");
    }

    #[test]
    fn an_ordinary_users_agent_is_a_service_below_that_users_manager() {
        let own = |path: &str| own_service(path, &Manager::User("/run/user/1000".into())).map(str::to_owned);
        let below = "0::/user.slice/user-1000.slice/user@1000.service/app.slice/nomadd-user.service\n";
        assert_eq!(own(below).as_deref(), Some("nomadd-user.service"));
        assert_eq!(own("0::/user.slice/user-1000.slice/session-3.scope\n"), None);
    }

    #[test]
    fn tasks_whose_usual_names_are_the_same_differ_in_the_second() {
        for (one, other) in [("a-b", "a_b"), ("ж", "щ"), (&*"x".repeat(300), &*"x".repeat(299))] {
            let (one, other) = (names("j", one), names("j", other));
            assert_eq!(one[0], other[0]);
            assert_ne!(one[1], other[1]);
            assert_ne!(one[0], one[1]);
        }
    }

    #[test]
    fn the_agent_finds_its_own_service_but_not_an_enclosing_one() {
        assert_eq!(own_service("0::/system.slice/nomadd.service\n", &Manager::System), Some("nomadd.service"));
        let hybrid = "5:memory:/system.slice/x.service\n1:name=systemd:/system.slice/nomadd.service\n0::/\n";
        assert_eq!(own_service(hybrid, &Manager::System), Some("nomadd.service"));
        for other in ["/user.slice/user-0.slice/session-1.scope", "/user.slice/user@0.service/app.slice/x.service", "/"]
        {
            assert_eq!(own_service(&format!("0::{other}\n"), &Manager::System), None, "{other}");
        }
    }

    #[test]
    fn a_parent_is_a_slice_at_its_own_place() {
        let slice =
            |parent: &str| ParentSlice::from_cgroup(parent).map(|slice| slice.of_allocation("0a1b2c3d-1111-22"));
        assert_eq!(slice("nomad.slice").as_deref(), Some("nomad-0a1b2c3d1111.slice"));
        assert_eq!(slice("/a.slice/a-b.slice/").as_deref(), Some("a-b-0a1b2c3d1111.slice"));
        for bad in ["nomad", "", "x/nomad.slice", "a-b.slice", "-.slice", ".slice", "a b.slice"] {
            assert_eq!(slice(bad), None, "{bad}");
        }
    }
}
