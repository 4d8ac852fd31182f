# 400: removal keeps the configuration and the data; a purge deletes only the configuration
for job in web inside box plain; do nomadctl job stop -purge -detach "$job"; done
idle() { [[ -z $(systemctl list-units --plain --no-legend '*.*.*.*.*.service') ]]; }
wait_for idle
apt-get remove -y nomadd
assert_eq "$(systemctl is-active nomadd || true)" inactive
test -e /etc/nomad.d/nomad.hcl
assert_fails test -e /usr/bin/nomadd
assert_fails test -e /usr/bin/nomad
apt-get purge -y nomadd | tee /tmp/purge
grep "/var/lib/nomadd stays" /tmp/purge
assert_fails test -e /etc/nomad.d/nomad.hcl
test -d /var/lib/nomadd/server
