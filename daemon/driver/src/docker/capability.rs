//! Computes a container's capabilities from the defaults, `cap_add`, `cap_drop` and the agent's `allow_caps`.

use std::collections::BTreeSet;

use nomadd_supervisor::container::{CAPABILITIES, DEFAULT_CAPABILITIES};
pub use nomadd_taskconfig::capability::parse;

/// The keyword for all capabilities.
const ALL_KEYWORD: &str = "all";

/// Returns the default value of `allow_caps`.
pub fn default_allowed() -> BTreeSet<&'static str> {
    DEFAULT_CAPABILITIES.into()
}

/// Returns the names of all capabilities.
pub fn all_names() -> BTreeSet<String> {
    CAPABILITIES.map(str::to_owned).into()
}

/// Returns a container's capabilities, or the reason if the job requests one that is not allowed.
pub fn resolve(allow: &BTreeSet<&'static str>, add: &[String], drop: &[String]) -> Result<BTreeSet<String>, String> {
    let (add, dropped) = (parse(add)?, parse(drop)?);
    let drops_all = drop.iter().any(|name| name.eq_ignore_ascii_case(ALL_KEYWORD));
    // As in Docker, a capability that is both added and dropped is dropped, unless the drop is `all`.
    let is_dropped = |name: &&'static str| !drops_all && dropped.contains(name);
    let defaults = DEFAULT_CAPABILITIES.into_iter().filter(|name| allow.contains(name) && !dropped.contains(name));
    let mut granted: BTreeSet<&str> = defaults.collect();
    let requested: BTreeSet<&str> = add.into_iter().filter(|name| !is_dropped(name)).collect();
    let denied: Vec<&str> = requested.iter().copied().filter(|name| !allow.contains(name)).collect();
    if !denied.is_empty() {
        return Err(format!("requests {}, which the agent's allow_caps does not include", denied.join(", ")));
    }
    granted.extend(requested);
    Ok(granted.into_iter().map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn taskconfig_and_supervisor_crates_list_the_same_capabilities() {
        assert_eq!(nomadd_taskconfig::capability::ALL, CAPABILITIES);
    }

    #[test]
    fn requested_capabilities_are_granted_within_allow_caps() {
        let texts = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect::<Vec<_>>();
        let resolve_names =
            |allow: &BTreeSet<&'static str>, add: &[&str], drop: &[&str]| resolve(allow, &texts(add), &texts(drop));
        let allow = default_allowed();
        let defaults = resolve_names(&allow, &[], &[]).unwrap();
        assert!(defaults.contains("CAP_CHOWN") && !defaults.contains("CAP_NET_RAW") && defaults.len() == 13);
        assert_eq!(resolve_names(&allow, &["kill"], &["all"]).unwrap(), BTreeSet::from(["CAP_KILL".to_owned()]));
        assert!(!resolve_names(&allow, &[], &["CAP_MKNOD"]).unwrap().contains("CAP_MKNOD"));
        let all = parse(&texts(&["ALL"])).unwrap();
        let all_but_sys_admin = resolve_names(&all, &["all"], &["sys_admin"]).unwrap();
        assert!(!all_but_sys_admin.contains("CAP_SYS_ADMIN") && all_but_sys_admin.contains("CAP_NET_RAW"));
        let error = resolve_names(&allow, &["sys_admin", "net_raw"], &[]).unwrap_err();
        assert_eq!(error, "requests CAP_NET_RAW, CAP_SYS_ADMIN, which the agent's allow_caps does not include");
        assert_eq!(resolve_names(&allow, &["nett"], &[]).unwrap_err(), "contains \"nett\", which is not a capability");
    }
}
