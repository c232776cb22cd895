package cluster

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
)

// mountLimited mounts a client with the given options of "dfs token create", and returns its mount
// point and its data directory.
func (c *cluster) mountLimited(limits ...string) (mount, data string) {
	c.t.Helper()
	mount, data = c.t.TempDir(), filepath.Join(c.t.TempDir(), "data")
	token := c.dfs(append([]string{"token", "create", "--client", "--data", filepath.Join(c.dir, "node1", "data")},
		limits...)...)
	c.dfs("mount", strings.TrimSpace(token), mount, "--data", data)
	c.t.Cleanup(func() {
		_ = unix.Unmount(mount, unix.MNT_DETACH)
		for deadline := time.Now().Add(time.Minute); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
			if pid, _ := control.Holder(data); pid == 0 {
				return
			}
		}
		c.t.Error("the client does not exit")
	})
	return mount, data
}

// confinedWorkload uses most of what a mount can do.
const confinedWorkload = `
mkdir -p a/b; echo one > a/b/f; ln a/b/f a/link; ln -s b/f a/symlink; chmod 600 a/link; mv a/b/f a/g
cp /bin/true a/program; a/program; flock a/g true; fallocate -l 1M a/big; truncate -s 5 a/big; touch -d 2001-01-01 a/big
test "$(cat a/g old)" = "$(printf 'one\nfirst')"; df . > /dev/null
echo second > old; rm -r gone a
test "$(cat @snapshots/early/old @snapshots/early/gone/f)" = "$(printf 'first\nlost')"
flock -s @snapshots/early/old true
test "$(cat @history/old/*)" = "$(printf 'first\nsecond')"
test "$(cat "$(ls -d @history/gone/* | tail -1)/f")" = lost
test "$(ls -A)" = old
mkdir @snapshots/late; test "$(cat old@t=late)" = second; rmdir @snapshots/late
! rmdir @snapshots/early 2> /dev/null
`

// restoreWorkload follows confinedWorkload, and leaves the same state. $0 is dfs.
const restoreWorkload = `
"$0" restore gone --json | grep -q '"copied_bytes": 0'; test "$(cat gone/f)" = lost; rm -r gone
undo=$("$0" restore --at early . | sed -n 's/^to undo: dfs //p'); diff -r . @t=early
cp old copy; cp @t=early/gone/f lost; test "$(cat copy lost)" = "$(printf 'first\nlost')"
"$0" $undo; rm copy lost; test "$(ls -A)" = old
`

// GD6: in a cluster whose data groups lack the namespace, confined and read-only mounts work, and
// keep their open files when a gateway dies. GD4: they lose those that leave their directory.
func TestConfinedClients(t *testing.T) {
	t.Parallel()
	c := start(t, "--nodes", "5")
	run(t, c.path(1), "sh", "-ec", `mkdir -p home/gone outside; echo first > home/old; echo lost > home/gone/f
		mkdir @snapshots/early`)
	home, data := c.mountLimited("--path", "/home")
	viewer, _ := c.mountLimited("--path", "/home", "--read-only")
	run(t, home, "sh", "-ec", confinedWorkload)
	run(t, home, "sh", "-ec", restoreWorkload, binary)
	run(t, viewer, "sh", "-ec", `! "$0" restore --at early old 2> /dev/null; "$0" restore -n --at early old`, binary)
	run(t, viewer, "sh", "-ec", `test "$(cat old)" = second; flock old true; ! touch old 2> /dev/null`)

	open := func(name string, flags int) *os.File {
		f, err := os.OpenFile(filepath.Join(home, name), os.O_RDWR|flags, 0o644)
		if err == nil {
			t.Cleanup(func() { f.Close() })
			err = writeDurably(f, "before ")
		}
		if err != nil {
			t.Fatal(err)
		}
		return f
	}
	var kept []*os.File
	for i := range 4 {
		kept = append(kept, open(fmt.Sprint("unlinked", i), os.O_CREATE), open(fmt.Sprint("renamed", i), os.O_CREATE),
			open("", unix.O_TMPFILE))
	}
	kept = append(kept, open("relinked", os.O_CREATE))
	evicted := open("evicted", os.O_CREATE)
	run(t, c.path(1, "home"), "sh", "-ec", `mkdir a b; ln relinked a/link; rm relinked
		echo x > ../outside/secret; ln ../outside/secret a/first; mv a/first b/second
		mv ../outside/secret ../outside/hidden`)
	log := run(t, home, binary, "log", "b/second")
	if !strings.Contains(log, "a/first") || strings.Contains(log, "secret") || strings.Contains(log, "hidden") {
		t.Errorf("the log of a file with a link outside:\n%s", log)
	}
	run(t, c.path(1, "home"), "sh", "-ec", "rm unlinked*; mkdir new; mv renamed* new; mv evicted ../outside")
	st, err := control.GetStatus(t.Context(), data)
	if err != nil {
		t.Fatal(err)
	}
	c.dfs("dev", "kill", c.dir, fmt.Sprint(st.Client.Home))
	for _, f := range kept {
		err := writeDurably(f, "after")
		_ = unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED)
		if got, readErr := io.ReadAll(io.NewSectionReader(f, 0, 99)); string(got) != "before after" || err != nil {
			t.Errorf("%s has %q: %v", f.Name(), got, errors.Join(err, readErr))
		}
	}
	// The gateway of the file's group may hear of the move a little later.
	for deadline := time.Now().Add(time.Minute); writeDurably(evicted, "x") == nil; time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the client still writes to a file that has left its directory")
		}
	}
}
