package cluster

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"dfs/tests/testenv"
)

// The Debian package contains a working binary, a systemd unit that starts it, and man pages.
func TestPackage(t *testing.T) {
	testenv.NeedPrograms(t, "dpkg-deb")
	run := func(name string, args ...string) string {
		t.Helper()
		cmd := exec.Command(name, args...)
		cmd.Stderr = t.Output()
		out, err := cmd.Output()
		if err != nil {
			t.Fatalf("%s %q: %v\n%s", name, args, err, out)
		}
		return string(out)
	}
	dir := t.TempDir()
	packed := strings.TrimSpace(run("../../scripts/package", binary, dir))
	root := filepath.Join(dir, "root")
	run("dpkg-deb", "--extract", packed, root)
	if got, want := run(filepath.Join(root, "usr/bin/dfs"), "version"), run(binary, "version"); got != want {
		t.Errorf("packaged version is %q, want %q", got, want)
	}
	unit, err := os.ReadFile(filepath.Join(root, "lib/systemd/system/dfs.service"))
	if err != nil || !strings.Contains(string(unit), "\nExecStart=/usr/bin/dfs node ") {
		t.Errorf("the unit does not start dfs: %v\n%s", err, unit)
	}
	if _, err := os.Stat(filepath.Join(root, "usr/share/man/man1/dfs-node.1.gz")); err != nil {
		t.Error(err)
	}
	if target, err := os.Readlink(filepath.Join(root, "sbin/mount.dfs")); target != "/usr/bin/dfs" {
		t.Errorf("the helper of mount(8) leads to %q, %v", target, err)
	}
	if got := run("dpkg-deb", "--field", packed, "Package"); got != "dfs\n" {
		t.Errorf("package name is %q, want dfs", got)
	}
}
