job "box" {
  group "g" {
    # Copies the image archive to the directory that task "t" loads it from.
    task "fetch" {
      driver = "raw_exec"
      lifecycle {
        hook = "prestart"
      }
      config {
        command = "/bin/sh"
        args    = ["-c", "mkdir -p $NOMAD_ALLOC_DIR/../t/local && cp /steps/image.tar $NOMAD_ALLOC_DIR/../t/local/"]
      }
      resources {
        cpu    = 20
        memory = 32
      }
    }
    task "t" {
      driver = "docker"
      config {
        image        = "vm/box:1"
        load         = "image.tar"
        command      = "/bin/sleep"
        args         = ["1000000"]
        network_mode = "host"
        pids_limit   = 50
      }
      kill_timeout = "1s"
      resources {
        cpu    = 200
        memory = 48
      }
    }
  }
}
