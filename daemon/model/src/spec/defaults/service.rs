//! Defaults of a service, its checks and its Connect blocks.

use std::collections::BTreeMap;

use super::{set_default, set_default_if_empty};
use crate::spec::{
    CheckRestart, ConsulConnect, ConsulGateway, ConsulGatewayTLSConfig, ConsulProxy, ConsulSidecarService, Job,
    Service, ServiceWeights, SidecarTask,
};
use crate::value::Duration;

/// Makes an empty list absent, as Nomad's Go API client does for these blocks.
fn none_if_empty<T>(list: &mut Option<Vec<T>>) {
    if list.as_ref().is_some_and(Vec::is_empty) {
        *list = None;
    }
}

fn none_if_empty_map<V>(map: &mut Option<BTreeMap<String, V>>) {
    if map.as_ref().is_some_and(BTreeMap::is_empty) {
        *map = None;
    }
}

impl Service {
    /// `task` is the task that contains the service, or `None` for a group service.
    pub(super) fn fill_defaults(&mut self, job: &Job, group: &str, task: Option<&str>) {
        if self.name.is_empty() {
            let job = job.name.as_deref().unwrap_or_default();
            self.name = match task {
                Some(task) => format!("{job}-{group}-{task}"),
                None => format!("{job}-{group}"),
            };
        }
        set_default_if_empty(&mut self.address_mode, "auto");
        set_default_if_empty(&mut self.on_update, "require_healthy");
        set_default_if_empty(&mut self.provider, "consul");
        set_default_if_empty(&mut self.cluster, "default");
        none_if_empty_map(&mut self.meta);
        none_if_empty_map(&mut self.canary_meta);
        none_if_empty_map(&mut self.tagged_addresses);
        if let Some(connect) = &mut self.connect {
            connect.fill_defaults();
        }
        if let Some(ServiceWeights { passing, warning }) = &mut self.weights {
            for weight in [passing, warning] {
                if *weight <= 0 {
                    *weight = 1;
                }
            }
        }
        for check in self.checks.iter_mut().flatten() {
            check.check_restart = match (self.check_restart.as_mut(), check.check_restart.take()) {
                (Some(service_level), Some(check_level)) => Some(service_level.merged_with(check_level)),
                (Some(service_level), None) => {
                    service_level.fill_defaults();
                    Some(service_level.clone())
                }
                (None, check_level) => check_level,
            };
            if let Some(restart) = &mut check.check_restart {
                restart.fill_defaults();
            }
            for threshold in [
                &mut check.success_before_passing,
                &mut check.failures_before_critical,
                &mut check.failures_before_warning,
            ] {
                *threshold = (*threshold).max(0);
            }
            set_default_if_empty(&mut check.on_update, &self.on_update);
        }
    }
}

impl CheckRestart {
    fn fill_defaults(&mut self) {
        set_default(&mut self.grace, Duration::from_secs(1));
    }

    fn merged_with(&self, check_level: Self) -> Self {
        let Self { limit, grace, ignore_warnings } = check_level;
        Self {
            limit: if limit > 0 { limit } else { self.limit },
            grace: grace.or(self.grace),
            ignore_warnings: ignore_warnings || self.ignore_warnings,
        }
    }
}

impl ConsulConnect {
    fn fill_defaults(&mut self) {
        let Self { native: _, gateway, sidecar_service, sidecar_task } = self;
        if let Some(gateway) = gateway {
            gateway.fill_defaults();
        }
        if let Some(ConsulSidecarService { tags, proxy, meta, .. }) = sidecar_service {
            none_if_empty(tags);
            none_if_empty_map(meta);
            if let Some(ConsulProxy { upstreams, expose, config, .. }) = proxy {
                none_if_empty(upstreams);
                if config.as_ref().is_some_and(serde_json::Map::is_empty) {
                    *config = None;
                }
                if let Some(expose) = expose {
                    none_if_empty(&mut expose.paths);
                }
            }
        }
        if let Some(SidecarTask { resources, log_config, kill_timeout, shutdown_delay, .. }) = sidecar_task {
            resources.get_or_insert_default().fill_defaults();
            log_config.get_or_insert_default().fill_defaults();
            set_default(kill_timeout, Duration::from_secs(5));
            set_default(shutdown_delay, Duration(0));
        }
    }
}

impl ConsulGateway {
    fn fill_defaults(&mut self) {
        if let Some(proxy) = &mut self.proxy {
            set_default(&mut proxy.connect_timeout, Duration::from_secs(5));
            none_if_empty_map(&mut proxy.envoy_gateway_bind_addresses);
        }
        if let Some(ingress) = &mut self.ingress {
            if let Some(ConsulGatewayTLSConfig { cipher_suites, .. }) = &mut ingress.tls {
                none_if_empty(cipher_suites);
            }
            for listener in ingress.listeners.iter_mut().flatten() {
                set_default_if_empty(&mut listener.protocol, "tcp");
                for service in listener.services.iter_mut().flatten() {
                    none_if_empty(&mut service.hosts);
                }
            }
        }
    }
}
