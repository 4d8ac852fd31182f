# 400: raw_exec, exec and container tasks run as units with their limits enforced
for job in web inside box; do nomadctl job run -detach "/steps/jobs/$job.nomad.hcl"; done
for job in web inside box; do
  wait_for has_status "$job" running
  # A job runs as soon as one of its tasks does.
  wait_for has_process "$job.g.t"
  cgroup=$(cgroup_of "$job.g.t")
  assert_eq "$(cat "$cgroup/memory.max")" $((48 << 20))
  assert_eq "$(cat "$cgroup/memory.swap.max")" 0
  assert_eq "$(cat "$cgroup/cpu.weight")" 8
done
# The limit of 50, plus one for the executor.
assert_eq "$(cat "$(cgroup_of box.g.t)/pids.max")" 51
systemctl status --no-pager 'web.g.t.*.service' | grep "task t of web.g"
systemd-cgls --no-pager /nomad.slice | grep "web.g.t"
nomadctl alloc status -stats "$(alloc_id web)" | tee /dev/stderr | grep -E "/48 MiB"
motd() { [[ $(nomadctl alloc exec -task t -i=false -t=false "$(alloc_id box)" /bin/cat /etc/motd) == "from the image" ]]; }
wait_for motd
cat_in_container() { nomadctl alloc exec -task t -i=false -t=false "$(alloc_id box)" /bin/cat "$@"; }
# A JVM ignores its memory limit unless it finds the cpu controller, too.
assert_eq "$(cat_in_container /sys/fs/cgroup/cgroup.controllers)" "cpuset cpu io memory pids"
assert_eq "$(cat_in_container /sys/fs/cgroup/memory.max /sys/fs/cgroup/pids.max | xargs)" "$((48 << 20)) 50"
# A container that runs systemd or Docker moves into a child cgroup, and its top cgroup then accepts no processes.
task=$(cgroup_of box.g.t)/task
mkdir "$task/init"
move_to_child_cgroup() {
  while read -r pid; do echo "$pid" >"$task/init/cgroup.procs"; done <"$task/cgroup.procs"
  echo +memory >"$task/cgroup.subtree_control"
}
wait_for move_to_child_cgroup
assert_eq "$(cat_in_container /proc/self/cgroup)" "0::/init"
echo -memory >"$task/cgroup.subtree_control"
while read -r pid; do echo "$pid" >"$task/cgroup.procs" || true; done <"$task/init/cgroup.procs"
