#!/usr/bin/env bash
# PID 1 of a booted host until it executes systemd. Sets up this machine's root with a tmpfs overlay, and the host's
# own file systems. Arguments: the host's directory, its name, the directory of binaries.
set -e
directory=$1 name=$2 binaries=$3
root=$directory/root
mount --make-rprivate /
mount -t tmpfs -o mode=755 tmpfs "$directory/disk"
mkdir "$directory/disk/upper" "$directory/disk/work"
mount -t overlay overlay -o "lowerdir=/,upperdir=$directory/disk/upper,workdir=$directory/disk/work" "$root"
hostname "$name"
ip link set lo up
# The queue length for journal datagrams that systemd sets on every host that is not a container.
echo 512 >/proc/sys/net/unix/max_dgram_qlen

mount -t proc proc "$root/proc"
# Kernel settings are shared with this machine, so the host must not change them.
mount --bind "$root/proc/sys" "$root/proc/sys"
mount -o remount,bind,ro "$root/proc/sys"
# Network settings belong to the host's own namespace.
mount --bind "$root/proc/sys/net" "$root/proc/sys/net"
mount -o remount,bind,rw "$root/proc/sys/net"
mount -t sysfs sysfs "$root/sys"
if grep -q '^[1-9]' /proc/self/cgroup; then
  mount -t tmpfs -o mode=755 tmpfs "$root/sys/fs/cgroup"
  awk -F: '$2 != "" { print $2 }' /proc/self/cgroup | while read -r controllers; do
    mkdir "$root/sys/fs/cgroup/${controllers#name=}"
    # A named hierarchy has no controllers.
    mount -t cgroup -o "$controllers" cgroup "$root/sys/fs/cgroup/${controllers#name=}" 2>/dev/null ||
      mount -t cgroup -o "none,$controllers" cgroup "$root/sys/fs/cgroup/${controllers#name=}"
  done
  mkdir "$root/sys/fs/cgroup/unified"
  mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup/unified"
else
  mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
fi
mount -o remount,bind,ro "$root/sys"
mount -t tmpfs -o mode=755 tmpfs "$root/run"
mount -t tmpfs -o mode=1777 tmpfs "$root/tmp"
mount -t tmpfs -o mode=755 tmpfs "$root/dev"
for device in null zero full random urandom tty; do cp -a "/dev/$device" "$root/dev/"; done
mkdir "$root/dev/pts" "$root/dev/shm"
mount -t devpts -o newinstance,ptmxmode=0666,mode=620,gid=5 devpts "$root/dev/pts"
mount -t tmpfs -o mode=1777 tmpfs "$root/dev/shm"
ln -s pts/ptmx "$root/dev/ptmx"
ln -s /proc/self/fd "$root/dev/fd"
for stream in 0:stdin 1:stdout 2:stderr; do ln -s "/proc/self/fd/${stream%:*}" "$root/dev/${stream#*:}"; done

mkdir -p "$root/lab/bin" "$root/lab/own"
mount --bind "$binaries" "$root/lab/bin"
mount --bind "$directory/own" "$root/lab/own"
tr -d - </proc/sys/kernel/random/uuid >"$root/etc/machine-id"
# None of this machine's own services may start here.
ln -sfn /dev/null "$root/etc/systemd/system/timers.target"
for unit in sysctl modules-load udevd udev-trigger random-seed remount-fs; do
  ln -sfn /dev/null "$root/etc/systemd/system/systemd-$unit.service"
done
cd "$root"
mkdir -p .old
pivot_root . .old
umount -l /.old
exec env -i container=lab PATH=/usr/sbin:/usr/bin:/sbin:/bin /lib/systemd/systemd --log-target=null --unit=basic.target
