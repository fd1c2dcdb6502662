#!/bin/sh
# Unpacks Debian packages into a new root file system, for `cargo x dist`. It takes them from this
# machine's APT sources, needs no privileges, and installs nothing.
# Usage: unpack-packages.sh ROOT ARCHITECTURE DEPENDS
set -eu

root=$1 architecture=$2 depends=$3
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir -p lists/partial archives/partial
touch status

apt() {
    apt-get -qq -o "Dir::State=$work" -o "Dir::State::status=$work/status" -o "Dir::Cache=$work" \
        -o "APT::Architecture=$architecture" -o "APT::Architectures=$architecture" \
        -o "APT::Sandbox::User=$(id -un)" -o Debug::NoLocking=true "$@"
}
apt update --error-on=any
apt satisfy --download-only --no-install-recommends "$depends"
# Its dependencies only maintain the bundle, which is written below.
(cd archives && apt download ca-certificates)

mkdir -p "$root/etc/ssl/certs" "$root/var/lib/dpkg/status.d"
for directory in bin lib lib64 sbin; do
    mkdir -p "$root/usr/$directory"
    ln -s "usr/$directory" "$root/$directory"
done
for package in archives/*.deb; do
    dpkg-deb --fsys-tarfile "$package" >files.tar
    tar --extract --file files.tar --directory "$root" --keep-directory-symlink \
        --exclude gconv --exclude 'changelog*' --exclude man --exclude lintian --exclude initramfs-tools
    # Vulnerability scanners read the versions here, and the distribution in os-release.
    dpkg-deb --field "$package" >"$root/var/lib/dpkg/status.d/$(dpkg-deb --field "$package" Package)"
done
cp /etc/os-release "$root/etc"
cat "$root"/usr/share/ca-certificates/mozilla/*.crt >"$root/etc/ssl/certs/ca-certificates.crt"
rm -r "$root/usr/share/ca-certificates" "$root/usr/sbin/update-ca-certificates"

for program in cat chmod chown cp date head ls mkdir od rm sed sh sleep sort tail tar tr xargs; do
    ln -s busybox "$root/usr/bin/$program"
done
