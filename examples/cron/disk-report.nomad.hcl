# Prints the free disk space at 02:30 every night and at noon on Mondays, Berlin time.
#
#   nomadctl job run disk-report.nomad.hcl
#   nomadctl job periodic force disk-report    # one launch now
#   nomadctl job status disk-report            # the next launch, and the children

job "disk-report" {
  type = "batch"

  periodic {
    crons            = ["30 2 * * *", "0 12 * * MON"]
    time_zone        = "Europe/Berlin"
    prohibit_overlap = true
  }

  group "report" {
    task "df" {
      driver = "raw_exec"

      config {
        command = "/bin/sh"
        args    = ["-c", "echo \"report of $NOMAD_JOB_ID\"; df -h ."]
      }

      resources {
        cpu    = 20
        memory = 16
      }
    }
  }
}
