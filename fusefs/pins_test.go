package fusefs

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/hlc"
)

// U3: files that are open at an expired timestamp stay readable and pin only what they need. Other
// files fail with ESTALE, even if the kernel still has their dentries.
func TestPinScope(t *testing.T) {
	for _, c := range []struct {
		name         string
		idle, urgent bool
		readable     map[string]bool
	}{
		{"active", false, false, map[string]bool{"other": true, "dir/sub/below": true}},
		{"idle", true, false, map[string]bool{"other": false, "dir/sub/below": true}},
		{"disk full", false, true, map[string]bool{"other": false, "dir/sub/below": false}},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := mount(t)
			m.sh(t, "mkdir -p dir/sub; for f in open other dir/sub/below; do printf old > $f; done")
			past := filepath.Join(m.dir, "@t="+m.timestamp())
			m.sh(t, "for f in open other dir/sub/below; do printf newer > $f; done; mv dir/sub moved")
			open := func(name string, flags int) *os.File {
				f, err := os.OpenFile(filepath.Join(past, name), flags, 0)
				must(t, err)
				t.Cleanup(func() { f.Close() })
				return f
			}
			file, dir := open("open", os.O_RDONLY), open("dir", os.O_RDONLY)
			paths := map[string]string{}
			for name := range c.readable {
				paths[name] = fmt.Sprint("/proc/self/fd/", open(name, unix.O_PATH).Fd())
			}

			m.store.ExpireHistory()
			now := m.store.Physical()
			if c.idle {
				now = hlc.Latest
			}
			must(t, m.f.history.Pins.Update(t.Context(), now, c.urgent))
			must(t, m.f.history.Pins.Update(t.Context(), m.store.Physical(), false)) // the pins must not grow back
			m.store.GC()

			buf := make([]byte, 10)
			if n, err := file.Read(buf); string(buf[:n]) != "old" {
				t.Errorf("the open file holds %q, %v", buf[:n], err)
			}
			if names, err := dir.Readdirnames(-1); fmt.Sprint(names) != "[sub]" {
				t.Errorf("the open directory lists %v, %v", names, err)
			}
			for name, readable := range c.readable {
				if got, err := os.ReadFile(paths[name]); !readable {
					wantErrno(t, name, err, unix.ESTALE)
				} else if string(got) != "old" {
					t.Errorf("%s holds %q, %v", name, got, err)
				}
			}
		})
	}
}
