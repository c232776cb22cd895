package posix

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"dfs/tests/testenv"
)

// mariadb returns the command for a server whose data is on a node's mount. InnoDB uses concurrent
// direct I/O, and the small buffer pool forces a lot of it.
func (d *database) mariadb(node int) *exec.Cmd {
	d.Helper()
	path, err := exec.LookPath("mariadbd")
	if err != nil {
		d.Fatal(err)
	}
	return exec.Command(path, "--no-defaults", "--basedir="+filepath.Dir(filepath.Dir(path)),
		"--datadir="+filepath.Join(cluster.mount(node), d.dir, "db"),
		"--user=root", "--skip-networking", "--skip-grant-tables", "--socket="+filepath.Join(d.local, "socket"),
		"--pid-file="+filepath.Join(d.local, "pid"),
		"--log-bin=log", "--sync-binlog=1", "--innodb-flush-log-at-trx-commit=1", "--innodb-flush-method=O_DIRECT",
		"--innodb-buffer-pool-size=6M",
		"--innodb-log-file-size=4M")
}

// All nodes crash while MariaDB is committing. Restarted on another mount, it has every
// acknowledged transaction in full, and no corrupt page.
func TestMariaDB(t *testing.T) {
	testenv.NeedPrograms(t, "mariadbd", "mariadb")
	d := newDatabase(t)
	d.client = func() *exec.Cmd {
		return exec.Command("mariadb", "--no-defaults", "--socket="+filepath.Join(d.local, "socket"), "-NB", "bank")
	}
	d.shell(0, "mkdir -p db/bank") // creates the database "bank"
	d.run(d.mariadb(1))
	d.createTables("seq_0_to_19999")

	c := d.startWorkload()
	dir := filepath.Join(cluster.dir, "c")
	if err := cluster.dfs("dev", "kill", dir, "all"); err != nil {
		t.Fatal(err)
	}
	d.kill()
	acknowledged := c.wait()
	if err := cluster.dfs("dev", "start", dir); err != nil {
		t.Fatal(err)
	}

	d.run(d.mariadb(0))
	d.check(acknowledged)
	if got := d.sql("CHECK TABLE ledger, accounts EXTENDED"); strings.Count(got, "\tstatus\tOK\n") != 2 {
		t.Errorf("tables are corrupt:\n%s", got)
	}
}
