//! Job files for the end-to-end tests. They need few resources, so that many fit on a node.

/// A service job that runs one shell script under raw_exec and is healthy at once. `group_blocks` is added to the
/// group.
pub fn service_hcl(name: &str, count: usize, group_blocks: &str, script: &str) -> String {
    job_hcl(name, "service", count, &format!("update {{\n  min_healthy_time = \"0s\"\n}}\n{group_blocks}"), script)
}

/// A batch job of one shell command that is tried once.
pub fn batch_hcl(name: &str, count: usize, script: &str) -> String {
    job_hcl(name, "batch", count, NO_RETRIES, script)
}

/// The same job with a very long `kill_timeout`.
pub fn with_long_kill_timeout(job: &str) -> String {
    job.replace("kill_timeout = \"2s\"", "kill_timeout = \"30s\"")
}

/// Disables restarts and rescheduling.
pub const NO_RETRIES: &str =
    "restart {\n  attempts = 0\n  mode = \"fail\"\n}\nreschedule {\n  attempts = 0\n  unlimited = false\n}\n";

/// A job of one group `g` with one task `t`.
pub fn job_hcl(name: &str, job_type: &str, count: usize, group_blocks: &str, script: &str) -> String {
    let task = task_hcl("t", script);
    format!(
        "job \"{name}\" {{\n  type = \"{job_type}\"\n  group \"g\" {{\n    count = {count}\n    ephemeral_disk {{\n      size = 16\n    }}\n{group_blocks}\n{task}  }}\n}}\n"
    )
}

/// A task of one shell script.
pub fn task_hcl(name: &str, script: &str) -> String {
    format!(
        "    task \"{name}\" {{\n      driver = \"raw_exec\"\n      kill_timeout = \"2s\"\n      logs {{\n        max_files = 2\n        max_file_size = 4\n      }}\n      config {{\n        command = \"/bin/sh\"\n        args = [\"-c\", <<-END\n{script}\nEND\n        ]\n      }}\n      resources {{\n        cpu = 10\n        memory = 16\n      }}\n    }}\n"
    )
}
