package posix

import (
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"dfs/tests/testenv"
)

// mariadb returns a server that works on a directory of a mount. InnoDB reads and writes its pages past the page cache, many at a time, and has room
// for few of them here.
func (d *database) mariadb(node int) *exec.Cmd {
	d.Helper()
	path, err := exec.LookPath("mariadbd")
	if err != nil {
		d.Fatal(err)
	}
	return exec.Command(path, "--no-defaults", "--basedir="+filepath.Dir(filepath.Dir(path)), "--datadir="+filepath.Join(cluster.mount(node), d.dir, "db"),
		"--user=root", "--skip-networking", "--skip-grant-tables", "--socket="+filepath.Join(d.local, "socket"), "--pid-file="+filepath.Join(d.local, "pid"),
		"--log-bin=log", "--sync-binlog=1", "--innodb-flush-log-at-trx-commit=1", "--innodb-flush-method=O_DIRECT", "--innodb-buffer-pool-size=6M",
		"--innodb-log-file-size=4M")
}

// All nodes die while MariaDB commits transactions. Started at another mount, it has each that was acknowledged, whole, and no damaged page.
func TestMariaDB(t *testing.T) {
	testenv.NeedPrograms(t, "mariadbd", "mariadb")
	d := newDatabase(t)
	d.client = func() *exec.Cmd {
		return exec.Command("mariadb", "--no-defaults", "--socket="+filepath.Join(d.local, "socket"), "-NB", "bank")
	}
	d.shell(0, "mkdir -p db/bank") // a directory is a database
	d.run(d.mariadb(1))
	d.fill("seq_0_to_19999")

	c := d.commit()
	dir := filepath.Join(cluster.dir, "c")
	if err := cluster.dfs("dev", "kill", dir, "all"); err != nil {
		t.Fatal(err)
	}
	d.kill()
	acknowledged := c.all()
	if err := cluster.dfs("dev", "start", dir); err != nil {
		t.Fatal(err)
	}

	d.run(d.mariadb(0))
	d.check(acknowledged)
	if got := d.sql("CHECK TABLE ledger, accounts EXTENDED"); strings.Count(got, "\tstatus\tOK\n") != 2 {
		t.Errorf("tables are damaged:\n%s", got)
	}
}
