package cluster

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
)

// event is a line of dfs watch --json.
type event struct {
	Version, What, Path, To string
	Node                    int
	Dir                     bool
}

// watch runs dfs watch until stop is called.
func (c *cluster) watch(args ...string) (events <-chan event, stop func()) {
	c.t.Helper()
	cmd := exec.Command(binary, append([]string{"watch", "--json"}, args...)...)
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		c.t.Fatal(err)
	}
	ch := make(chan event, 10_000)
	go func() {
		defer close(ch)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			var e event
			if err := json.Unmarshal(lines.Bytes(), &e); err != nil {
				c.t.Errorf("%q: %v", lines.Text(), err)
			}
			ch <- e
		}
	}()
	return ch, func() {
		_ = cmd.Process.Signal(syscall.SIGINT)
		for range ch {
		}
		if err := cmd.Wait(); err != nil {
			c.t.Errorf("dfs watch: %v", err)
		}
	}
}

// until collects events up to and including the first one for path.
func (c *cluster) until(events <-chan event, path string) (all []event) {
	c.t.Helper()
	timeout := time.After(2 * time.Minute)
	for {
		select {
		case e, ok := <-events:
			if !ok {
				c.t.Fatal("dfs watch exited")
			}
			all = append(all, e)
			if e.Path == path {
				return all
			}
		case <-timeout:
			c.t.Fatalf("no event for %s", path)
		}
	}
}

// Applying the events of dfs watch reconstructs the tree, whichever nodes make the changes and even
// if the watched node crashes. A later replay returns the same events.
func TestWatch(t *testing.T) {
	c := start(t)
	rng := rand.New(rand.NewPCG(1, 1))
	names := func() string { return []string{"a", "b", "c"}[rng.IntN(3)] }
	path := func(depth int) string {
		p := "top"
		for range 1 + rng.IntN(depth) {
			p = filepath.Join(p, names())
		}
		return p
	}
	// Any of these calls may fail, and must then produce no event.
	change := func(n int) {
		switch at := c.path(n, path(4)); rng.IntN(8) {
		case 0, 1, 2:
			_ = os.Mkdir(at, 0o755)
		case 3, 4:
			_ = os.WriteFile(at, []byte("x"), 0o644)
		case 5:
			_ = os.Rename(at, c.path(n, path(3)))
		case 6:
			_ = os.Link(at, c.path(n, path(3)))
		case 7:
			_ = os.Remove(at)
		}
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(os.Mkdir(c.path(1, "top"), 0o755))
	for range 50 {
		change(1 + rng.IntN(3))
	}
	top := c.path(2, "top")
	known := walk(t, top) // the tree does not change until the watch has started
	events, stop := c.watch(top)
	waitFor(t, "the watch", func() bool {
		must(os.WriteFile(c.path(1, "top", "begun"), nil, 0o644))
		select {
		case e := <-events:
			return e.Path == filepath.Join(top, "begun")
		default:
			return false
		}
	})
	known["begun"] = true
	for i := range 300 {
		if i == 100 {
			c.dfs("dev", "kill", c.dir, "2")
		}
		if i == 150 {
			c.dfs("dev", "restart", c.dir, "2")
		}
		change([]int{1, 3}[rng.IntN(2)])
	}
	must(os.WriteFile(c.path(3, "end"), nil, 0o644)) // outside the watched tree
	must(os.WriteFile(c.path(1, "top", "end"), nil, 0o644))
	first := c.until(events, filepath.Join(top, "end"))
	stop()
	for _, e := range first {
		rel := func(p string) string { return strings.TrimPrefix(p, top+"/") }
		switch e.What {
		case "create", "link":
			known[rel(e.Path)] = true
		case "remove":
			delete(known, rel(e.Path))
		case "rename":
			moved := map[string]bool{}
			for p := range known {
				if rest, below := strings.CutPrefix(p+"/", rel(e.Path)+"/"); below {
					delete(known, p)
					moved[strings.TrimSuffix(rel(e.To)+"/"+rest, "/")] = true
				}
			}
			maps.Copy(known, moved)
		}
	}
	if want := walk(t, top); !maps.Equal(known, want) {
		t.Errorf("events yield the paths %v, want %v", slices.Sorted(maps.Keys(known)), slices.Sorted(maps.Keys(want)))
	}
	// Replay the events on another node.
	third := c.path(3, "top")
	after := first[0].Version
	events, _ = c.watch("--once", "--after", after, third)
	var again []event
	for e := range events {
		again = append(again, e)
	}
	rest := slices.DeleteFunc(first, func(e event) bool { return e.Version == after })
	if len(again) < len(rest) {
		t.Fatalf("%d live events, but only %d replayed", len(rest), len(again))
	}
	for _, e := range again[len(rest):] {
		if e.What != "write" { // the event for a close is slightly delayed
			t.Errorf("event appears only in the replay: %+v", e)
		}
	}
	for i, e := range again[:len(rest)] {
		e.Path, e.To = strings.Replace(e.Path, third, top, 1), strings.Replace(e.To, third, top, 1)
		if e != rest[i] {
			t.Errorf("live event %+v was replayed as %+v", rest[i], e)
		}
	}
}

// walk returns the set of relative paths under top.
func walk(t *testing.T, top string) map[string]bool {
	t.Helper()
	all := map[string]bool{}
	err := filepath.WalkDir(top, func(p string, _ fs.DirEntry, err error) error {
		if rel, _ := filepath.Rel(top, p); rel != "." {
			all[rel] = true
		}
		return err
	})
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		t.Fatal(fmt.Errorf("walking: %w", err))
	}
	return all
}
