# Runs in a Debian container with systemd and redis-server. /packages/1 and /packages/2 hold two revisions.
# The arguments are two blocks of docs/guide/install.md. The first installs Holdfast, and the second replaces redis-server.
set -Eeuo pipefail
trap 'echo "Line $LINENO failed: $BASH_COMMAND"; journalctl --no-pager -n 40' ERR

expect() {
    local actual
    actual=$("${@:2}" 2>&1) || true
    [[ $actual == $1 ]] || { echo "${*:2}: expected $1, got $actual"; return 1; }
}
eventually() {
    local deadline=$((SECONDS + 180))
    until expect "$@" >/dev/null || ((SECONDS > deadline)); do sleep 0.3; done
    expect "$@"
}
cli() { redis-cli -p 6380 "$@"; }
property() { systemctl show --value -p "$1" holdfast; }
sudo() { "$@"; }
apt() { DEBIAN_FRONTEND=noninteractive command apt --yes "$@"; }
# Runs the commands $2 with the packages of revision $1.
follow_guide() {
    mkdir -p target
    ln -sfn "/packages/$1" target/debian
    eval "$2"
}

echo "== Beside redis-server"
eventually active systemctl is-active redis-server
expect OK redis-cli set owner redis
follow_guide 1 "$1"
expect enabled systemctl is-enabled holdfast
expect "Ready to accept connections" property StatusText
expect OK cli eval "return redis.call('set', 'owner', 'holdfast')" 0
expect redis redis-cli get owner
expect OK cli config set maxmemory 123456789
expect OK cli config rewrite
expect OK cli save

echo "== Sandbox"
pid=$(property MainPID)
expect holdfast stat -c %U "/proc/$pid"
expect "* /var/lib/holdfast rw*" cat "/proc/$pid/mountinfo"
expect "* / / ro,*" cat "/proc/$pid/mountinfo"
systemd-analyze security --threshold=20 holdfast | tail -n 1

echo "== Notices, man page and completions"
expect "*/usr/share/doc/holdfast/THIRD-PARTY*" dpkg -L holdfast
expect "*appendonly*healthcheck*" zcat /usr/share/man/man1/holdfast.1.gz
expect --appendonly bash -c '. /usr/share/bash-completion/completions/holdfast
    COMP_WORDS=(holdfast --appendo) COMP_CWORD=1; _holdfast holdfast --appendo holdfast; echo "${COMPREPLY[*]}"'

expect_data_and_configuration() {
    expect holdfast cli get owner
    expect "*123456789" cli config get maxmemory
    # Reset the limit on starts per interval.
    systemctl reset-failed holdfast
}

echo "== Upgrade"
dpkg -i /packages/2/holdfast_*.deb
[ "$(property MainPID)" != "$pid" ]
expect_data_and_configuration
systemctl stop holdfast
dpkg -i /packages/2/holdfast_*.deb
expect inactive systemctl is-active holdfast
systemctl start holdfast

for action in remove purge; do
    echo "== $action"
    dpkg --$action holdfast
    expect "*refused*" cli ping
    dpkg -i /packages/2/holdfast_*.deb
    expect_data_and_configuration
done

echo "== The watchdog restarts a stuck server"
echo 'enable-debug-command yes' >>/etc/holdfast/holdfast.conf
mkdir /etc/systemd/system/holdfast.service.d
printf '[Service]\nWatchdogSec=8\nLimitCORE=0\n' >/etc/systemd/system/holdfast.service.d/test.conf
systemctl daemon-reload
systemctl restart holdfast
eventually "!($(property WatchdogTimestampMonotonic))" property WatchdogTimestampMonotonic
expect 0 property NRestarts
expect "*closed the connection*" timeout 120 redis-cli -p 6380 debug sleep 1000
eventually holdfast cli get owner
expect "*Watchdog timeout*" journalctl -u holdfast

echo "== Instead of redis-server, and back"
follow_guide 2 "$2"
expect disabled systemctl is-enabled holdfast
expect "*holdfast_version*" redis-cli info server
expect redis redis-cli set owner both get
expect OK redis-cli config rewrite
dpkg --purge holdfast-redis holdfast
systemctl restart redis-server
expect "*executable:/usr/bin/redis-server*" redis-cli info server
expect both redis-cli get owner

echo "== Without redis-server"
dpkg --remove redis-server
rm -r /var/lib/holdfast
dpkg -i /packages/2/holdfast_*.deb
expect "*holdfast_version*" redis-cli -p 6379 info server
