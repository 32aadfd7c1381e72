# Installs, upgrades, purges and reinstalls the package on a machine of a running cluster.
# shellcheck shell=bash source=/dev/null
source "${lib:?}/machines.bash"

bookie_process() {
    ssh n2 cat /run/inkfast-bookie.pid
}

deploy
for file in man/man1/inkfast-metastore-init.1.gz bash-completion/completions/inkfast zsh/vendor-completions/_inkfast; do
    ssh n2 test -s /usr/share/$file || fail "the package has not installed $file"
done
[ "$(ssh n2 id inkfast)" = "uid=10001(inkfast) gid=10001(inkfast) groups=10001(inkfast)" ] || fail "the user is wrong"
[ "$(ssh n2 cat /run/sysctl)" = net.core.rmem_max=4194304 ] || fail "a limit was lowered, or was not raised"
dpkg-deb --field inkfast.deb Depends | grep -q 'libc6 (>= 2\.17)' || fail "the package names the wrong version of libc"
if ssh n2 setpriv --reuid 1234 --regid 1234 --clear-groups cat /etc/inkfast/bookie.key; then fail "others read a key"; fi

step "upgrade the package"
cat >next-command <<'END'
#!/bin/sh
if [ "$1" = --version ]; then echo inkfast 99.0.0; else exec /mnt/inkfast "$@"; fi
END
chmod +x next-command
TMPDIR=$PWD "${repository:?}/scripts/packaging/deb" next-command inkfast.deb
process=$(bookie_process)
scp inkfast.deb n2:
archiver=systemd/system/inkfast-archiver.service
# shellcheck disable=SC2029
ssh n2 "sed -i 's|archive copy [^ ]*|archive copy s3://bucket|' /usr/lib/$archiver"
ssh n2 dpkg -i inkfast.deb
ssh n2 grep -q s3://bucket /etc/$archiver || fail "the upgrade has undone the archiver's setup"
[ "$(ssh n2 inkfast --version)" = "inkfast 99.0.0" ] || fail "the command was not upgraded"
[ "$(bookie_process)" = "$process" ] || fail "the upgrade has restarted the bookie"
follow operate.md "Restart the machines" 2

step "purge the package"
ssh n2 dpkg --purge inkfast
ssh n2 "test ! -e /usr/bin/inkfast -a ! -e /run/inkfast-bookie.pid" || fail "the command or the bookie is still there"

step "install it again, and use the old data"
ssh n2 dpkg -i inkfast.deb
ssh n2 systemctl enable --now inkfast-metastore inkfast-bookie
inkfast status --complete --wait 1m
if grep -r "empty data directory\|directory is not its own" "${logs:?}"; then fail "the purge has deleted data"; fi
