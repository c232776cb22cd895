//go:build mariadb

package interpose

import (
	"encoding/binary"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"dfs/internal/leaf/hint"
	"dfs/tests/testenv"
)

func packet(sequence byte, payload string) string {
	return string(binary.LittleEndian.AppendUint32(nil, uint32(len(payload))|uint32(sequence)<<24)) + payload
}

func query(format string, args ...any) string { return packet(0, "\x03"+fmt.Sprintf(format, args...)) }

// login answers the greeting for the user app, which has no password, in protocol 4.1.
var login = packet(1, "\x00\x82\x00\x00\x00\x00\x00\x01\x08"+strings.Repeat("\x00", 23)+"app\x00\x00")

func transaction(intn func(int) int) string {
	if intn(8) == 0 {
		return query("SHOW TABLE STATUS FROM d") // with the times of files
	}
	first := intn(2) // opposite orders cause deadlocks
	return query("BEGIN") + query("UPDATE d.c SET v = (v*31 + %d) %% 1000003 WHERE id = %d", intn(99), first) +
		query("INSERT INTO d.t (x) VALUES (CONCAT(RAND(), UUID(), NOW(6), HEX(RANDOM_BYTES(4))))") +
		query("UPDATE d.c SET v = v+1 WHERE id = %d", 1-first) + query("COMMIT") +
		query("SELECT * FROM d.t ORDER BY id DESC LIMIT 1")
}

// withLogins returns w after a step in which its connections log in.
func withLogins(w workload) workload {
	first := make(workload, 1)
	for conn := range uint64(16) {
		first[0].conns, first[0].chunks = append(first[0].conns, 100+conn), append(first[0].chunks, []byte(login))
	}
	return append(first, w...)
}

// IP1, IP4: copies stay equal through lock waits and deadlocks, and a restart keeps every commit.
func TestMariaDB(t *testing.T) {
	testenv.NeedPrograms(t, "mariadbd", "mariadb-install-db")
	if _, err := Inspect([]string{"mariadbd"}); hint.Of(err) == "" {
		t.Errorf("without --datadir: got %v", err)
	}
	data, schema := filepath.Join(t.TempDir(), "data"), filepath.Join(t.TempDir(), "schema.sql")
	install := exec.Command("mariadb-install-db", "--no-defaults", "--datadir="+data, "--innodb-log-file-size=16M")
	if out, err := install.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	if err := os.WriteFile(schema, []byte(`CREATE USER IF NOT EXISTS app;
GRANT ALL ON *.* TO app;
CREATE DATABASE IF NOT EXISTS d;
CREATE TABLE IF NOT EXISTS d.t (id SERIAL, x TEXT);
CREATE TABLE IF NOT EXISTS d.c (id INT PRIMARY KEY, v BIGINT);
INSERT IGNORE INTO d.c VALUES (0, 1), (1, 1);
`), 0o600); err != nil {
		t.Fatal(err)
	}
	p := inspect(t, "mariadbd", "--datadir="+data, "--init-file="+schema)
	w := withLogins(newWorkload(t, 60, transaction))
	r := playEqually(t, p, nil, epoch, w)
	r.pass(time.Second)
	if !strings.Contains(r.log.String(), "Deadlock found") {
		t.Errorf("no deadlock in %.2000s", &r.log)
	}
	contents := func(r *replica) string {
		r.ask(1, login)
		return r.ask(1, query("SELECT CONCAT('rows:', COUNT(*)>9), SUM(CRC32(x)), (SELECT SUM(v) FROM d.c) FROM d.t"))
	}
	if before, after := contents(r), contents(r.restart()); before != after || !strings.Contains(before, "rows:1") {
		t.Errorf("before the restart %q, after it %q", before, after)
	}
	created := r.ask(1, query("SELECT CREATE_TIME FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'd'"))
	if !strings.Contains(created, time.Unix(0, epoch).UTC().Format(time.DateTime)) {
		t.Errorf("the time of a table is not that of the order: %q", created)
	}
	playEqually(t, p, r.save(), r.now, w[:20])
}
