//! Generates the example job file.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

/// The workload of the example.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Workload {
    /// Redis from an image.
    Image,
    /// A program on the host, run by the named driver.
    Program(&'static str, Program),
}

/// A program that most hosts have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// Debian's redis-server.
    Redis,
    /// python3's small web server.
    Python,
    /// A shell loop that prints the time.
    Shell,
}

impl Workload {
    /// Chooses a workload for the available drivers, preferring those that isolate tasks.
    pub fn for_drivers(drivers: &BTreeSet<String>) -> Self {
        let program = || match Path::new("/usr/bin/redis-server").exists() {
            true => Program::Redis,
            false if Path::new("/usr/bin/python3").exists() => Program::Python,
            false => Program::Shell,
        };
        // exec comes first, because a host program needs no image pull.
        match ["exec", "docker", "podman"].into_iter().find(|driver| drivers.contains(*driver)) {
            Some("docker") => Self::Image,
            Some("exec") => Self::Program("exec", program()),
            _ => Self::Program("raw_exec", program()),
        }
    }

    fn driver(self) -> &'static str {
        match self {
            Self::Image => "docker",
            Self::Program(driver, _) => driver,
        }
    }
    /// Returns the names of the group, the task and the port.
    fn names(self) -> (&'static str, &'static str, &'static str) {
        match self {
            Self::Image | Self::Program(_, Program::Redis) => ("cache", "redis", "db"),
            Self::Program(_, Program::Python) => ("web", "server", "http"),
            Self::Program(_, Program::Shell) => ("clock", "clock", ""),
        }
    }
    fn config(self) -> &'static str {
        match self {
            Self::Image => "image = \"redis:7\"\nports = [\"db\"]",
            Self::Program(_, Program::Redis) => {
                "command = \"/usr/bin/redis-server\"\nargs    = [\"--port\", \"${NOMAD_PORT_db}\", \"--save\", \"\"]"
            }
            Self::Program(_, Program::Python) => {
                // Serve the task directory. With exec, the task's root would expose the host's /etc to the network.
                "command = \"/usr/bin/python3\"\nargs    = [\"-u\", \"-m\", \"http.server\", \"${NOMAD_PORT_http}\", \
                 \"--directory\", \"${NOMAD_TASK_DIR}\"]"
            }
            Self::Program(_, Program::Shell) => {
                "command = \"/bin/sh\"\nargs    = [\"-c\", \"while date; do sleep 5; done\"]"
            }
        }
    }
}

/// Builds the file, omitting comments in the short form.
struct JobFileWriter {
    out: String,
    short: bool,
}

impl JobFileWriter {
    fn line(&mut self, indent: usize, text: &str) {
        for line in text.lines() {
            let _ = writeln!(self.out, "{}{line}", " ".repeat(indent));
        }
    }
    fn comment(&mut self, indent: usize, text: &str) {
        if !self.short {
            for line in text.lines() {
                let _ = writeln!(self.out, "{}# {line}", " ".repeat(indent));
            }
        }
    }
    fn blank_line(&mut self) {
        self.out.push('\n');
    }
    /// Adds lines, followed by an empty one, to the long form only.
    fn long_form_block(&mut self, indent: usize, text: &str) {
        if !self.short {
            self.line(indent, text);
            self.blank_line();
        }
    }
}

/// Returns the text of the job file.
pub fn job_file(workload: Workload, short: bool) -> String {
    let mut writer = JobFileWriter { out: String::new(), short };
    let (group, task, port) = workload.names();
    writer.comment(
        0,
        "A job describes a workload. Edit this file, preview the change with\n\"nomadctl job plan\" and apply it \
         with \"nomadctl job run\".",
    );
    writer.line(0, "job \"example\" {");
    writer.comment(
        2,
        "\"service\" runs until it is stopped, \"batch\" until its tasks exit, \"system\"\nonce on every node.",
    );
    writer.long_form_block(2, "type = \"service\"");
    writer.comment(2, "The datacenters in which the job may run; \"*\" matches all.");
    writer.long_form_block(2, "datacenters = [\"*\"]");
    writer.comment(
        2,
        "Rolling updates: replace max_parallel allocations at a time, and continue\nwhen they have been healthy for \
         min_healthy_time.",
    );
    writer.long_form_block(2, "update {\n  max_parallel     = 1\n  min_healthy_time = \"5s\"\n}");
    writer.comment(2, "A group is a set of tasks that run together on one node.");
    writer.line(2, &format!("group \"{group}\" {{"));
    writer.comment(4, "The number of instances. Set it to 3 and run \"nomadctl job plan\" again.");
    writer.line(4, "count = 1");
    if !port.is_empty() {
        writer.blank_line();
        writer.comment(
            4,
            "A dynamic port, chosen when the group is placed. Tasks read it from\nNOMAD_PORT_<name>. Add \"static = \
             8080\" for a fixed port.",
        );
        match workload {
            Workload::Image => writer.line(4, &format!("network {{\n  port \"{port}\" {{\n    to = 6379\n  }}\n}}")),
            Workload::Program(..) => writer.line(4, &format!("network {{\n  port \"{port}\" {{}}\n}}")),
        }
    }
    writer.blank_line();
    writer.comment(
        4,
        "Restart a failed task up to \"attempts\" times per \"interval\". After that\nthe group is rescheduled on \
         another node.",
    );
    writer.long_form_block(
        4,
        "restart {\n  attempts = 2\n  interval = \"30m\"\n  delay    = \"15s\"\n  mode     = \"fail\"\n}",
    );
    writer.comment(4, "A task is one process or container. Its driver determines how it is run.");
    writer.line(4, &format!("task \"{task}\" {{"));
    writer.line(6, &format!("driver = \"{}\"", workload.driver()));
    writer.blank_line();
    writer.line(6, "config {");
    writer.line(8, workload.config());
    writer.line(6, "}");
    writer.blank_line();
    writer.comment(6, "The resources to reserve: CPU in MHz, memory in MB.");
    writer.line(6, "resources {\n  cpu    = 100\n  memory = 128\n}");
    writer.line(4, "}");
    writer.line(2, "}");
    writer.line(0, "}");
    writer.out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_example_parses() {
        let workloads = [
            Workload::Image,
            Workload::Program("exec", Program::Redis),
            Workload::Program("raw_exec", Program::Python),
            Workload::Program("raw_exec", Program::Shell),
        ];
        for workload in workloads {
            for short in [true, false] {
                let text = job_file(workload, short);
                let source = nomadd_jobspec::Source { name: "example.nomad.hcl", text: &text };
                let parsed = nomadd_jobspec::parse(source, &nomadd_jobspec::Options::default()).unwrap();
                assert_eq!(parsed.job.id.as_deref(), Some("example"), "{text}");
                assert!(text.contains("count = 1"));
                let directory_flag = "\"--directory\", \"${NOMAD_TASK_DIR}\"]";
                assert_eq!(text.contains("http.server"), text.contains(directory_flag), "{text}");
                assert_eq!(text.contains('#'), !short);
                assert!(!text.contains("\n\n\n") && !text.contains(" \n"), "{text}");
            }
        }
    }
}
