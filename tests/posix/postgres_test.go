package posix

import (
	"fmt"
	"os"
	"os/exec"
	osuser "os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"testing"
	"time"

	"dfs/tests/testenv"
)

// postgres runs PostgreSQL as an unprivileged user, with its data on a mount.
type postgres struct {
	*database
	bin  string // directory of the PostgreSQL binaries
	cred *syscall.Credential
}

// newPostgres locates PostgreSQL and runs initdb.
func newPostgres(t *testing.T) *postgres {
	t.Helper()
	testenv.NeedPrograms(t, "flock")
	dirs, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	at := slices.IndexFunc(dirs, func(dir string) bool {
		_, err := os.Stat(filepath.Join(dir, "initdb"))
		return err == nil
	})
	if at < 0 {
		testenv.Unavailable(t, "PostgreSQL is not installed")
	}
	account, err := osuser.Lookup("nobody")
	if err != nil {
		testenv.Unavailable(t, "no unprivileged user to run PostgreSQL as")
	}
	uid, _ := strconv.Atoi(account.Uid)
	gid, _ := strconv.Atoi(account.Gid)
	p := &postgres{
		database: newDatabase(t), bin: dirs[at], cred: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)},
	}
	if err := os.Chown(p.local, uid, gid); err != nil {
		t.Fatal(err)
	}
	p.client = func() *exec.Cmd { return p.command("psql", "-qAtX", "-v", "ON_ERROR_STOP=1") }
	p.must("initdb", "-D", p.data(1, "pg"), "-U", "postgres", "-A", "trust", "--data-checksums", "--no-sync",
		"--no-locale")
	return p
}

// data returns the path of name on a node's mount.
func (p *postgres) data(node int, name string) string {
	return filepath.Join(cluster.mount(node), p.dir, name)
}

func (p *postgres) command(name string, args ...string) *exec.Cmd {
	cmd := exec.Command(filepath.Join(p.bin, name), args...)
	cmd.Dir = p.local
	cmd.Env = append(os.Environ(), "PGHOST="+p.local, "PGUSER=postgres", "PGDATABASE=postgres", "HOME="+p.local)
	cmd.SysProcAttr = &syscall.SysProcAttr{Credential: p.cred}
	return cmd
}

func (p *postgres) must(name string, args ...string) {
	p.Helper()
	if out, err := p.command(name, args...).CombinedOutput(); err != nil {
		p.Fatalf("%s %v: %v\n%s", name, args, err, out)
	}
}

// start starts the server under flock(1), so that only one node uses the data directory at a time.
func (p *postgres) start(node int, name string) {
	p.Helper()
	server := p.command("postgres", "-D", p.data(node, name), "-k", p.local, "-c", "listen_addresses=")
	flock, err := exec.LookPath("flock")
	if err != nil {
		p.Fatal(err)
	}
	server.Path, server.Args = flock, append([]string{"flock", "-F", p.data(node, name+".lock"), server.Path},
		server.Args[1:]...)
	p.run(server)
}

// stop checks tables and indexes, shuts the server down cleanly, and verifies page checksums.
func (p *postgres) stop(node int, name string) {
	p.Helper()
	p.must("pg_amcheck", "--install-missing", "--heapallindexed", "--parent-check", "postgres")
	p.terminate(syscall.SIGINT)
	p.must("pg_checksums", "--check", "-D", p.data(node, name))
}

// The node under PostgreSQL crashes during commits. A server on another node, locked out until
// then, recovers every acknowledged transaction without corruption. A copy of the data directory as
// of an earlier timestamp is crash-consistent too.
func TestPostgres(t *testing.T) {
	p := newPostgres(t)
	p.start(1, "pg")
	p.createTables("generate_series(0, 19999) seq")
	c := p.startWorkload()
	before, then := c.soFar(), time.Now()
	p.sql("INSERT INTO ledger VALUES (-1)")
	p.shell(0, "! flock -n pg.lock true")

	dir := filepath.Join(cluster.dir, "c")
	if err := cluster.dfs("dev", "kill", dir, mountOwner(1)); err != nil {
		t.Fatal(err)
	}
	defer func() {
		if err := cluster.dfs("dev", "restart", dir, mountOwner(1)); err != nil {
			t.Fatal(err)
		}
	}()
	p.kill()
	p.start(0, "pg")
	p.check(append(c.wait(), -1))
	p.stop(2, "pg")

	p.shell(2, fmt.Sprintf("cp -a @t=%d.%09d/pg then; rm then/postmaster.pid", then.Unix(), then.Nanosecond()))
	p.start(2, "then")
	p.check(before)
	if p.sql("SELECT n FROM ledger WHERE n = -1") != "" {
		t.Error("historical copy contains a later commit")
	}
	p.stop(0, "then")
}
