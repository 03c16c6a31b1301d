#!/usr/bin/env bash
# Becomes a small machine: systemd and sshd, with this machine's /usr and everything else of its own, in memory. Nothing of
# it is left when the process ends.
#
# The caller provides the namespaces; see start_host in rolling_upgrade.sh.
#
#   host.sh DIRECTORY PUBLIC_KEY    the directory to build it in, and the key that may log in as root
set -euo pipefail
root=$1
key=$(cat "$2")

mount -t tmpfs -o mode=755 tmpfs "$root"
cd "$root"
mkdir -p etc usr proc sys dev run tmp var/{lib,log,tmp} root old
chmod 1777 tmp var/tmp
for directory in bin sbin lib lib64; do ln -s "usr/$directory" "$directory"; done
mount --rbind /usr usr
mount -t tmpfs -o mode=755 tmpfs usr/local
mkdir usr/local/bin

# A new process table. The kernel's settings are shared with this machine, so only those of the network can be changed.
mount -t proc proc proc
mount --bind proc/sys proc/sys
mount -o remount,bind,ro proc/sys
mount --bind /proc/sys/net proc/sys/net
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=0666,mode=620 devpts dev/pts
for device in null zero full random urandom tty; do touch dev/$device; mount --bind /dev/$device dev/$device; done
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd

# This machine's users and libraries, but none of its services.
cp -a /etc/. etc/
rm -rf etc/systemd/system etc/init.d etc/fstab etc/ringleader
sed -i 's/^root:[^:]*:/root:*:/' etc/shadow
mkdir -p etc/systemd/system units/{sysinit,multi-user}.target.wants
for unit in sysinit basic multi-user sockets slices timers paths local-fs network-online shutdown umount final poweroff; do
    cp "/usr/lib/systemd/system/$unit.target" units/
done
cp /usr/lib/systemd/system/systemd-{journald.service,journald.socket,journald-dev-log.socket,poweroff.service} units/
ln -s ../systemd-journald.service units/sysinit.target.wants/
ln -s multi-user.target units/default.target
mount --bind units usr/lib/systemd/system

ssh-keygen -q -t ed25519 -N '' -f etc/ssh/test_host_key
echo "$key" > etc/ssh/test_authorized_keys
cat > etc/ssh/test_config <<END
HostKey /etc/ssh/test_host_key
AuthorizedKeysFile /etc/ssh/test_authorized_keys
StrictModes no
PermitRootLogin yes
UsePAM no
Subsystem sftp internal-sftp
END
cat > units/sshd.service <<END
[Service]
ExecStart=/usr/sbin/sshd -D -f /etc/ssh/test_config
RuntimeDirectory=sshd
END
ln -s ../sshd.service units/multi-user.target.wants/

pivot_root . old
cd /
umount --lazy old
container=test exec /usr/lib/systemd/systemd
