package cluster

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"dfs/tests/testenv"
)

// CF4: dfs watch shows an ordinary user what the permissions allow, on nodes and on clients.
func TestWatchPermissions(t *testing.T) {
	t.Parallel()
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "acting as another user needs root")
	}
	c := start(t)
	run(t, c.path(1), "mkdir", "top")
	client, _ := c.mountLimited("--path", "/top", "--read-only")
	program := filepath.Join(c.dir, "dfs")
	run(t, ".", "cp", binary, program)
	run(t, c.dir, "chmod", "755", ".", "..", "../..")
	then := stamp(time.Now())
	run(t, c.path(1, "top"), "sh", "-ec", `umask 022
		mkdir -m 700 private; mkdir -m 711 unlisted; mkdir unlisted/open later
		mkdir private/a unlisted/b unlisted/open/c later/d ../outside
		mv private/a shown; mv shown private/hidden
		: > private/f; ln private/f linked; chmod 600 private/f
		mkdir -m 700 opened; mkdir opened/early; chmod 755 opened; mkdir opened/late
		chmod 700 later`)
	watch := func(uid uint32, dir string) (string, error) {
		cmd := exec.Command(program, "watch", "--once", "--after", then, ".")
		cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uid, Gid: uid}}
		out, err := cmd.CombinedOutput()
		if err != nil {
			return string(out), err
		}
		var events []string
		for line := range strings.Lines(string(out)) {
			if f := strings.Fields(line); f[4] != "attrib" || f[5] == "linked" { // mkdir -m may call chmod
				events = append(events, strings.Join(f[4:], " "))
			}
		}
		return strings.Join(events, ", "), nil
	}
	const nobody = 65534
	const want = "create private, create unlisted, create later, create shown, remove shown, link linked, " +
		"attrib linked, create opened, create opened/late"
	for _, dir := range []string{c.path(2, "top"), client} {
		if got, err := watch(nobody, dir); err != nil || got != want {
			t.Errorf("an ordinary user in %s sees %q, %v; want %q", dir, got, err, want)
		}
		got, err := watch(0, dir)
		if err != nil || !strings.Contains(got, "rename shown -> private/hidden") || strings.Contains(got, "outside") {
			t.Errorf("root in %s sees %q, %v", dir, got, err)
		}
		if got, err := watch(nobody, filepath.Join(dir, "unlisted")); err == nil || !strings.Contains(got, "denied") {
			t.Errorf("watching a directory that cannot be listed: %q, %v", got, err)
		}
	}
}
