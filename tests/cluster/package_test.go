package cluster

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"dfs/internal/leaf/dataformat"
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
	run("dpkg-deb", "--control", packed, filepath.Join(dir, "control"))
	t.Run("preinst", func(t *testing.T) { testPreinst(t, filepath.Join(dir, "control", "preinst")) })
}

// The package refuses a machine with a node or a client whose format it lacks, wherever root has put its directory.
func testPreinst(t *testing.T, preinst string) {
	c := start(t, "--nodes", "1", "--clients", "1")
	node := filepath.Join(c.data(1), "identity")
	client := filepath.Join(c.dir, "clients", "1", "data", "client.json")
	formatField := regexp.MustCompile(`(format = |"format": ?)\d+`)
	for _, place := range []struct{ file, data, config, text string }{
		{node, "/var/lib/dfs", "etc/default/dfs", "#DFS_DATA=/old"},
		{node, "/srv/my dfs", "etc/default/dfs", `DFS_DATA="/srv/my dfs"`},
		{client, "/var/lib/dfs-client/mnt-dfs", "etc/fstab", ""},
		{client, "/etc/my client", "etc/fstab", `/etc/my\040client /mnt/dfs dfs _netdev 0 0`},
	} {
		original, err := os.ReadFile(place.file)
		if err != nil {
			t.Fatal(err)
		}
		known := dataformat.Supported()
		for _, format := range []dataformat.Format{known.Oldest - 1, known.Oldest, known.Newest, known.Newest + 1} {
			root := t.TempDir()
			for name, text := range map[string]string{
				place.config: place.text + "\n",
				filepath.Join(place.data, filepath.Base(place.file)): formatField.ReplaceAllString(
					string(original), fmt.Sprintf("${1}%d", format)),
			} {
				run(t, root, "sh", "-ec", `mkdir -p "$(dirname "./$0")"; printf %s "$1" >"./$0"`, name, text)
			}
			cmd := exec.Command(preinst, "upgrade", "0.0.1")
			cmd.Env = append(os.Environ(), "DPKG_ROOT="+root)
			out, err := cmd.CombinedOutput()
			refused := err != nil && strings.Contains(string(out), fmt.Sprintf("%s has data format %d", place.data, format))
			accepted := err == nil && len(out) == 0
			if known.Contains(format) && !accepted || !known.Contains(format) && !refused {
				t.Errorf("format %d in %s: %v: %s", format, place.data, err, out)
			}
		}
	}
}

// dpkg sorts the packages in the order of their commits, and only the tagged commit has the version of the release.
func TestPackageVersions(t *testing.T) {
	testenv.NeedPrograms(t, "dpkg", "git")
	dir := t.TempDir()
	run(t, "../..", "cp", "--parents", "scripts/version", "internal/leaf/dataformat/dataformat.go", dir)
	versions := strings.Fields(run(t, dir, "sh", "-ec", `
		commit() { GIT_COMMITTER_DATE="$1 +0000" git commit -q --allow-empty -am next; scripts/version package; }
		git init -q -b main; git add .
		commit 1800000000; commit 1800000009
		git tag "v$0"; scripts/version package
		commit 1800000010; commit 1810000000
		sed -i 's/^const Release = .*/const Release = "99.0.0"/' internal/leaf/dataformat/dataformat.go
		commit 1810000001`, dataformat.Release))
	if len(versions) != 6 || versions[2] != dataformat.Release {
		t.Fatalf("got the versions %q", versions)
	}
	for i := range versions[1:] {
		run(t, dir, "dpkg", "--compare-versions", versions[i], "lt", versions[i+1])
	}
}
