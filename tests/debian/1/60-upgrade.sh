# 400: an upgrade prints a notice and restarts the agent, but no task
# The first process of each task only: some have short-lived children.
task_pids() { for procs in /sys/fs/cgroup/nomad.slice/*/*/task/cgroup.procs; do sort -n "$procs" | sed -n 1p; done; }
before=$(task_pids) web=$(alloc_id web) agent=$(systemctl show --value -p MainPID nomadd)
apt-get install -y --no-install-recommends /steps/packages/new/nomadd_*.deb | tee /tmp/upgrade
grep "restarting the agent (it was 0.9.0); its tasks keep running" /tmp/upgrade
[[ $(systemctl show --value -p MainPID nomadd) != "$agent" ]]
for job in web inside box; do wait_for has_status "$job" running; done
assert_eq "$(task_pids)" "$before"
assert_eq "$(alloc_id web)" "$web"
test -e /etc/nomad.d/site.hcl
