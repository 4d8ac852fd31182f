//! The keys of the `qemu` driver.

use crate::schema::{ConfigError, ConfigKey, ConfigReader, Presence, ValueKind, optional_key};

/// The driver's `config` keys.
pub const KEYS: [ConfigKey; 9] = [
    ConfigKey { name: "image_path", kind: ValueKind::Str, presence: Presence::Required },
    optional_key("emulator", ValueKind::Str),
    optional_key("machine_type", ValueKind::Str),
    optional_key("drive_interface", ValueKind::Str),
    optional_key("accelerator", ValueKind::Str),
    optional_key("graceful_shutdown", ValueKind::Bool),
    optional_key("guest_agent", ValueKind::Bool),
    optional_key("args", ValueKind::StringList),
    optional_key("port_map", ValueKind::Map),
];

/// The valid drive interfaces.
const DRIVE_INTERFACES: [&str; 8] = ["ide", "scsi", "sd", "mtd", "floppy", "pflash", "virtio", "none"];

/// The virtual machine's hardware, in QEMU's terms.
pub struct Hardware {
    /// The accelerator, such as `kvm`.
    pub accelerator: String,
    /// The machine type.
    pub machine_type: String,
    /// How the disk is attached.
    pub drive_interface: String,
}

/// Validates everything that does not depend on the host or the agent.
pub fn check(config: &ConfigReader<'_>) -> Result<Hardware, ConfigError> {
    let text_or = |key: &str, default_value: &str| match config.string(key) {
        text if text.is_empty() => default_value.to_owned(),
        text => text,
    };
    let single_word = |key: &'static str, value: String| {
        let is_valid = value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        if is_valid { Ok(value) } else { Err(config.error(key, &format!("must be one word, not {value:?}"))) }
    };
    let accelerator = single_word("accelerator", text_or("accelerator", "tcg"))?;
    let machine_type = single_word("machine_type", text_or("machine_type", "pc"))?;
    let drive_interface = text_or("drive_interface", "ide");
    if !DRIVE_INTERFACES.contains(&drive_interface.as_str()) {
        return Err(
            config.error("drive_interface", &format!("must be one of {DRIVE_INTERFACES:?}, not {drive_interface:?}"))
        );
    }
    for (label, guest) in config.map("port_map") {
        guest_port(config, &label, &guest)?;
    }
    Ok(Hardware { accelerator, machine_type, drive_interface })
}

/// The port in the guest that `port_map` names for a label.
pub fn guest_port(config: &ConfigReader<'_>, label: &str, port: &str) -> Result<u16, ConfigError> {
    port.parse()
        .map_err(|_| config.error("port_map", &format!("maps {label:?} to {port:?}, which is not a port number")))
}
