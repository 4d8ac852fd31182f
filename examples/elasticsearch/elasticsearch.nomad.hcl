# Elasticsearch with three masters and two data nodes. Each node gets a host volume of its own at its first placement,
# and keeps it through `job stop -purge`. The nodes find each other through a template; clients use es-req.service.consul.

variable "image" {
  default = "elasticsearch:7.12.1"
}

locals {
  config = <<-EOT
    cluster.name: example
    cluster.initial_master_nodes: [master-0, master-1, master-2]
    node.name: {{ env(name="NOMAD_GROUP_NAME") }}-{{ env(name="NOMAD_ALLOC_INDEX") }}
    node.roles: [{{ env(name="NOMAD_GROUP_NAME") }}]
    network.host: "{{ env(name="NOMAD_IP_http") }}"
    http.port: {{ env(name="NOMAD_PORT_http") }}
    transport.port: {{ env(name="NOMAD_PORT_transport") }}
    discovery.seed_providers: file
    path.data: /srv/data
  EOT

  # Elasticsearch reads this file again whenever it searches for a master, so a change needs no restart.
  seeds = <<-EOT
    # The transport addresses of the masters.
    {% for s in service(name="es-master") %}{{ s.Address }}:{{ s.Port }}
    {% endfor %}
  EOT
}

job "elasticsearch" {
  dynamic "group" {
    for_each = { master = 3, data = 2 }
    labels   = [group.key]

    content {
      count          = group.value
      shutdown_delay = "1s"

      network {
        port "http" {}
        port "transport" {}
      }

      # For CSI: type = "csi", and plugin_id and capacity_min in the create block.
      volume "data" {
        type   = "host"
        source = "es-${group.key}-${NOMAD_ALLOC_INDEX}"

        create {
          parameters = { uid = "1000", gid = "0" }
        }
      }

      service {
        name = "es-${group.key}"
        port = "transport"
      }

      service {
        name = "es-req"
        port = "http"

        check {
          type     = "http"
          path     = "/"
          interval = "5s"
          timeout  = "4s"
        }
      }

      task "elasticsearch" {
        driver       = "docker"
        user         = "1000:0"
        kill_timeout = "30s"

        config {
          image        = var.image
          network_mode = "host"
          volumes = [
            "local/elasticsearch.yml:/usr/share/elasticsearch/config/elasticsearch.yml",
            "local/unicast_hosts.txt:/usr/share/elasticsearch/config/unicast_hosts.txt",
          ]
        }

        env {
          ES_JAVA_OPTS = "-Xms384m -Xmx384m"
        }

        volume_mount {
          volume      = "data"
          destination = "/srv"
        }

        template {
          engine      = "tera"
          data        = local.config
          destination = "local/elasticsearch.yml"
        }

        template {
          engine      = "tera"
          data        = local.seeds
          destination = "local/unicast_hosts.txt"
          change_mode = "noop"
        }

        resources {
          cpu    = 200
          memory = 1024
        }
      }
    }
  }
}
