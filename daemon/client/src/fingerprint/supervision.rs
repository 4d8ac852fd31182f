//! Attributes for what this agent cannot do: limits that are not enforced, and features that need root.

use nomadd_model::Node;
use nomadd_supervisor::{EnforcedLimits, effective_uid, users};

/// Adds `nomadd.not_enforced`, the kinds of limits that are not enforced, and `nomadd.user`, the agent's user unless it
/// is root.
pub fn fingerprint(node: &mut Node, enforcement: &EnforcedLimits) {
    let missing: Vec<&str> = enforcement.missing().map(|(controller, _)| controller.as_str()).collect();
    super::set_attribute(node, "nomadd.not_enforced", missing.join(", "));
    let uid = effective_uid();
    if uid == 0 {
        return;
    }
    let user_name = users::lookup(&uid.to_string()).ok().and_then(|user| user.name);
    let name = user_name.map_or_else(|| uid.to_string(), |name| name.to_string_lossy().into_owned());
    tracing::warn!(
        user = name,
        "the agent is not root: only raw_exec tasks run, as the agent's user; exec, java, containers, group \
         networks and volume mounts need root"
    );
    super::set_attribute(node, "nomadd.user", name);
}
