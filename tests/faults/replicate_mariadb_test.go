//go:build mariadb

package faults

import (
	"context"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"dfs/internal/cli/devcluster"
	"dfs/tests/testenv"
)

// MariaDB's own tools use a service over TLS, through a time limit, a snapshot, a stop and an export.
func TestServiceOfMariaDB(t *testing.T) {
	testenv.NeedPrograms(t, "mariadbd", "mariadb-install-db", "mariadb", "mariadb-dump")
	c, dir := start(t, devcluster.Options{}), t.TempDir()
	template, certificate := filepath.Join(dir, "template"), filepath.Join(dir, "certificate")
	writeCertificate(t, certificate)
	install := exec.Command("sh", "-ec", `o="--no-defaults --user=root --datadir=$0 --innodb-log-file-size=16M"
		mariadb-install-db $o --skip-test-db
		printf '%s;\n' 'FLUSH PRIVILEGES' 'CREATE DATABASE d' "GRANT ALL ON *.* TO app IDENTIFIED BY 'pw'" |
			mariadbd $o --bootstrap`, template)
	if out, err := install.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	s := c.newCopies(t, "db", fmt.Sprintf("--log-limit 1MiB --check-interval 200ms --tls-cert %s --tls-key %[1]s", certificate),
		[]string{"mariadbd", "--datadir=" + template})
	run := func(s *copies, n int, tool string, args ...string) (string, error) {
		ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
		defer cancel()
		host, port, _ := net.SplitHostPort(s.address[n])
		login := []string{"--no-defaults", "-h" + host, "-P" + port, "-uapp", "-ppw", "--ssl-ca=" + certificate}
		out, err := exec.CommandContext(ctx, tool, append(login, args...)...).CombinedOutput()
		return strings.TrimSpace(string(out)), err
	}
	sql := func(s *copies, n int, statements, want string) {
		t.Helper()
		waitFor(t, "MariaDB to answer", func() bool { _, err := run(s, n, "mariadb", "-e", "DO 1"); return err == nil })
		if got, _ := run(s, n, "mariadb", "-N", "d", "-e", statements); !strings.Contains(got, want) || want == "" && got != "" {
			t.Fatalf("%.100s: got %q, want %q", statements, got, want)
		}
	}
	s.start(1, 2)
	sql(s, 1, "SET GLOBAL innodb_flush_log_at_trx_commit = 0; CREATE TABLE t (i INT PRIMARY KEY, x TEXT);"+
		"INSERT INTO t SELECT seq, REPEAT(MD5(RAND()), 10) FROM seq_1_to_20000", "")
	sql(s, 2, "SET max_statement_time = 0.3; SELECT MAX(seq DIV 7) FROM seq_1_to_1000000000000000", "max_statement_time exceeded")
	if out, _ := run(s, 1, "mariadb", "--skip-ssl", "-e", "DO 1"); !strings.Contains(out, "only connections that use TLS") {
		t.Errorf("a client without TLS gets %q", out)
	}
	dump := func(s *copies, n int) string {
		t.Helper()
		sql(s, n, "DO 1", "")
		out, err := run(s, n, "mariadb-dump", "--single-transaction", "--skip-comments", "--compress", "d")
		if err != nil || len(out) < 6e6 {
			t.Fatalf("%v: %.500s", err, out)
		}
		return out
	}

	// Any snapshot will do. A slow digest may have caused one already, and the next is then due only
	// after some hundred MiB of log.
	waitFor(t, "a snapshot to replace the log", func() bool {
		if !strings.Contains(s.log(1)+s.log(2), "stored a snapshot") {
			sql(s, 1, "DO '"+strings.Repeat("x", 100_000)+"'", "")
			return false
		}
		state := s.state(1)
		return len(state.Snapshots) > 0 && state.Start.Version >= state.Snapshots[len(state.Snapshots)-1].Version
	})
	s.start(3)
	sql(s, 3, "INSERT INTO t VALUES (0, UUID()); SELECT CONCAT('flush:', @@innodb_flush_log_at_trx_commit)", "flush:0")
	want := dump(s, 1)
	if dump(s, 3) != want || strings.Contains(s.log(1)+s.log(2)+s.log(3), "diverged") {
		t.Error("the copy that has started from the snapshot differs")
	}
	s.act(2, 0, "--export", filepath.Join(dir, "export"))
	s.stop(1, 2, 3)
	s.start(2)
	if dump(s, 2) != want || !strings.Contains(s.log(2), "started the server from a snapshot") {
		t.Error("the stop has lost data, or stored no snapshot")
	}
	s.kill(2)

	imported := s.named("imported")
	imported.act(1, 0, append([]string{"--import", filepath.Join(dir, "export"), "--"}, s.server...)...)
	imported.start(1)
	if dump(imported, 1) != want {
		t.Error("the export has lost data")
	}
}
