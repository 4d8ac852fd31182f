//! Decodes the `client` block.

use std::path::{Component, Path};

use super::*;

impl Decoder {
    pub(super) fn client(&mut self, block: Block<'_>, development: bool, interfaces: &Interfaces) -> Client {
        let enabled = block.bool_or("enabled", false) || development;
        let join = self.server_join(block);
        let reserved = block.block("reserved");
        self.check_one_of(block, "preferred_address_family", &["", "ipv4", "ipv6"]);
        self.check_one_of(block, "supervisor", &["auto", "systemd", "direct"]);
        let (min_port, max_port) =
            (self.port(block, "min_dynamic_port", 20_000), self.port(block, "max_dynamic_port", 32_000));
        if min_port > max_port {
            self.error(
                block.position("min_dynamic_port"),
                format!("\"min_dynamic_port\" ({min_port}) is greater than \"max_dynamic_port\" ({max_port})"),
            );
        }
        let mut host_volumes = BTreeMap::new();
        for (name, volume) in block.labeled_blocks("host_volume") {
            match volume.path("path").filter(|path| path.is_absolute()) {
                Some(path) => {
                    host_volumes
                        .insert(name.clone(), HostVolume { path, read_only: volume.bool_or("read_only", false) });
                }
                None => self.error(
                    block.block("host_volume").position(name),
                    format!("host_volume {name:?} needs an absolute path, such as path = \"/srv/{name}\""),
                ),
            }
        }
        let host_networks = block
            .labeled_blocks("host_network")
            .map(|(name, network)| {
                let interface = network.text_or("interface", "");
                // An address template (go-sockaddr syntax) without a result is kept unexpanded. It then matches no
                // interface, whereas an empty name would match all.
                let expanded_interface = address::expand_templates(&interface, interfaces)
                    .ok()
                    .filter(|expanded_interface| !expanded_interface.is_empty());
                let network = HostNetwork {
                    cidr: network.text_or("cidr", ""),
                    interface: expanded_interface.unwrap_or(interface),
                    reserved_ports: self.reserved_ports(network),
                };
                (name.clone(), network)
            })
            .collect();
        let non_negative =
            |decoder: &mut Self, block: Block<'_>, key: &str| decoder.integer(block, key, 0, 0..=i64::MAX);
        // In development mode, a nearly full laptop disk should not trigger garbage collection.
        let min_gc_threshold = if development { 99.0 } else { 0.0 };
        Client {
            enabled,
            servers: block.strings("servers"),
            join,
            state_dir: block.path("state_dir"),
            alloc_dir: block.path("alloc_dir"),
            host_volumes_dir: self.absolute_path(block, "host_volumes_dir"),
            host_volume_plugin_dir: self.absolute_path(block, "host_volume_plugin_dir"),
            vault_default_lease: self.non_negative_duration(
                block.block("template"),
                "vault_default_lease_duration",
                seconds(300),
            ),
            artifact: self.artifact(block.block("artifact")),
            template: self.template(block.block("template")),
            node_class: block.text_or("node_class", ""),
            node_pool: block.text_or("node_pool", "default"),
            meta: block.string_map("meta"),
            options: block.string_map("options"),
            network_interface: match block.text("network_interface") {
                Some(text) if enabled => self.network_interface(block, text, interfaces),
                text => text.unwrap_or(if development { "lo" } else { "" }).to_owned(),
            },
            preferred_address_family: block.text_or("preferred_address_family", "").to_ascii_lowercase(),
            network_speed: non_negative(self, block, "network_speed"),
            cpu_total_compute: non_negative(self, block, "cpu_total_compute"),
            memory_total_mb: non_negative(self, block, "memory_total_mb"),
            disk_total_mb: non_negative(self, block, "disk_total_mb"),
            disk_free_mb: non_negative(self, block, "disk_free_mb"),
            reservable_cores: block.text_or("reservable_cores", ""),
            max_kill_timeout: block.duration("max_kill_timeout", seconds(30)),
            min_dynamic_port: min_port,
            max_dynamic_port: max_port,
            reserved: Reserved {
                cpu: non_negative(self, reserved, "cpu").unsigned_abs(),
                cores: reserved.text_or("cores", ""),
                memory_mb: non_negative(self, reserved, "memory").unsigned_abs(),
                disk_mb: non_negative(self, reserved, "disk").unsigned_abs(),
                ports: self.reserved_ports(reserved),
            },
            gc: ClientGc {
                interval: block.duration("gc_interval", seconds(if development { 600 } else { 60 })),
                parallel_destroys: self.integer(block, "gc_parallel_destroys", 2, 1..=1024) as usize,
                disk_usage_threshold: block
                    .number("gc_disk_usage_threshold")
                    .unwrap_or(f64::max(min_gc_threshold, 80.0)),
                inode_usage_threshold: block
                    .number("gc_inode_usage_threshold")
                    .unwrap_or(f64::max(min_gc_threshold, 70.0)),
                max_allocs: self.integer(block, "gc_max_allocs", 50, 0..=10_000_000) as usize,
            },
            drain_on_shutdown: block.entry("drain_on_shutdown").is_some().then(|| {
                let drain = block.block("drain_on_shutdown");
                Drain {
                    deadline: drain.duration("deadline", seconds(3600)),
                    ignore_system_jobs: drain.bool_or("ignore_system_jobs", false),
                    force: drain.bool_or("force", false),
                }
            }),
            host_volumes,
            chroot_env: block.string_map("chroot_env"),
            host_networks,
            network: self.client_network(block),
            cgroup_parent: self.cgroup_parent(block),
            supervisor: block.text_or("supervisor", "auto"),
            journal: block.bool_or("journal", true),
            node_max_allocs: non_negative(self, block, "node_max_allocs"),
        }
    }

    fn absolute_path(&mut self, block: Block<'_>, key: &str) -> Option<PathBuf> {
        let path = block.path(key)?;
        if !path.is_absolute() {
            self.error(block.position(key), format!("{key:?} must be an absolute path, not {path:?}"));
        }
        Some(path)
    }

    /// Reads a list of ports and ranges such as `22,80,8000-8100`.
    fn reserved_ports(&mut self, block: Block<'_>) -> String {
        let text = block.text_or("reserved_ports", "");
        let port = |text: &str| text.trim().parse::<u16>().ok();
        let is_valid = |part: &&str| match part.split_once('-') {
            Some((low, high)) => matches!((port(low), port(high)), (Some(low), Some(high)) if low <= high),
            None => port(part).is_some(),
        };
        if let Some(invalid) = text.split(',').find(|part| !text.is_empty() && !is_valid(part)) {
            let message = format!(
                "\"reserved_ports\": {invalid:?} is neither a port nor a range; separate entries with commas, as in \
                 \"22,80,8000-8100\""
            );
            self.error(block.position("reserved_ports"), message);
        }
        text
    }

    /// Reads `cgroup_parent`, which must stay inside the cgroup hierarchy.
    fn cgroup_parent(&mut self, block: Block<'_>) -> String {
        let text = block.text_or("cgroup_parent", "");
        if Path::new(&text).components().any(|part| part == Component::ParentDir) {
            let message = format!("\"cgroup_parent\" must not contain \"..\", but is {text:?}");
            self.error(block.position("cgroup_parent"), message);
        }
        text
    }

    /// Resolves `network_interface`, which is a name or an address template.
    fn network_interface(&mut self, block: Block<'_>, text: &str, interfaces: &Interfaces) -> String {
        let name = address::expand_templates(text, interfaces).and_then(|name| match name.trim() {
            "" if !text.is_empty() => Err(format!("{text:?} matches no network interface of this host")),
            name => Ok(name.to_owned()),
        });
        name.unwrap_or_else(|message| {
            self.error(block.position("network_interface"), format!("\"network_interface\": {message}"));
            String::new()
        })
    }

    fn client_network(&mut self, block: Block<'_>) -> ClientNetwork {
        let text = |key: &str, fallback: &str| match block.text_or(key, "").as_str() {
            "" => fallback.to_owned(),
            text => text.to_owned(),
        };
        let bridge_name = text("bridge_network_name", "nomad");
        // Linux limits interface names to 15 bytes.
        let is_name_byte = |byte: u8| byte.is_ascii_graphic() && !b"/:".contains(&byte);
        if bridge_name.len() > 15
            || !bridge_name.bytes().all(is_name_byte)
            || matches!(bridge_name.as_str(), "." | "..")
        {
            let message = format!(
                "\"bridge_network_name\" = {bridge_name:?} is not a valid interface name; use up to 15 ASCII \
                 characters without spaces, / or :"
            );
            self.error(block.position("bridge_network_name"), message);
        }
        let bridge_subnet = text("bridge_network_subnet", "172.26.64.0/20");
        let bridge_subnet6 = text("bridge_network_subnet_ipv6", "");
        let subnets = [
            ("bridge_network_subnet", &bridge_subnet, "IPv4", "172.26.64.0/20"),
            ("bridge_network_subnet_ipv6", &bridge_subnet6, "IPv6", "fd00:a110:c8::/64"),
        ];
        for (key, subnet, family, example) in subnets.into_iter().filter(|(_, subnet, ..)| !subnet.is_empty()) {
            if !is_subnet(subnet, family == "IPv4") {
                let message = format!("{key:?} must be an {family} subnet such as {example:?}, not {subnet:?}");
                self.error(block.position(key), message);
            }
        }
        let dirs = text("cni_path", "/opt/cni/bin:/usr/libexec/cni:/usr/lib/cni");
        ClientNetwork {
            cni_path: dirs.split(':').filter(|dir| !dir.is_empty()).map(PathBuf::from).collect(),
            cni_config_dir: text("cni_config_dir", "/opt/cni/config").into(),
            bridge_name,
            bridge_subnet,
            bridge_subnet6,
            hairpin: block.bool_or("bridge_network_hairpin_mode", false),
            bind_wildcard: block.bool_or("bind_wildcard_default_host_network", true),
        }
    }
}

/// Returns whether `text` is a subnet of the given family that has at least one address besides the bridge's.
fn is_subnet(text: &str, is_ipv4: bool) -> bool {
    let Some((address, length)) = text.split_once('/') else { return false };
    match (address.parse::<IpAddr>(), length.parse::<u8>()) {
        (Ok(IpAddr::V4(_)), Ok(length)) => is_ipv4 && length <= 30,
        (Ok(IpAddr::V6(_)), Ok(length)) => !is_ipv4 && length <= 126,
        _ => false,
    }
}
