package systemd

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestStart(t *testing.T) {
	m := Machine(t.TempDir())
	create := func(name, text string) {
		path := filepath.Join(string(m), name)
		err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(text), 0o600))
		if err != nil {
			t.Fatal(err)
		}
	}
	check := func(data, want string) {
		t.Helper()
		if got := m.Start(data); got != want {
			t.Errorf("%s: got %q, want %q", data, got, want)
		}
	}
	create("lib/systemd/system/dfs.service", "")
	check(DefaultData, "dfs node --data /var/lib/dfs") // as in a container
	create("run/systemd/system/some.unit", "")
	check(DefaultData+"/", "systemctl start dfs")
	check("/srv/my dfs", "dfs node --data '/srv/my dfs'")
	create("etc/default/dfs", "#DFS_DATA=/old\nDFS_DATA=\"/srv/my dfs/\"\n")
	check("/srv/my dfs", "systemctl start dfs")
	check(DefaultData, "dfs node --data /var/lib/dfs")
}
