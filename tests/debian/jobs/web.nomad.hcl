job "web" {
  group "g" {
    task "t" {
      driver      = "raw_exec"
      kill_signal = "SIGTERM"
      # Its SIGTERM handler takes two seconds, and the machine is slow.
      kill_timeout = "30s"
      config {
        command = "/bin/sh"
        args    = ["-c", "touch $NOMAD_ALLOC_DIR/data/kept; trap 'sleep 2; echo web ended >>/var/shutdown.log; exit 0' TERM; echo web is up; while :; do sleep 0.2; done"]
      }
      resources {
        cpu    = 200
        memory = 48
      }
    }
    task "cleanup" {
      driver = "raw_exec"
      lifecycle {
        hook = "poststop"
      }
      config {
        command = "/bin/sh"
        args    = ["-c", "echo web cleaned up >>/var/shutdown.log"]
      }
      resources {
        cpu    = 20
        memory = 32
      }
    }
  }
}
