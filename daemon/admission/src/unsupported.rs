//! Rejects job features that this release does not support, naming the block and its location.
//!
//! Ignoring such a block would silently break the job's expectations. Remove a feature's line here when you implement
//! it.

use nomadd_model::spec::Consul;
use nomadd_model::{Job, NetworkResource, Service, Task, TaskGroup};

use crate::problems::Problems;

pub(crate) fn check(job: &Job) -> Problems {
    let mut checker = FeatureChecker { location: String::new(), problems: Problems::default() };
    checker.reject_if(job.multiregion.is_some(), "multiregion");
    checker.reject_if(is_non_default(&job.consul_namespace), "consul_namespace");
    for group in &job.task_groups {
        checker.check_group(group);
    }
    checker.problems
}

/// Whether a name is neither empty nor `default`.
fn is_non_default(text: &str) -> bool {
    !matches!(text, "" | "default")
}

struct FeatureChecker {
    location: String,
    problems: Problems,
}

impl FeatureChecker {
    fn reject_if(&mut self, is_set: bool, block: &str) {
        if is_set {
            let location = &self.location;
            self.problems.push(format!("{location}{block} is not supported by this version of nomadd yet"));
        }
    }

    fn check_group(&mut self, group: &TaskGroup) {
        self.location = format!("group {:?}: ", group.name);
        self.check_consul(group.consul.as_ref());
        for service in &group.services {
            self.check_service(service);
        }
        for task in &group.tasks {
            self.location = format!("group {:?}, task {:?}: ", group.name, task.name);
            self.check_task(task);
        }
    }

    fn check_task(&mut self, task: &Task) {
        for mount in &task.volume_mounts {
            self.reject_if(!mount.se_linux_label.is_empty(), "selinux_label in a volume_mount");
        }
        self.reject_if(task.schedule.is_some(), "schedule");
        // No agent fingerprints devices, so such a job would never be placed.
        self.reject_if(!task.resources.devices.is_empty(), "device in the resources block");
        let numa = task.resources.numa.as_ref();
        self.reject_if(
            numa.is_some_and(|numa| !matches!(numa.affinity.as_str(), "" | "none")),
            "numa in the resources block",
        );
        self.check_consul(task.consul.as_ref());
        for network in &task.resources.networks {
            self.check_task_network(network);
        }
        for service in &task.services {
            self.check_service(service);
        }
    }

    fn check_service(&mut self, service: &Service) {
        let name = &service.name;
        self.reject_if(service.connect.is_some(), &format!("connect of service {name:?}"));
        self.reject_if(service.identity.is_some(), &format!("identity of service {name:?}"));
        self.reject_if(is_non_default(&service.cluster), &format!("cluster of service {name:?}"));
    }

    /// Checks a deprecated task-level network, which only supports ports.
    fn check_task_network(&mut self, network: &NetworkResource) {
        let mode = network.mode.as_str();
        let suffix = "in the network block of a task (set it in the group's network block)";
        self.reject_if(!matches!(mode, "" | "host" | "bridge"), &format!("mode {mode:?} {suffix}"));
        self.reject_if(network.dns.is_some(), &format!("dns {suffix}"));
        self.reject_if(!network.hostname.is_empty(), &format!("hostname {suffix}"));
        self.reject_if(network.cni.is_some(), &format!("cni {suffix}"));
    }

    fn check_consul(&mut self, consul: Option<&Consul>) {
        let Some(Consul { namespace, cluster, partition }) = consul else { return };
        self.reject_if(is_non_default(namespace), "namespace in the consul block");
        self.reject_if(is_non_default(cluster), "cluster in the consul block");
        self.reject_if(is_non_default(partition), "partition in the consul block");
    }
}
