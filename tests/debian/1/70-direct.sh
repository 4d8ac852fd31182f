# 400: the direct supervisor limits tasks in its own cgroups, and tasks that run as units keep running
sed -i 's/supervisor = "systemd"/supervisor = "direct"/' /etc/nomad.d/site.hcl
systemctl restart nomadd
run_until plain running
cgroup=/sys/fs/cgroup/nomad.slice/$(alloc_id plain).t
assert_eq "$(cat "$cgroup/memory.max")" $((48 << 20))
assert_eq "$(cat "$cgroup/cpu.weight")" 8
journalctl --no-pager -u nomadd >/tmp/log
assert_fails grep "not enforced on this host" /tmp/log
nomadctl job stop -purge -detach greedy
sed 's/"greedy"/"greedy2"/' /steps/jobs/greedy.nomad.hcl >/tmp/greedy2.nomad.hcl
nomadctl job run -detach /tmp/greedy2.nomad.hcl
wait_for has_status greedy2 failed
nomadctl alloc status "$(alloc_id greedy2)" | tee /dev/stderr | grep "OOM Killed"
for job in web inside box; do has_status "$job" running; done
sed -i 's/supervisor = "direct"/supervisor = "systemd"/' /etc/nomad.d/site.hcl
systemctl restart nomadd
wait_for has_status plain running
