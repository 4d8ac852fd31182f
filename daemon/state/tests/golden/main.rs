//! Checks that this release reads the Raft log entries and snapshots of every earlier release, field by field.
//! `commands.json` has one sample of each command, with every field set. Append new samples to it.

#![expect(clippy::unwrap_used, reason = "a test that cannot read its fixtures has failed")]

use std::collections::BTreeSet;

use nomadd_model::Time;
use nomadd_state::{Command, CommandSetRaise, State, snapshot};
use nomadd_testkit::GoldenFiles;

/// The number of commands when the first snapshot fixtures were written.
const FIRST_FIXTURE_COMMANDS: usize = 33;
/// The number of commands that release 0.1 had.
const RELEASE_0_1_COMMANDS: usize = 35;
/// The number of commands when the snapshot fixture with services, variables and volumes was written.
const VOLUME_FIXTURE_COMMANDS: usize = 56;

fn sample_commands() -> Vec<Command> {
    serde_json::from_str(include_str!("commands.json")).unwrap()
}

fn golden_fixtures() -> GoldenFiles {
    GoldenFiles::new(env!("CARGO_MANIFEST_DIR"), env!("CARGO_PKG_VERSION"))
}

/// The state after a short history that places allocations, followed by these commands twice, so that every command
/// finds the objects that it needs.
fn state_after(commands: &[Command]) -> State {
    apply_history(State::new(), commands)
}

/// Release 0.1 did not record the index at which it was raised to the second command set (a numbered group of Raft
/// commands), so that index reads as 0.
fn release_0_1_state(commands: &[Command]) -> State {
    let mut raised = State::new();
    raised.apply(0, Time(0), Command::CommandSetRaise(CommandSetRaise { set: 2 }));
    apply_history(raised, &commands[..RELEASE_0_1_COMMANDS])
}

fn apply_history(mut state: State, commands: &[Command]) -> State {
    let setup: Vec<Command> = serde_json::from_str(include_str!("history.json")).unwrap();
    // Skip deletions, which would leave nothing to compare.
    let is_not_deletion = |command: &&Command| {
        let name = serde_json::to_value(command).unwrap();
        let name = name.as_object().map_or_else(String::new, |map| map.keys().next().unwrap().clone());
        !name.contains("Delete") && !name.contains("Deregister") && name != "Batch"
    };
    let history =
        setup.iter().chain(commands.iter().filter(is_not_deletion)).chain(commands.iter().filter(is_not_deletion));
    for (index, command) in history.enumerate() {
        state.apply(index as u64 + 1, Time(1_700_000_000_000_000_000 + index as i64), command.clone());
    }
    state
}

#[test]
fn the_fixtures_of_every_release_are_read_correctly() {
    let (mut golden, commands) = (golden_fixtures(), sample_commands());
    let read = |bytes: &[u8]| {
        let command = Command::decode(bytes).unwrap();
        // Decoding silently ignores a field whose name has changed, but it would then be missing here.
        assert_eq!(command.encode().unwrap(), bytes, "{command:?}");
        command
    };
    golden.check("commands", &commands, |command| command.encode().unwrap(), read);
    let write = |state: &State| {
        let mut bytes = Vec::new();
        snapshot::write(state, &mut bytes).unwrap();
        bytes
    };
    let states = [
        State::new(),
        state_after(&commands[..FIRST_FIXTURE_COMMANDS]),
        release_0_1_state(&commands),
        state_after(&commands[..VOLUME_FIXTURE_COMMANDS]),
        state_after(&commands),
    ];
    golden.check("snapshot", &states, write, |bytes| {
        let state = snapshot::read(bytes).unwrap();
        assert_eq!(write(&state), bytes, "no field of the snapshot is dropped");
        state
    });
    golden.finish();
}

#[test]
fn every_command_has_a_sample() {
    // serde lists all variants in its error for an unknown one.
    let error = serde_json::from_str::<Command>("\"?\"").unwrap_err().to_string();
    let variants: BTreeSet<String> = error.split('`').skip(3).step_by(2).map(str::to_owned).collect();
    let name = |command: &Command| match serde_json::to_value(command).unwrap() {
        serde_json::Value::String(name) => name,
        other => other.as_object().unwrap().keys().next().unwrap().clone(),
    };
    let sampled: BTreeSet<String> = sample_commands().iter().map(name).collect();
    assert!(variants.len() > 30, "{error}");
    assert_eq!(variants, sampled);
}

#[test]
fn the_sample_state_populates_every_table() {
    let state = state_after(&sample_commands());
    let text = format!("{state:?}");
    assert!(!text.contains(": 0,"), "{text}");
    assert!(state.deployments().next().is_some() && state.evaluations().next().is_some());
    assert!(state.root_keys().next().is_some() && state.cluster_id().is_some());
    assert_eq!((state.service_count(), state.variables().count(), state.variable_locks().count()), (2, 2, 1));
    assert_eq!((state.csi_claims().count(), state.host_volumes().count(), state.sticky_claims().count()), (1, 1, 1));
    assert_eq!((state.children("default", "nightly").count(), state.periodic_jobs().count()), (2, 1));
    assert_eq!(state.failed_groups("default", "report/dispatch-1-a"), ["b"]);
    assert_eq!((state.acl_policies().count(), state.acl_roles().count(), state.acl_tokens().count()), (1, 1, 2));
    assert_eq!((state.acl_auth_methods().count(), state.acl_binding_rules().count()), (1, 1));
    assert_eq!((state.one_time_tokens().count(), state.kv_by_prefix("").count()), (1, 1));
}
