# Helpers that the steps share.
# shellcheck shell=bash

# Waits until a command succeeds, or until the step's timeout, which prints the command's last output.
wait_for() {
  until "$@" >/tmp/wait.log 2>&1; do sleep 0.3; done
}

# The allocations of a job, as `ID STATUS` each.
allocations() {
  nomadctl job allocs -t '{{range .}}{{.ID}} {{.ClientStatus}}{{"\n"}}{{end}}' "$1"
}

# Whether the only allocation of a job has this status.
has_status() {
  local found
  found=$(allocations "$1")
  echo "$found"
  [[ $found == *" $2" && $(wc -l <<<"$found") == 1 ]] || { nomadctl job status "$1"; return 1; }
}

# The id of the only allocation of a job.
alloc_id() {
  allocations "$1" | cut -d' ' -f1
}

# Registers a job of the jobs directory and waits for the status of its allocation.
run_until() {
  nomadctl job run -detach "/steps/jobs/$1.nomad.hcl"
  wait_for has_status "$1" "$2"
}

# The cgroup of the only unit with this name prefix.
cgroup_of() {
  local unit
  unit=$(systemctl list-units --plain --no-legend "$1.*.service" | cut -d' ' -f1)
  [[ -n $unit ]] && echo "/sys/fs/cgroup$(systemctl show --value -p ControlGroup "$unit")"
}

# Whether the only unit with this name prefix has its task's process.
has_process() {
  [[ -n $(cat "$(cgroup_of "$1")/task/cgroup.procs") ]]
}

# Fails, printing both values, when they differ.
assert_eq() {
  [[ $1 == "$2" ]] || { echo "expected: $2"; echo "found:    $1"; return 1; }
}

# Fails when a command succeeds. A plain `!` would not do, because `set -e` ignores it.
assert_fails() {
  if "$@"; then echo "expected to fail, but succeeded: $*"; return 1; fi
}
