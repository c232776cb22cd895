#!/bin/sh
# MariaDB 10.11.19, InnoDB: a CREATE TABLE that fails because its DATA DIRECTORY is read-only still leaves
# its records in the redo log. If the server stops uncleanly before the next checkpoint, recovery cannot
# create the file either, and the server refuses to start with "Data structure corruption".
# Seen: "create: ERROR 1005, after a kill: refused". Without the failed statement it recovers.
# The mariadb profile therefore saves only after a shutdown that needs no recovery.
set -eu
dir=$(mktemp -d)
trap 'kill -9 ${server:-} 2>/dev/null || true; rm -rf "$dir"' EXIT
cd "$dir"
v=1:10.11.19-0+deb12u1
apt-get download -qq mariadb-server-core=$v mariadb-client-core=$v liburing2 libnuma1 libpmem1 libndctl6 libdaxctl1 \
	libkmod2 libedit2 libncurses6 2>/dev/null
for deb in ./*.deb; do dpkg -x "$deb" .; done
export LD_LIBRARY_PATH="$(echo "$dir"/usr/lib/*-linux-gnu):$(echo "$dir"/lib/*-linux-gnu)"
mkdir -p data away/d
chmod 555 away/d
[ "$(id -u)" != 0 ] || chown -R nobody .

start() { # sets result
	usr/sbin/mariadbd --no-defaults --user=nobody --basedir="$dir/usr" --datadir="$dir/data" --socket="$dir/socket" \
		--skip-networking --skip-grant-tables --innodb-log-file-size=16M 2>log &
	server=$! result=silent
	for _ in $(seq 200); do
		sleep 0.1
		if grep -q 'Data structure corruption' log; then result=refused && wait $server || return 0; fi
		if grep -q 'ready for connections' log; then result=ready && return 0; fi
	done
}
sql() { usr/bin/mariadb --no-defaults -S socket -e "$1" 2>&1 | grep -o '^ERROR [0-9]*' || true; }

start # creates InnoDB's files
kill $server
wait $server
start
sql 'CREATE DATABASE control; CREATE TABLE control.t (i INT)'
kill -9 $server
wait $server 2>/dev/null || true
start
[ $result = ready ]
seen="create: $(sql "CREATE DATABASE d; CREATE TABLE d.t (i INT) DATA DIRECTORY = '$dir/away'")"
sql 'CREATE TABLE d.u (i INT); INSERT INTO d.u VALUES (1)'
kill -9 $server
wait $server 2>/dev/null || true
start
seen="$seen, after a kill: $result"
echo "$seen"
[ "$seen" = "create: ERROR 1005, after a kill: refused" ]
