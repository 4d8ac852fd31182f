//! The rules for a group's allocations while their node is disconnected.
//!
//! Servers, the scheduler and clients all use these. If they interpreted a job differently, an allocation could run
//! twice.

use crate::group::TaskGroup;
use crate::value::Duration;

/// The rules for a group's allocations while their node is disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DisconnectRules {
    /// How long they may take to reconnect. If absent, they are lost immediately.
    pub lost_after: Option<Duration>,
    /// How long their client runs them without a server before stopping them. If absent, they keep running.
    pub stop_after: Option<Duration>,
    /// Whether they are replaced while they may still reconnect.
    pub replace: bool,
}

impl Default for DisconnectRules {
    /// The rules of a group without disconnect settings.
    fn default() -> Self {
        Self { lost_after: None, stop_after: None, replace: true }
    }
}

impl TaskGroup {
    /// The rules of the `disconnect` block. The deprecated fields, which Nomad ignores, apply only if there is no such
    /// block.
    pub fn disconnect_rules(&self) -> DisconnectRules {
        let (lost_after, stop_after, replace) = match &self.disconnect {
            Some(block) => (block.lost_after, block.stop_on_client_after, block.replace),
            None => (self.max_client_disconnect, self.stop_after_client_disconnect, !self.prevent_reschedule_on_lost),
        };
        // Nomad writes 0 for none.
        let positive = |duration: Option<Duration>| duration.filter(|duration| duration.0 > 0);
        DisconnectRules { lost_after: positive(lost_after), stop_after: positive(stop_after), replace }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::DisconnectStrategy;

    #[test]
    fn deprecated_fields_apply_only_without_a_disconnect_block() {
        let [zero, minute, hour] = [0, 60, 3_600].map(|seconds| Some(Duration::from_secs(seconds)));
        let block = |lost_after, stop_on_client_after, replace| {
            Some(DisconnectStrategy { lost_after, stop_on_client_after, replace, ..DisconnectStrategy::default() })
        };
        // Each case: the block, the three deprecated fields (the last is the inverse of `replace`), and the expected
        // rules.
        for (disconnect, deprecated, rules) in [
            (None, (None, None, false), (None, None, true)),
            (None, (hour, zero, false), (hour, None, true)),
            (None, (None, hour, true), (None, hour, false)),
            (block(None, None, true), (hour, hour, true), (None, None, true)),
            (block(minute, zero, false), (hour, hour, false), (minute, None, false)),
            (block(None, minute, true), (hour, None, true), (None, minute, true)),
        ] {
            let group = TaskGroup {
                disconnect,
                max_client_disconnect: deprecated.0,
                stop_after_client_disconnect: deprecated.1,
                prevent_reschedule_on_lost: deprecated.2,
                ..TaskGroup::default()
            };
            let (lost_after, stop_after, replace) = rules;
            let expected = DisconnectRules { lost_after, stop_after, replace };
            assert_eq!(group.disconnect_rules(), expected, "{:?} with {deprecated:?}", group.disconnect);
        }
    }
}
