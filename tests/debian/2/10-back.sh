# 400: the tasks stopped gracefully before the reboot, their poststop task ran, and they run again
grep -n . /var/shutdown.log
assert_eq "$(head -n 2 /var/shutdown.log | tr '\n' ' ')" "web ended web cleaned up "
for job in web inside box plain; do wait_for has_status "$job" running; done
assert_eq "$(alloc_id web)" "$(cat /var/web-alloc-id)"
test -e "/var/lib/nomadd/alloc/$(cat /var/web-alloc-id)/alloc/data/kept"
