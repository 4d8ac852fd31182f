//! Tests each validation rule on its own: its errors, its warnings, and what it adds to a job.

use nomadd_admission::{DriverValidator, NoopDriverValidator};
use serde_json::{Map, Value, json};

use crate::{admission_error, admit_in_cluster, fake_cluster, try_admit};

/// A minimal valid job for tests to modify.
fn minimal_job() -> Value {
    json!({"ID": "x", "TaskGroups": [{"Name": "g", "Tasks": [{"Name": "t", "Driver": "raw_exec"}]}]})
}

fn job_with(change: impl FnOnce(&mut Value)) -> Value {
    let mut job = minimal_job();
    change(&mut job);
    job
}

#[test]
fn rejects_unknown_namespace_pool_or_region_and_disabled_drivers() {
    let unknown_scope = job_with(|job| (job["Namespace"], job["NodePool"]) = (json!("nope"), json!("far")));
    assert_eq!(
        admission_error(&unknown_scope),
        "2 errors occurred:\n\t* job \"x\" is in nonexistent namespace \"nope\"\n\t* job \"x\" is in nonexistent node pool \"far\"\n\n"
    );
    // The driver for containers has three names.
    for driver in ["docker", "podman"] {
        let containers = job_with(|job| {
            job["Namespace"] = json!("team-b");
            job["TaskGroups"][0]["Tasks"][0]["Driver"] = json!(driver);
        });
        assert_eq!(
            admission_error(&containers),
            format!("1 error occurred:\n\t* used task driver {driver:?} is not allowed in namespace \"team-b\"\n\n")
        );
    }
    let other_region = job_with(|job| job["Region"] = json!("south"));
    assert_eq!(
        try_admit(&other_region).unwrap_err().errors,
        ["No path to region \"south\": this server is in region \"global\""]
    );
    let accepted = try_admit(&job_with(|job| job["Namespace"] = json!("team-b"))).unwrap();
    assert_eq!(&*accepted.job.node_pool, "gpu", "the namespace's default node pool");
}

#[test]
fn errors_nest_by_group_and_task() {
    let invalid = job_with(|job| {
        job["TaskGroups"][0]["Tasks"][0]["Driver"] = json!("");
    });
    assert_eq!(
        admission_error(&invalid),
        "1 error occurred:\n\t* Task group g validation failed: 1 error occurred:\n\t* Task t validation failed: 1 error occurred:\n\t* Missing task driver\n\n\n\n\n\n"
    );
    let update = job_with(|job| {
        job["TaskGroups"][0]["Update"] = json!({"MinHealthyTime": 600_000_000_000_i64, "HealthyDeadline": 300_000_000_000_i64, "ProgressDeadline": 60_000_000_000_i64});
    });
    assert_eq!(
        admission_error(&update),
        "1 error occurred:\n\t* Task group g validation failed: 2 errors occurred:\n\t* Minimum healthy time must be less than healthy deadline: 10m0s > 5m0s\n\t* Healthy deadline must be less than progress deadline: 5m0s > 1m0s\n\n\n\n"
    );
}

#[test]
fn each_rule_reports_its_error_message() {
    type Change = fn(&mut Value);
    let cases: &[(Change, &str)] = &[
        (|job| job["ID"] = json!(""), "Missing job ID"),
        (|job| job["ID"] = json!("a b"), "Job ID contains a space"),
        (|job| job["ID"] = json!("a".repeat(1100)), "in the job is 1100 bytes long; the limit for a name is 1024"),
        (|job| job["Priority"] = json!(101), "job priority must be between [1, 100]"),
        (|job| job["Datacenters"] = json!([""]), "Job datacenter must be non-empty string"),
        (|job| job["Type"] = json!("daemon"), "Invalid job type: \"daemon\""),
        (|job| job["Payload"] = json!("aGk="), "job can't be submitted with a payload, only dispatched"),
        (|job| job["TaskGroups"][0]["Count"] = json!(-1), "Task group count can't be negative"),
        (
            |job| job["TaskGroups"][0]["Count"] = json!(50_001),
            "total count was greater than configured job_max_count: 50001 > 50000",
        ),
        (|job| job["TaskGroups"][0]["Tasks"] = json!([]), "Missing tasks for task group"),
        (
            |job| job["TaskGroups"] = json!([job["TaskGroups"][0], job["TaskGroups"][0]]),
            "Job task group 2 redefines 'g' from group 1",
        ),
        (|job| job["TaskGroups"][0]["Tasks"][0]["Name"] = json!("a/b"), "Task name cannot include slashes"),
        (|job| job["TaskGroups"][0]["Tasks"][0]["Name"] = json!(".."), "Task name cannot be a relative path"),
        (
            |job| job["TaskGroups"][0]["Tasks"][0]["Resources"] = json!({"CPU": 100, "Cores": 1}),
            "Task can only ask for 'cpu' or 'cores' resource, not both.",
        ),
        (
            |job| job["TaskGroups"][0]["Tasks"][0]["Resources"] = json!({"MemoryMB": 5}),
            "minimum MemoryMB value is 10; got 5",
        ),
        (
            |job| job["TaskGroups"][0]["Tasks"][0]["LogConfig"] = json!({"MaxFiles": 30}),
            "log storage (300 MB) must be less than requested disk capacity (300 MB)",
        ),
        (
            |job| job["TaskGroups"][0]["Tasks"][0]["Lifecycle"] = json!({"Hook": "midway"}),
            "Lifecycle validation failed: invalid hook: midway",
        ),
        (
            |job| job["TaskGroups"][0]["Tasks"][0]["Lifecycle"] = json!({"Hook": "prestart"}),
            "Task group must have at least one main task",
        ),
        (
            |job| job["TaskGroups"][0]["Tasks"][0]["Constraints"] = json!([{"Operand": "distinct_hosts"}]),
            "Constraint 1 has disallowed Operand at task level: distinct_hosts",
        ),
        (
            |job| job["TaskGroups"][0]["Tasks"][0]["Services"] = json!([{"Name": "s", "PortLabel": "http"}]),
            "port label \"http\" referenced by services \"s\" does not exist",
        ),
        (
            |job| job["Constraints"] = json!([{"LTarget": "${attr.a}", "Operand": "regexp", "RTarget": "("}]),
            "Regular expression failed to compile",
        ),
        (
            |job| {
                job["TaskGroups"][0]["Networks"] =
                    json!([{"ReservedPorts": [{"Label": "a", "Value": 80}, {"Label": "b", "Value": 80}]}])
            },
            "Static port 80 already reserved by taskgroup network:a",
        ),
        (
            |job| job["TaskGroups"][0]["Networks"] = json!([{"DynamicPorts": [{"Label": "a"}, {"Label": "a"}]}]),
            "Port label a already in use by taskgroup network",
        ),
        (
            |job| job["TaskGroups"][0]["Services"] = json!([{"Name": "s_", "Provider": "nomad"}]),
            "Service name must be valid per RFC 1123",
        ),
        (
            |job| job["TaskGroups"][0]["Services"] = json!([{"Name": "s", "PortLabel": "p", "Provider": "nomad", "Checks": [{"Type": "script", "Interval": 1_000_000_000}]}]),
            "missing required value timeout. Timeout cannot be less than 1s",
        ),
        (
            |job| job["TaskGroups"][0]["MaxRunDuration"] = json!(5),
            "max_run_duration can only be used with batch or sysbatch jobs",
        ),
    ];
    for (change, expected) in cases {
        let job = job_with(change);
        let text = admission_error(&job);
        assert!(text.contains(expected), "{expected:?} is not in {text}");
    }
    let system = json!({"ID": "x", "Type": "system", "Affinities": [{"LTarget": "a", "Operand": "=", "RTarget": "b"}],
        "TaskGroups": [{"Name": "g", "Count": 2, "ReschedulePolicy": {"Attempts": 1}, "Migrate": {"MaxParallel": 1},
            "Tasks": [{"Name": "t", "Driver": "raw_exec"}]}]});
    let text = admission_error(&system);
    for expected in [
        "System jobs may not have an affinity block",
        "Job task group g has count 2. Count cannot exceed 1 with system scheduler",
        "System or sysbatch jobs should not have a reschedule policy",
        "Job type \"system\" does not allow migrate block",
    ] {
        assert!(text.contains(expected), "{expected:?} is not in {text}");
    }
}

#[test]
fn task_level_networks_may_reuse_port_labels() {
    let network = json!({"DynamicPorts": [{"Label": "http"}]});
    let task = |name: &str| json!({"Name": name, "Driver": "docker", "Resources": {"Networks": [network]}});
    let task_networks = job_with(|job| job["TaskGroups"][0]["Tasks"] = json!([task("web"), task("proxy")]));
    assert_eq!(try_admit(&task_networks).unwrap().job.task_groups[0].tasks.len(), 2);
    let mut with_group_network = task_networks;
    with_group_network["TaskGroups"][0]["Networks"] = json!([network]);
    assert!(
        admission_error(&with_group_network)
            .contains("2 errors occurred:\n\t* Port label http already in use by taskgroup network")
    );
}

#[test]
fn group_http_check_may_name_a_task_and_have_a_url_in_its_query() {
    let job_with_check = |path: &str| {
        let second = 1_000_000_000;
        let check = json!({"Type": "http", "Path": path, "Interval": second, "Timeout": second});
        job_with(|job| {
            job["TaskGroups"][0]["Services"] =
                json!([{"Name": "s", "PortLabel": "http", "TaskName": "t", "Checks": [check]}]);
        })
    };
    let accepted = try_admit(&job_with_check("/health?of=http://db/")).unwrap().job;
    assert_eq!(accepted.task_groups[0].services[0].checks[0].task_name, "t");
    assert!(admission_error(&job_with_check("http://db/health")).contains("relative http path required"));
}

#[test]
fn unsupported_blocks_are_rejected_with_their_location() {
    type Change = fn(&mut Value);
    let cases: &[(Change, &str)] = &[
        (|job| job["Multiregion"] = json!({}), "multiregion"),
        (
            |job| job["TaskGroups"][0]["Consul"] = json!({"Namespace": "n"}),
            "group \"g\": namespace in the consul block",
        ),
        (
            |job| job["TaskGroups"][0]["Tasks"][0]["Resources"] = json!({"Networks": [{"Mode": "none"}]}),
            "group \"g\", task \"t\": mode \"none\" in the network block of a task (set it in the group's network block)",
        ),
        (|job| job["TaskGroups"][0]["Tasks"][0]["Schedule"] = json!({}), "group \"g\", task \"t\": schedule"),
        (
            |job| job["TaskGroups"][0]["Tasks"][0]["Resources"] = json!({"NUMA": {"Affinity": "require"}}),
            "group \"g\", task \"t\": numa in the resources block",
        ),
        (
            |job| job["TaskGroups"][0]["Tasks"][0]["Resources"] = json!({"Devices": [{"Name": "nvidia/gpu"}]}),
            "group \"g\", task \"t\": device in the resources block",
        ),
        (
            |job| job["TaskGroups"][0]["Services"] = json!([{"Name": "s", "Connect": {}}]),
            "group \"g\": connect of service \"s\"",
        ),
    ];
    for (change, expected) in cases {
        let rejection = try_admit(&job_with(change)).unwrap_err();
        assert_eq!(rejection.errors, [format!("{expected} is not supported by this version of nomadd yet")]);
    }
}

#[test]
fn bridge_mode_adds_cni_plugin_constraints() {
    let job = job_with(|job| {
        job["TaskGroups"][0]["Networks"] = json!([{"Mode": "bridge", "Hostname": "web-${NOMAD_ALLOC_INDEX}"}])
    });
    let admitted = try_admit(&job).unwrap();
    let implied: Vec<String> = admitted.job.task_groups[0]
        .constraints
        .iter()
        .map(|constraint| format!("{} {} {}", constraint.l_target, constraint.operand, constraint.r_target))
        .collect();
    let plugins = ["bridge", "firewall", "host-local", "loopback", "portmap"];
    let expected = plugins.map(|plugin| format!("${{attr.plugins.cni.version.{plugin}}} semver >= 0.4.0"));
    assert_eq!(implied, expected);
    let warnings = admitted.warnings.join(" ");
    assert!(
        warnings.contains("no effect on task \"t\": raw_exec sees the files and the name of the host"),
        "{warnings}"
    );
}

#[test]
fn container_with_a_remapped_port_needs_the_bridge_plugins() {
    let needs_bridge = |driver: &str, config: Value, port: Value| {
        let job = job_with(|job| {
            let kind = if port["Value"].is_null() { "DynamicPorts" } else { "ReservedPorts" };
            job["TaskGroups"][0]["Networks"] = json!([{ kind: [port] }]);
            job["TaskGroups"][0]["Tasks"][0] = json!({"Name": "t", "Driver": driver, "Config": config});
        });
        let accepted = try_admit(&job).unwrap().job;
        let mut constraints = accepted.task_groups[0].constraints.iter();
        constraints.any(|constraint| constraint.l_target.contains("plugins.cni.version.portmap"))
    };
    let dynamic_port = || json!({"Label": "http", "To": 80});
    let config_with_port = || json!({"image": "x", "ports": ["http"]});
    assert!(needs_bridge("docker", config_with_port(), dynamic_port()));
    assert!(needs_bridge("podman", json!({"image": "x", "port_map": [{"http": 80}]}), json!({"Label": "http"})));
    assert!(needs_bridge("docker", json!({"image": "x", "network_mode": "bridge"}), json!({"Label": "http"})));
    assert!(needs_bridge("docker", json!({"image": "x", "cap_add": ["net_admin"]}), json!({"Label": "http"})));
    assert!(!needs_bridge("docker", json!({"image": "x"}), dynamic_port()), "the container does not list the port");
    assert!(!needs_bridge("docker", config_with_port(), json!({"Label": "http", "Value": 80, "To": 80})));
    assert!(!needs_bridge("docker", config_with_port(), json!({"Label": "http"})));
    assert!(!needs_bridge("docker", json!({"image": "x", "ports": ["http"], "network_mode": "host"}), dynamic_port()));
    assert!(!needs_bridge("raw_exec", json!({"command": "x", "ports": ["http"]}), dynamic_port()));
}

#[test]
fn invalid_networks_are_rejected_and_unused_keys_cause_warnings() {
    for (network, expected) in [
        (json!({"Mode": "weave"}), "network mode \"weave\" is none of"),
        (json!({"Mode": "cni/"}), "network mode \"cni/\" is none of"),
        (json!({"Mode": "bridge", "Hostname": "a_b"}), "Hostname \"a_b\" is not a valid DNS name"),
        (json!({"Mode": "bridge", "DNS": {"Searches": ["a\nb"]}}), "\"a\\nb\" in the dns block"),
    ] {
        let text = admission_error(&job_with(|job| job["TaskGroups"][0]["Networks"] = json!([network])));
        assert!(text.contains(expected), "{expected:?} is not in {text}");
    }
    let warnings_for = |network: Value| {
        let job = job_with(|job| job["TaskGroups"][0]["Networks"] = json!([network]));
        try_admit(&job).unwrap().warnings.join(" ")
    };
    assert!(warnings_for(json!({"Hostname": "web"})).contains("hostname of a network of mode \"host\" has no effect"));
    assert!(warnings_for(json!({"Mode": "none", "CNI": {"Args": {"a": "b"}}})).contains("cni of a network"));
    assert_eq!(warnings_for(json!({"Mode": "cni/mine", "CNI": {"Args": {"a": "b"}}})), "");
}

#[test]
fn driver_errors_reject_the_job() {
    struct RequiresCommand;
    impl DriverValidator for RequiresCommand {
        fn check(&self, driver: &str, config: &Map<String, Value>) -> Vec<String> {
            if config.contains_key("command") { Vec::new() } else { vec![format!("{driver}: command is missing")] }
        }
    }
    let text = admit_in_cluster(&fake_cluster(), &RequiresCommand, None, &minimal_job()).unwrap_err().to_string();
    assert!(text.contains("Task t validation failed: 1 error occurred:\n\t* raw_exec: command is missing"), "{text}");
}

#[test]
fn memory_max_warns_unless_oversubscription_is_enabled() {
    let oversubscribed =
        job_with(|job| job["TaskGroups"][0]["Tasks"][0]["Resources"] = json!({"MemoryMB": 20, "MemoryMaxMB": 40}));
    let warnings = try_admit(&oversubscribed).unwrap().warnings;
    assert_eq!(
        warnings,
        [
            "Memory oversubscription is not enabled; Task \"g.t\" memory_max value will be ignored. Update the Scheduler Configuration to allow oversubscription."
        ]
    );
    let mut permissive = fake_cluster();
    permissive.scheduler.memory_oversubscription_enabled = true;
    assert_eq!(
        admit_in_cluster(&permissive, &NoopDriverValidator, None, &oversubscribed).unwrap().warnings,
        Vec::<String>::new()
    );
}

#[test]
fn nomads_implied_consul_constraint_is_removed() {
    let consul = |version: &str| json!({"LTarget": "${attr.consul.version}", "Operand": "semver", "RTarget": version});
    let admitted_constraints = |services: Value| {
        let job = job_with(|job| {
            job["TaskGroups"][0]["Constraints"] = json!([consul(">= 1.8.0"), consul(">= 1.18.0")]);
            job["TaskGroups"][0]["Services"] = services;
        });
        serde_json::to_value(&try_admit(&job).unwrap().job.task_groups[0].constraints).unwrap()
    };
    assert_eq!(
        admitted_constraints(json!([{"Name": "s"}])),
        json!([consul(">= 1.18.0")]),
        "the job author's constraint is kept"
    );
    assert_eq!(admitted_constraints(json!([])), json!([consul(">= 1.8.0"), consul(">= 1.18.0")]));
}

#[test]
fn stop_on_client_after_is_accepted_with_zero_lost_after() {
    let disconnect = |lost_after: u64| {
        let block = json!({"LostAfter": lost_after, "StopOnClientAfter": 60_000_000_000_u64, "Replace": true,
            "Reconcile": "best_score"});
        job_with(|job| job["TaskGroups"][0]["Disconnect"] = block)
    };
    assert!(try_admit(&disconnect(0)).is_ok(), "Nomad exports an unset LostAfter as 0");
    assert!(admission_error(&disconnect(1)).contains("cannot be used together"));
}

#[test]
fn a_host_volume_may_set_an_access_mode() {
    let volume = |access: &str, attachment: &str| {
        let request = json!({"Name": "v", "Type": "host", "Source": "data", "AccessMode": access,
            "AttachmentMode": attachment});
        job_with(|job| job["TaskGroups"][0]["Volumes"] = json!({"v": request}))
    };
    assert!(try_admit(&volume("single-node-writer", "file-system")).is_ok());
    assert!(admission_error(&volume("single-node-reader-only", "")).contains("volumes must be read-only"));
    assert!(
        admission_error(&volume("multi-node-multi-writer", ""))
            .contains("cannot have access mode multi-node-multi-writer")
    );
    assert!(admission_error(&volume("", "block-device")).contains("cannot have attachment mode block-device"));
}

#[test]
fn kill_signal_adds_a_signals_constraint() {
    let job = job_with(|job| job["TaskGroups"][0]["Tasks"][0]["KillSignal"] = json!("SIGINT"));
    let accepted = try_admit(&job).unwrap().job;
    assert_eq!(
        serde_json::to_value(&accepted.task_groups[0].constraints).unwrap(),
        json!([{"LTarget": "${attr.os.signals}", "Operand": "set_contains", "RTarget": "SIGINT"}])
    );
}

#[test]
fn regexp_size_limit_applies_to_the_whole_job() {
    let pattern = |length: usize| json!({"LTarget": "${attr.a}", "Operand": "regexp", "RTarget": "a".repeat(length)});
    let job_with_patterns =
        |count: usize| job_with(|job| job["Constraints"] = (0..count).map(|_| pattern(100)).collect());
    assert!(try_admit(&job_with_patterns(100)).is_ok());
    assert!(
        admission_error(&job_with_patterns(101))
            .contains("the regular expressions of constraints and affinities total 10100 bytes")
    );
    let two_groups = job_with(|job| {
        let group = job["TaskGroups"][0].clone();
        (job["Constraints"], job["TaskGroups"]) = (json!([pattern(5_001)]), json!([group, group]));
    });
    assert!(admission_error(&two_groups).contains("total 10002 bytes"));
}

#[test]
fn scaling_policies_keep_their_ids() {
    let scaled = job_with(|job| job["TaskGroups"][0]["Scaling"] = json!({"Max": 5}));
    let mut existing = try_admit(&scaled).unwrap().job;
    let id = "237fa063-8fdc-cf71-05e4-4b5026e640dc".parse().unwrap();
    existing.task_groups[0].scaling.as_mut().unwrap().id = id;
    let resubmitted = admit_in_cluster(&fake_cluster(), &NoopDriverValidator, Some(&existing), &scaled).unwrap().job;
    assert_eq!(resubmitted.task_groups[0].scaling.as_ref().unwrap().id, id);
}

#[test]
fn changing_the_job_type_is_rejected() {
    let existing = try_admit(&minimal_job()).unwrap().job;
    let batch = job_with(|job| job["Type"] = "batch".into());
    let rejection =
        admit_in_cluster(&fake_cluster(), &NoopDriverValidator, Some(&existing), &batch).unwrap_err().to_string();
    assert!(rejection.contains(r#"cannot update job from type "service" to "batch""#), "{rejection}");
    assert!(admit_in_cluster(&fake_cluster(), &NoopDriverValidator, Some(&existing), &minimal_job()).is_ok());
}

#[test]
fn batch_blocks_and_dependencies_are_checked() {
    for (change, expected) in [
        (json!({"Periodic": {"Spec": "* * * * *"}}), "Periodic can only be used with"),
        (json!({"Type": "batch", "Periodic": {"Spec": "* * * * *", "TimeZone": "Mars/Base"}}), "Mars/Base"),
        (json!({"Type": "batch", "ParameterizedJob": {"Payload": "maybe"}}), "Unknown payload requirement"),
        (json!({"Type": "batch", "ParameterizedJob": {"MetaRequired": ["a"], "MetaOptional": ["a"]}}), "both: [a]"),
        (json!({"DependsOn": [{"Name": "x"}]}), "depends on itself"),
        (json!({"DependsOn": [{"Name": "db"}, {"Name": "db"}]}), "twice"),
    ] {
        let message =
            admission_error(&job_with(|job| job.as_object_mut().unwrap().extend(change.as_object().unwrap().clone())));
        assert!(message.contains(expected), "{message}");
    }
    let self_dependency =
        job_with(|job| job["TaskGroups"][0]["DependsOn"] = json!([{"Name": "g", "Condition": "complete"}]));
    assert!(["never complete", "g -> g"].iter().all(|part| admission_error(&self_dependency).contains(part)));
}

#[test]
fn the_inputs_and_identities_of_a_task_are_checked() {
    for (key, value, expected) in [
        ("Artifacts", json!([{"GetterSource": "https://example.com/a", "RelativeDest": "../../x"}]), "escapes"),
        ("DispatchPayload", json!({"File": "../x"}), "below the task's local directory"),
        ("Actions", json!([{"Name": "a b", "Command": "x"}]), "white space"),
        ("Identities", json!([{"Name": "a"}, {"Name": "a"}]), "Duplicate identities"),
        ("Identities", json!([{"Name": "a", "File": true, "Filepath": "../a"}]), "escapes the task directory"),
        ("Secrets", json!([{"Name": "a", "Provider": "vault", "Path": "p"}]), "needs a vault block"),
    ] {
        let message = admission_error(&job_with(|job| job["TaskGroups"][0]["Tasks"][0][key] = value));
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn vault_block_adds_an_identity_and_submitted_parent_id_is_ignored() {
    let accepted = try_admit(&job_with(|job| {
        job["ParentID"] = json!("other");
        job["TaskGroups"][0]["Tasks"][0]["Vault"] = json!({"Policies": ["old"]});
    }))
    .unwrap();
    assert_eq!(accepted.job.task_groups[0].tasks[0].identities[0].name, "vault_default");
    assert!(accepted.job.parent_id.is_empty() && accepted.warnings[0].contains("policies"), "{:?}", accepted.warnings);
}

#[test]
fn disk_in_a_task_is_accepted_with_a_warning() {
    let accepted =
        try_admit(&job_with(|job| job["TaskGroups"][0]["Tasks"][0]["Resources"] = json!({"DiskMB": 100}))).unwrap();
    assert!(accepted.warnings[0].contains("ephemeral_disk"), "{:?}", accepted.warnings);
}
