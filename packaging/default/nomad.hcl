# The configuration of this host's agent. It uses Nomad's syntax and keys; the reference is
# /usr/share/doc/nomadd/configuration.md.
#
# Check a change with `nomadd config validate /etc/nomad.d`, then `systemctl reload nomadd` (log level,
# certificates, host volumes) or `systemctl restart nomadd` (everything else). Tasks keep running.
# Every *.hcl and *.json in this directory is read in name order, and later files win. Put your own settings
# in a file that sorts after this one, such as site.hcl, to leave this one as packaged. The exception:
# what is `enabled = true` here can only be disabled here.

# Holds the cluster's state, the allocations and their logs.
data_dir = "/var/lib/nomadd"

# Only this host reaches the API (4646), RPC (4647) and gossip (4648). Without ACLs,
# anyone who reaches the API can run jobs. Read /usr/share/doc/nomadd/security.md before you expose it.
bind_addr = "127.0.0.1"

# log_level = "INFO"
# datacenter = "dc1"
# region     = "global"

# A single-server cluster. For three servers: `bootstrap_expect = 3` on each, a `bind_addr` that
# the others can reach, `server_join { retry_join = ["10.0.0.1", "10.0.0.2", "10.0.0.3"] }`; ideally before the
# first start, see /usr/share/doc/nomadd/cluster.md.
server {
  enabled          = true
  bootstrap_expect = 1
}

# This host runs tasks. For a client-only host: `enabled = false` above and `servers = ["10.0.0.1"]` here.
client {
  enabled = true

  # The interface on whose address task ports are allocated. Default: the interface of the default route.
  # network_interface = "lo"

  # Resources reserved for the host itself.
  # reserved {
  #   cpu            = 500 # MHz
  #   memory         = 512 # MB
  #   reserved_ports = "22"
  # }
}

# raw_exec runs commands without isolation, as root unless the job names a user. It is disabled by default,
# because anyone who can submit a job then controls the host.
# plugin "raw_exec" {
#   config {
#     enabled = true
#   }
# }
