# 400: the package installs without a network, and starts nothing
assert_eq "$(stat -fc %T /sys/fs/cgroup)" cgroup2fs
apt-get install -y --no-install-recommends /steps/packages/old/nomadd_*.deb
assert_eq "$(systemctl is-active nomadd || true)" inactive
assert_eq "$(systemctl is-enabled nomadd || true)" disabled
assert_eq "$(stat -c '%a %G' /etc/nomad.d)" "750 nomadd"
