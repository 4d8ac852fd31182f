# 400: raw_exec, exec and container tasks run as units with their limits in force
for job in web inside box; do nomadctl job run -detach "/steps/jobs/$job.nomad.hcl"; done
for job in web inside box; do
  wait_for is "$job" running
  # A job runs as soon as one of its tasks does.
  wait_for has_process "$job.g.t"
  cgroup=$(cgroup_of "$job.g.t")
  same "$(cat "$cgroup/memory.max")" $((48 << 20))
  same "$(cat "$cgroup/memory.swap.max")" 0
  same "$(cat "$cgroup/cpu.weight")" 8
done
# The executor is one of them.
same "$(cat "$(cgroup_of box.g.t)/pids.max")" 51
systemctl status --no-pager 'web.g.t.*.service' | grep "task t of web.g"
systemd-cgls --no-pager /nomad.slice | grep "web.g.t"
nomadctl alloc status -stats "$(id_of web)" | tee /dev/stderr | grep -E "/48 MiB"
motd() { [[ $(nomadctl alloc exec -task t -i=false -t=false "$(id_of box)" /bin/cat /etc/motd) == "from the image" ]]; }
wait_for motd
inside() { nomadctl alloc exec -task t -i=false -t=false "$(id_of box)" /bin/cat "$@"; }
# A JVM ignores its memory limit unless it finds the cpu controller, too.
same "$(inside /sys/fs/cgroup/cgroup.controllers)" "cpuset cpu io memory pids"
same "$(inside /sys/fs/cgroup/memory.max /sys/fs/cgroup/pids.max | xargs)" "$((48 << 20)) 50"
# A container that runs systemd or Docker moves into a child cgroup, and its own then takes no process.
task=$(cgroup_of box.g.t)/task
mkdir "$task/init"
nest() {
  while read -r pid; do echo "$pid" >"$task/init/cgroup.procs"; done <"$task/cgroup.procs"
  echo +memory >"$task/cgroup.subtree_control"
}
wait_for nest
same "$(inside /proc/self/cgroup)" "0::/init"
echo -memory >"$task/cgroup.subtree_control"
while read -r pid; do echo "$pid" >"$task/cgroup.procs" || true; done <"$task/init/cgroup.procs"
