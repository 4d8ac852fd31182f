# The job that `make run` starts: a web server of Python's standard library on a port that nomadd picks.
# It registers a service with a check, and serves a page that a template renders from that service's healthy instances.
job "hello" {
  group "web" {
    shutdown_delay = "100ms"

    network {
      port "http" {}
    }

    service {
      name = "hello"
      port = "http"

      check {
        type     = "http"
        path     = "/"
        interval = "1s"
        timeout  = "1s"
      }
    }

    task "server" {
      driver = "raw_exec"

      config {
        command = "python3"
        args    = ["-u", "-m", "http.server", "--directory", "local", "--bind", "127.0.0.1", "${NOMAD_PORT_http}"]
      }

      template {
        destination = "local/index.html"
        change_mode = "noop"
        data        = <<-EOT
          Healthy instances of the service "hello":
          {{ range service "hello" }}  {{ .Address }}:{{ .Port }}
          {{ end }}
        EOT

        wait {
          min = "0s"
          max = "0s"
        }
      }

      resources {
        cpu    = 100
        memory = 64
      }
    }

    update {
      min_healthy_time = "1s"
    }
  }
}
