package history

import (
	"errors"
	"os"
	"testing"

	"dfs/internal/api/mountcall"
)

// The owner of a directory cannot make a purge delete another user's file, by replacing it with a link.
func TestPurgeFollowsNoLink(t *testing.T) {
	m := mountcall.Mount{Dir: t.TempDir()}
	t.Chdir(m.Dir)
	err := errors.Join(os.Mkdir("etc", 0o755), os.WriteFile("etc/key~", nil, 0o600), os.Symlink("etc", "d"))
	if err != nil {
		t.Fatal(err)
	}
	for _, path := range []string{"d/key~", "etc/key~/below", "etc/key~"} {
		err := deleteFiles(t.Context(), mountcall.Target{Mount: m, Path: path}, false, func() {})
		if _, missing := os.Stat("etc/key~"); err != nil || (missing != nil) != (path == "etc/key~") {
			t.Fatalf("purge %s: %v; afterwards: %v", path, err, missing)
		}
	}
}
