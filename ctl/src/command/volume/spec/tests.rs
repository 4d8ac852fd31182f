//! Tests of volume specifications: the current and legacy forms, and their errors.

use super::*;

fn parse_csi(text: &str) -> CSIVolume {
    let VolumeSpec::Csi(volume) = parse("v.hcl", text).unwrap() else { panic!("not a CSI volume") };
    *volume
}

#[test]
fn top_level_modes_are_one_capability() {
    let modes = "access_mode = \"single-node-writer\"\nattachment_mode = \"file-system\"\n";
    let old = parse_csi(&format!("type = \"csi\"\n{modes}"));
    assert_eq!(old.requested_capabilities.len(), 1);
    assert_eq!(old, parse_csi(&format!("type = \"csi\"\ncapability {{\n{modes}}}\n")));
}

#[test]
fn hcl_and_json_give_the_same_volume() {
    let hcl = parse_csi(
        r#"type = "csi"
capacity_min = "1GiB"
capacity_max = 2000000000
force_detach_after = "5m"
secrets { key = "s" }
mount_options { mount_flags = ["noatime"] }
topology_request {
  required {
    topology { segments { "topology.example/zone" = "a" } }
    topology { segments { "topology.example/zone" = "b" } }
  }
}"#,
    );
    let json = parse_csi(
        r#"{"type": "csi", "capacity_min": "1GiB", "capacity_max": "2G", "force_detach_after": "300s",
            "secrets": [{"key": "s"}], "mount_options": {"mount_flags": ["noatime"]},
            "topology_request": {"required": [{"topology": [
              {"segments": {"topology.example/zone": "a"}}, {"segments": {"topology.example/zone": "b"}}]}]}}"#,
    );
    assert_eq!(hcl, json);
    assert_eq!((hcl.requested_capacity_min, hcl.force_detach_after.0), (1 << 30, 300_000_000_000));
    assert_eq!(hcl.secrets["key"], "s");
    assert_eq!(hcl.requested_topologies.unwrap().required[1].segments["topology.example/zone"], "b");
}

#[test]
fn a_host_volume_keeps_its_constraints_and_an_unquoted_mode() {
    let text = "type = \"host\"\nparameters { mode = 0750 }\nconstraint {\n  attribute = \"${attr.kernel.name}\"\n  value = \"linux\"\n}";
    let VolumeSpec::Host(volume) = parse("v.hcl", text).unwrap() else { panic!("not a host volume") };
    assert_eq!(volume.parameters["mode"], "0750");
    let Constraint { l_target, operand, r_target } = &volume.constraints[0];
    assert_eq!([l_target, operand, r_target], ["${attr.kernel.name}", "=", "linux"]);
}

#[test]
fn errors_include_the_position_and_a_suggestion() {
    for (text, expected) in [
        ("type = \"csi\"\nplugin = \"p\"", "v.hcl:2:1: \"plugin\" is not known here; did you mean \"plugin_id\"?"),
        (
            "type = \"csi\"\nmount_options {\n  fstype = \"x\"\n}",
            "v.hcl:3:3: \"fstype\" is not known here; did you mean \"fs_type\"?",
        ),
        ("tpye = \"csi\"", "v.hcl:1:1: \"tpye\" is not known here; did you mean \"type\"?"),
        ("name = \"a\"", "v.hcl: type is missing"),
        ("type = \"host\"\nsecrets {}", "v.hcl:2:1: \"secrets\" is not known here; the keys are "),
        ("type = \"csi\"\ncapacity_min = \"1,5G\"", "v.hcl:2:1: capacity_min must be a size such as"),
        (
            "type = \"csi\"\ncapability {\n  access_mode = \"rw\"\n}",
            "v.hcl:3:3: access_mode must be one of single-node-reader-only,",
        ),
        (
            "type = \"csi\"\ncapability {\n  access_mode = \"single-node-writer\"\n}",
            "v.hcl:2:1: attachment_mode is missing",
        ),
    ] {
        let message = parse("v.hcl", text).unwrap_err().message;
        assert!(message.starts_with(&format!("Error parsing {expected}")), "{message}");
    }
}
