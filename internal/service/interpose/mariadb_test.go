//go:build mariadb

package interpose

import (
	"errors"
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

func sql(format string, args ...any) string { return string(query(fmt.Sprintf(format, args...))) }

// login answers the greeting for the user app, which has no password, in protocol 4.1.
var login = string(packet(1, "\x00\x82\x00\x00\x00\x00\x00\x01\x08"+strings.Repeat("\x00", 23)+"app\x00\x00"))

func transaction(intn func(int) int) string {
	if intn(8) == 0 {
		return sql("SHOW TABLE STATUS FROM d") // with the times of files
	}
	first := intn(2) // opposite orders cause deadlocks
	return sql("BEGIN") + sql("UPDATE d.c SET v = (v*31 + %d) %% 1000003 WHERE id = %d", intn(99), first) +
		sql("INSERT INTO d.t (x) VALUES (CONCAT(RAND(), UUID(), NOW(6), HEX(RANDOM_BYTES(4))))") +
		sql("UPDATE d.c SET v = v+1 WHERE id = %d", 1-first) + sql("COMMIT") +
		sql("SELECT * FROM d.t ORDER BY id DESC LIMIT 1")
}

// withLogins returns w after a step in which its connections log in.
func withLogins(w workload) workload {
	first := make(workload, 1)
	for conn := range uint64(16) {
		first[0].conns, first[0].portions = append(first[0].conns, 100+conn), append(first[0].portions, []byte(login))
	}
	return append(first, w...)
}

// inspectMariaDB returns a server with the user app and the database d.
func inspectMariaDB(t *testing.T) *Program {
	testenv.NeedPrograms(t, "mariadbd", "mariadb-install-db")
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
	return inspect(t, "mariadbd", "--datadir="+data, "--init-file="+schema)
}

func TestMariaDB(t *testing.T) {
	p := inspectMariaDB(t)
	if _, err := Inspect([]string{"mariadbd"}); hint.Of(err) == "" {
		t.Errorf("without --datadir: got %v", err)
	}
	for name, test := range map[string]func(*testing.T, *Program){
		"Equal": testMariaDBEqual, "Save": testMariaDBSave, "TimeLimit": testMariaDBTimeLimit,
		"Digest": testMariaDBDigest, "Shutdown": testMariaDBShutdown, "BulkLoad": testMariaDBBulkLoad,
	} {
		t.Run(name, func(t *testing.T) { test(t, p) })
	}
}

// sql runs a statement on a connection, which it logs in if necessary, and returns the reply. It
// takes a step each millisecond while the server computes.
func (r *replica) sql(conn uint64, statement string) string {
	r.t.Helper()
	if !r.opened[conn] {
		r.ask(conn, login)
	}
	reply := r.ask(conn, sql("%s", statement))
	for steps := 0; r.NextTimer() == 0 || reply == ""; steps++ {
		if r.now += int64(time.Millisecond); steps > 10_000 {
			r.t.Fatalf("%s does not end", statement)
		}
		reply += r.ask(conn, "")
	}
	return reply
}

func (r *replica) mustSQL(conn uint64, statements ...string) {
	r.t.Helper()
	for _, statement := range statements {
		if reply := r.sql(conn, statement); reply[4] == 0xff {
			r.t.Fatalf("%s: %q", statement, reply)
		}
	}
}

// IP4: no setting makes a restart lose rows, and no table can be put where a snapshot misses it.
// IP7: a checkpoint also keeps what a restart does not.
func testMariaDBSave(t *testing.T, p *Program) {
	r := launch(t, Config{Program: p})
	r.mustSQL(1, "SET GLOBAL innodb_flush_log_at_trx_commit = 0, innodb_fast_shutdown = 2, delay_key_write = 'ALL'")
	engines := []string{"InnoDB", "MyISAM", "Aria", "MEMORY"}
	for _, engine := range engines {
		r.mustSQL(1, fmt.Sprintf("CREATE TABLE d.%s (i INT PRIMARY KEY) ENGINE = %[1]s", engine),
			fmt.Sprintf("INSERT INTO d.%s SELECT seq FROM d.seq_1_to_50", engine))
	}
	for _, engine := range engines[:3] {
		statement := fmt.Sprintf("CREATE TABLE d.away (i INT) ENGINE = %s DATA DIRECTORY = '%s'", engine, t.TempDir())
		if reply := r.sql(1, statement); reply[4] != 0xff {
			t.Errorf("%s: %q", statement, reply)
		}
	}
	r.mustSQL(2, "CREATE TEMPORARY TABLE d.temporary (i INT)", "BEGIN", "INSERT INTO d.temporary VALUES (1)")
	check := func(engines []string) {
		t.Helper()
		for _, engine := range engines {
			reply := r.sql(1, "SELECT CONCAT('rows:', COUNT(*)) FROM d."+engine+" WHERE i > 0") + r.sql(1, "CHECK TABLE d."+engine)
			if !strings.Contains(reply, "rows:50") || strings.Contains(reply, "warning") {
				t.Errorf("%s: %q", engine, reply)
			}
		}
	}
	r.migrate()
	check(engines)
	r.mustSQL(2, "COMMIT", "SELECT * FROM d.temporary", "FLUSH TABLES", "CREATE TABLE d.later (i INT) ENGINE = MyISAM")
	r = r.restart()
	check(engines[:3])
	if users := r.sql(1, "SELECT user FROM mysql.user"); strings.Contains(users, internalUser) {
		t.Errorf("the accounts are %q", users)
	}
}

// A time limit ends a statement that calls nothing outside the server, at the same point in every
// copy. Other clients are served meanwhile.
func testMariaDBTimeLimit(t *testing.T, p *Program) {
	var first *replica
	for i := range 2 {
		r := launch(t, Config{Program: p})
		r.mustSQL(1, "SET max_statement_time = 0.2")
		r.mustSQL(2, "DO 1")
		for _, statement := range []string{
			"DO BENCHMARK(1e15, 1)", "SELECT MAX(seq DIV 7) FROM d.seq_1_to_1000000000000000",
			"INSERT INTO d.t (x) SELECT MD5(seq) FROM d.seq_1_to_1000000000",
			"SELECT COUNT(SHA2(REPEAT(seq, 1000000), 512)) FROM d.seq_1_to_100000",
			"SELECT COUNT(*) FROM d.seq_1_to_1000000 a, d.seq_1_to_1000000 b WHERE a.seq + b.seq = 1",
		} {
			began, reply := r.now, r.ask(1, sql("%s", statement))
			if answer := r.ask(2, sql("SELECT 'served'")); r.NextTimer() != 0 || !strings.Contains(answer, "served") {
				t.Fatalf("beside %s, which answered %q, a client got %q", statement, reply, answer)
			}
			if i == 1 {
				r.migrate()
			}
			for reply == "" && r.now < began+int64(time.Minute) {
				r.now += int64(20 * time.Millisecond)
				reply += r.ask(1, "")
			}
			if took := time.Duration(r.now - began); took < 200*time.Millisecond || took > 30*time.Second {
				t.Fatalf("%s ends after %v with %q", statement, took, reply)
			}
		}

		// Interrupt ends a statement that has no limit, which is how an operator gets past a crash in it.
		r.mustSQL(1, "SET max_statement_time = 0")
		r.ask(1, sql("SELECT MAX(seq DIV 7) FROM d.seq_1_to_1000000000000000"))
		began := r.now
		r.now++
		var b Batch
		b.Interrupt(r.now)
		if r.mustRun(&b); r.ComputingSince() != began || !strings.Contains(r.ask(1, ""), "interrupted") || r.ComputingSince() != 0 {
			t.Errorf("the statement goes on, computing since %d", r.ComputingSince())
		}
		r.sql(1, "SHOW SESSION STATUS LIKE 'Handler%'") // counts the rows that the statements have read
		if i == 0 {
			first = r
		}
		requireEqualLogs(t, first, r)
	}
}

// A load of several times the redo log has to wait for the thread that writes pages.
func testMariaDBBulkLoad(t *testing.T, p *Program) {
	r := launch(t, Config{Program: p, Timeout: 20 * time.Second})
	r.mustSQL(1, "CREATE TABLE d.big (i INT PRIMARY KEY, x CHAR(200))", "INSERT INTO d.big SELECT seq, 'x' FROM d.seq_1_to_200000")
}

func testMariaDBDigest(t *testing.T, p *Program) {
	r := launch(t, Config{Program: p})
	seen := map[[32]byte]string{}
	for _, statement := range []string{
		"DO 1", "UPDATE d.c SET v = 2", "CREATE TABLE d.`a``b` (i INT) ENGINE = MyISAM", "INSERT INTO d.`a``b` VALUES (1)",
		"ALTER TABLE d.t AUTO_INCREMENT = 9", "CREATE VIEW d.v AS SELECT 1", "CREATE USER ann",
		"CREATE TRIGGER d.g BEFORE INSERT ON d.t FOR EACH ROW DO 1", "LOCK TABLES d.c WRITE",
	} {
		r.mustSQL(1, statement)
		sum := r.digest()
		if seen[sum] != "" || sum != r.digest() {
			t.Errorf("the digest after %s is that after %q, or does not repeat", statement, seen[sum])
		}
		seen[sum] = statement
	}

	// A large table is read in the background.
	r.mustSQL(1, "UNLOCK TABLES", "CREATE TABLE d.large ENGINE = MyISAM SELECT seq FROM d.seq_1_to_2000000")
	if _, err := r.Digest(r.now); err != nil || !strings.Contains(r.ask(1, sql("SELECT 'served'")), "served") || !r.DigestNeedsSteps() {
		t.Errorf("the digest of a large table has held up the server: %v", err)
	}
	r.migrate()
	if sum := r.digest(); seen[sum] != "" || sum != r.digest() {
		t.Error("a digest that begins during another is wrong")
	}

	r.mustSQL(1, "SET GLOBAL innodb_fast_shutdown = 2", "UPDATE d.c SET v = 4711", "KILL USER '"+internalUser+"'")
	if _, err := r.tryDigest(); !errors.Is(err, ErrBusy) {
		t.Errorf("without the session: got %v", err)
	}
	// A restart opens new sessions. It loses nothing, although nobody could undo the setting.
	r = r.restart()
	if r.digest(); !strings.Contains(r.sql(1, "SELECT MIN(v) FROM d.c"), "4711") {
		t.Error("the restart has lost a commit")
	}
}

// IP6: the statement SHUTDOWN fails in its own step, so that an operator can skip it.
func testMariaDBShutdown(t *testing.T, p *Program) {
	r := launch(t, Config{Program: p})
	r.ask(1, login)
	if err := r.send(1, sql("SHUTDOWN")); !errors.Is(err, ErrExited) {
		t.Errorf("got %v", err)
	}
}

// IP1, IP4: copies stay equal through lock waits and deadlocks, and a restart keeps every commit.
func testMariaDBEqual(t *testing.T, p *Program) {
	w := withLogins(newWorkload(t, 60, transaction))
	r := playEqually(t, p, "", epoch, w)
	r.pass(time.Second)
	if !strings.Contains(r.log.String(), "Deadlock found") {
		t.Errorf("no deadlock in %.2000s", &r.log)
	}
	contents := func(r *replica) string {
		r.ask(1, login)
		return r.ask(1, sql("SELECT CONCAT('rows:', COUNT(*)>9), SUM(CRC32(x)), (SELECT SUM(v) FROM d.c) FROM d.t"))
	}
	created := r.sql(2, "SELECT CREATE_TIME FROM information_schema.TABLES WHERE TABLE_SCHEMA = 'd'")
	if !strings.Contains(created, time.Unix(0, epoch).UTC().Format(time.DateTime)) {
		t.Errorf("the time of a table is not that of the order: %q", created)
	}
	before := contents(r)
	if r = r.restart(); before != contents(r) || !strings.Contains(before, "rows:1") {
		t.Errorf("before the restart %q, after it %q", before, contents(r))
	}
	playEqually(t, p, r.save(), r.now, w[:20])
}
