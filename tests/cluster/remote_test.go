package cluster

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"
)

// U26: an open directory, and a mount below it, follow renames on another node.
func TestDirectoryFollowsRemoteRename(t *testing.T) {
	for _, cache := range []string{"0s", "10m"} {
		t.Run("cache "+cache, func(t *testing.T) {
			c := start(t, "--cache", cache)
			check(t, os.MkdirAll(c.path(1, "a/sub/mount"), 0o755))
			check(t, os.MkdirAll(c.path(2, "x/y"), 0o755))
			dir, err := os.Open(c.path(1, "a/sub"))
			check(t, err)
			defer dir.Close()
			link := fmt.Sprint("/proc/self/fd/", dir.Fd()) // resolved as getcwd(2) is
			check(t, unix.Mount("none", link+"/mount", "tmpfs", 0, ""))
			defer func() { check(t, unix.Unmount(link+"/mount", 0)) }()
			from := "a"
			for _, to := range []string{"b", "x/y/c", "a"} {
				check(t, os.Rename(c.path(2, from), c.path(2, to)))
				waitFor(t, "the name "+to, func() bool {
					now, _ := os.Readlink(link)
					return now == c.path(1, to, "sub")
				})
				if _, err := os.Stat(c.path(1, from)); !os.IsNotExist(err) {
					t.Errorf("the old name %s: %v", from, err)
				}
				from = to
			}
		})
	}
}

// U27: a program cannot be overwritten from another node while it runs, even across a reload.
func TestRunningProgramIsBusy(t *testing.T) {
	c := start(t)
	run(t, "/", "cp", "/bin/sleep", c.path(1, "sleep"))
	program := exec.Command(c.path(2, "sleep"), "600")
	check(t, program.Start())
	defer program.Process.Kill()
	c.dfs("node", "reload", "--data", c.data(2))
	overwrite := func() error { return os.WriteFile(c.path(1, "sleep"), nil, 0) }
	for what, err := range map[string]error{"open": overwrite(), "truncate": os.Truncate(c.path(3, "sleep"), 0)} {
		if !errors.Is(err, unix.ETXTBSY) {
			t.Errorf("%s: %v, want ETXTBSY", what, err)
		}
	}
	run(t, "/", "flock", "-n", c.path(1, "sleep"), "cmp", "/bin/sleep", c.path(1, "sleep"))
	check(t, program.Process.Kill())
	_ = program.Wait()
	waitFor(t, "the file to be writable", func() bool { return overwrite() == nil })
}
