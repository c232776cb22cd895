package cluster

import (
	"path/filepath"
	"testing"
)

// snapshotWorkload runs in a directory whose snapshot "s" is all that is left of its history. $0 is dfs.
const snapshotWorkload = `
test "$(ls @snapshots)" = s; "$0" snapshot list --sizes . | grep -q '^s '
test "$(cat f@t=s @snapshots/s/gone/f @t=s/left @history/gone/*/f | tr -d '\n')" = oldoldoldold
"$0" diff --from s . | grep -q gone/f
"$0" log --since s . | grep -q gone; "$0" log --until s gone/f | grep -q added
"$0" bisect --good s . -- grep -q old f
"$0" restore gone; diff -r gone @t=s/gone
"$0" restore --at s .; diff -r . @t=s
"$0" snapshot delete --yes s .
`

// The owner of a directory uses its snapshot after the moment has expired, on a node and on a confined client.
func TestDirectorySnapshots(t *testing.T) {
	t.Parallel()
	c := start(t, "--nodes", "5")
	program := filepath.Join(filepath.Dir(c.dir), "dfs")
	run(t, c.path(1), "sh", "-ec", `cp "$0" "$1"; chmod 755 "$1" .. ../.. ../../..
		mkdir -p home/a home/b out; chown 1001 home/*; echo old > out/f`, binary, program)
	confined, _ := c.mountLimited("--path", "/home/a")
	asOwner := func(script string) {
		for _, dir := range []string{confined, c.path(5, "home/b")} {
			run(t, dir, "setpriv", "--reuid=1001", "--regid=1001", "--clear-groups", "sh", "-exc", script, program)
		}
	}
	asOwner(`mkdir gone; for f in f gone/f left; do echo old > $f; done; "$0" snapshot create s .
		echo new > f; echo new > left; rm -r gone`)
	run(t, c.path(1), "sh", "-ec", `mv home/a/left out/a; mv home/b/left out/b; rm out/f`)
	c.dfs("retention", "set", "--yes", "--all", "1s", "--hourly", "0", "--daily", "0", "--data",
		filepath.Join(c.dir, "node1", "data"))
	waitFor(t, "history to expire", func() bool {
		return run(t, c.path(1), "sh", "-c", "ls out/@history | grep f; true") == ""
	})
	c.dfs("retention", "set", "--all", "1h", "--yes", "--data", filepath.Join(c.dir, "node1", "data"))
	asOwner(snapshotWorkload)

	run(t, c.path(1), "mkdir", "home/a/@snapshots/nightly")
	run(t, confined, "sh", "-ec", `cd @snapshots; LC_ALL=C rmdir nightly 2>&1 | grep -q "not permitted"; cat nightly/f`)
}
