# A pipeline of three steps. Each starts when the one before is complete; if one fails, the later ones fail without running.
#
#   nomadctl job run pipeline.nomad.hcl
#   nomadctl job dispatch -wait -meta dir=/tmp/words -meta text="to be or not to be" pipeline
#   cat /tmp/words/top
#
# The steps pass files through a directory of the host, so this example needs a cluster of one client.

job "pipeline" {
  type = "batch"

  parameterized {
    meta_required = ["dir", "text"]
  }

  group "extract" {
    restart {
      attempts = 0
    }

    reschedule {
      attempts = 0
    }

    task "split" {
      driver = "raw_exec"

      config {
        command = "/bin/sh"
        args    = ["-ec", "mkdir -p \"$NOMAD_META_dir\"; echo \"$NOMAD_META_text\" | tr ' ' '\\n' > \"$NOMAD_META_dir/words\""]
      }

      resources {
        cpu    = 20
        memory = 16
      }
    }
  }

  group "transform" {
    depends_on "extract" {
      condition = "complete"
    }

    task "count" {
      driver = "raw_exec"

      config {
        command = "/bin/sh"
        args    = ["-ec", "cd \"$NOMAD_META_dir\"; sort words | uniq -c > counts"]
      }

      resources {
        cpu    = 20
        memory = 16
      }
    }
  }

  group "load" {
    depends_on "transform" {
      condition = "complete"
    }

    task "top" {
      driver = "raw_exec"

      config {
        command = "/bin/sh"
        args    = ["-ec", "cd \"$NOMAD_META_dir\"; sort -k1,1nr -k2 counts | head -n 2 > top"]
      }

      resources {
        cpu    = 20
        memory = 16
      }
    }
  }
}
