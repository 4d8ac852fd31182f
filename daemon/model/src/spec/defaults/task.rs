//! Defaults of a task and its blocks.

use super::{set_default, set_default_if_empty};
use crate::spec::{
    ChangeScript, Job, LogConfig, RequestedDevice, Resources, Task, TaskArtifact, TaskCSIPluginConfig, TaskGroup,
    Template, Vault, VolumeMount,
};
use crate::value::Duration;

impl Task {
    pub(super) fn fill_defaults(&mut self, group: &TaskGroup, job: &Job) {
        self.resources.get_or_insert_default().fill_defaults();
        set_default(&mut self.kill_timeout, Duration::from_secs(5));
        self.log_config.get_or_insert_default().fill_defaults();
        for artifact in self.artifacts.iter_mut().flatten() {
            artifact.fill_defaults();
        }
        if let Some(vault) = &mut self.vault {
            vault.fill_defaults();
        }
        if let Some(consul) = &mut self.consul {
            consul.fill_defaults();
        }
        for template in self.templates.iter_mut().flatten() {
            template.fill_defaults();
        }
        for service in self.services.iter_mut().flatten() {
            service.fill_defaults(job, group.name.as_deref().unwrap_or_default(), Some(&self.name));
        }
        for affinity in self.affinities.iter_mut().flatten() {
            affinity.fill_defaults();
        }
        for mount in self.volume_mounts.iter_mut().flatten() {
            mount.fill_defaults();
        }
        if self.lifecycle.as_ref().is_some_and(|lifecycle| lifecycle.hook.is_empty()) {
            self.lifecycle = None;
        }
        if let Some(plugin) = &mut self.csi_plugin_config {
            plugin.fill_defaults();
        }
        let mut restart = group.restart_policy.clone().unwrap_or_default();
        if let Some(task_level) = &self.restart_policy {
            restart.merge(task_level);
        }
        self.restart_policy = Some(restart);
    }
}

impl Resources {
    pub(super) fn fill_defaults(&mut self) {
        // A task that reserves cores gets no default CPU shares.
        let shares = if self.cores.is_some() { 0 } else { 100 };
        set_default(&mut self.cpu, shares);
        set_default(&mut self.cores, 0);
        set_default(&mut self.memory_mb, 300);
        for device in self.devices.iter_mut().flatten() {
            device.fill_defaults();
        }
        if let Some(numa) = &mut self.numa {
            set_default_if_empty(&mut numa.affinity, "none");
        }
    }
}

impl RequestedDevice {
    fn fill_defaults(&mut self) {
        set_default(&mut self.count, 1);
        for affinity in self.affinities.iter_mut().flatten() {
            affinity.fill_defaults();
        }
    }
}

impl LogConfig {
    pub(super) fn fill_defaults(&mut self) {
        set_default(&mut self.max_files, 10);
        set_default(&mut self.max_file_size_mb, 10);
        set_default(&mut self.disabled, false);
    }
}

impl TaskArtifact {
    fn fill_defaults(&mut self) {
        set_default(&mut self.getter_source, String::new());
        set_default(&mut self.getter_mode, "any".into());
        set_default(&mut self.getter_insecure, false);
        let is_file = self.getter_mode.as_deref() == Some("file");
        let source = self.getter_source.as_deref().unwrap_or_default();
        let destination = if is_file { format!("local/{}", base_name(source)) } else { "local/".into() };
        set_default(&mut self.relative_dest, destination);
    }
}

/// The last part of a path, as Go's `path.Base`.
fn base_name(path: &str) -> &str {
    match path.trim_end_matches('/') {
        "" => "",
        trimmed => trimmed.rsplit('/').next().unwrap_or(trimmed),
    }
}

impl Vault {
    fn fill_defaults(&mut self) {
        set_default(&mut self.env, true);
        set_default(&mut self.disable_file, false);
        set_default(&mut self.namespace, String::new());
        set_default_if_empty(&mut self.cluster, "default");
        set_default(&mut self.change_mode, "restart".into());
        set_default(&mut self.change_signal, "SIGHUP".into());
        set_default(&mut self.allow_token_expiration, false);
    }
}

impl Template {
    fn fill_defaults(&mut self) {
        for text in [&mut self.source_path, &mut self.dest_path, &mut self.embedded_tmpl] {
            set_default(text, String::new());
        }
        set_default(&mut self.change_mode, "restart".into());
        match &mut self.change_signal {
            Some(signal) => *signal = signal.to_uppercase(),
            None if self.change_mode.as_deref() == Some("signal") => self.change_signal = Some("SIGHUP".into()),
            None => self.change_signal = Some(String::new()),
        }
        if let Some(script) = &mut self.change_script {
            script.fill_defaults();
        }
        set_default(&mut self.once, false);
        set_default(&mut self.splay, Duration::from_secs(5));
        set_default(&mut self.perms, "0644".into());
        set_default(&mut self.left_delim, "{{".into());
        set_default(&mut self.right_delim, "}}".into());
        set_default(&mut self.envvars, false);
        set_default(&mut self.err_missing_key, false);
        set_default(&mut self.vault_grace, Duration(0));
    }
}

impl ChangeScript {
    fn fill_defaults(&mut self) {
        set_default(&mut self.command, String::new());
        set_default(&mut self.args, Vec::new());
        set_default(&mut self.timeout, Duration::from_secs(5));
        set_default(&mut self.fail_on_error, false);
        set_default(&mut self.run_on_first_render, false);
    }
}

impl VolumeMount {
    fn fill_defaults(&mut self) {
        set_default(&mut self.propagation_mode, "private".into());
        set_default(&mut self.read_only, false);
        set_default(&mut self.se_linux_label, String::new());
    }
}

impl TaskCSIPluginConfig {
    fn fill_defaults(&mut self) {
        set_default_if_empty(&mut self.mount_dir, "/csi");
        set_default_if_empty(&mut self.stage_publish_base_dir, "/local/csi");
        if self.health_timeout == Duration(0) {
            self.health_timeout = Duration::from_secs(30);
        }
    }
}
