# A rollout with one canary. Each version first runs alongside the old one, and replaces it only after a promotion:
#
#   nomadctl job run canary.nomad.hcl
#   nomadctl job run -detach -var version=2 canary.nomad.hcl
#   nomadctl job promote canary
#
# `nomadctl deployment fail ID` instead of the promotion stops the canary and reverts the job.

variable "version" {
  default = "1"
}

job "canary" {
  group "web" {
    count = 3

    update {
      canary           = 1
      max_parallel     = 2
      min_healthy_time = "1s"
      auto_revert      = true
    }

    network {
      port "http" {}
    }

    # A load balancer that selects the tag "live" sends nothing to the canary.
    service {
      name        = "web"
      provider    = "nomad"
      port        = "http"
      tags        = ["live"]
      canary_tags = ["canary"]
    }

    task "server" {
      driver = "raw_exec"

      config {
        command = "/bin/sh"
        args    = ["-c", "echo version ${var.version}; exec sleep 86400"]
      }

      resources {
        cpu    = 20
        memory = 16
      }
    }
  }
}
