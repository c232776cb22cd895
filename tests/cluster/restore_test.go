package cluster

import (
	"flag"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/leaf/hlc"
)

var restoreSeeds = flag.Int("restore-seeds", 6, "random histories in TestRandomRestores")

// describeFiles returns the mode, mtime and contents of all that is below a directory, by path.
func describeFiles(t *testing.T, top string) map[string]string {
	t.Helper()
	all := map[string]string{}
	err := filepath.Walk(top, func(path string, info fs.FileInfo, err error) error {
		var data []byte
		if err == nil && info.Mode().IsRegular() {
			data, err = os.ReadFile(path)
		}
		if err == nil {
			all[strings.TrimPrefix(path, top)] = fmt.Sprintf("%v %d %q", info.Mode(), info.ModTime().UnixNano(), data)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// changeAtRandom makes count changes below the directories in and out of top.
func changeAtRandom(t *testing.T, rng *rand.Rand, top string, count int) {
	pick := func() string {
		path := filepath.Join(top, []string{"in", "in", "in", "out"}[rng.IntN(4)])
		for range 1 + rng.IntN(3) {
			path = filepath.Join(path, string(rune('a'+rng.IntN(3))))
		}
		return path
	}
	for tries := 100 * count; count > 0; tries-- {
		a, b := pick(), pick()
		changes := []func() error{
			func() error { return os.WriteFile(a, fmt.Append(nil, rng.Int()), 0o644) },
			func() error { return os.Mkdir(a, 0o755) },
			func() error { return unix.Rename(a, b) },
			func() error { return unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_EXCHANGE) },
			func() error { return os.Link(a, b) },
			func() error { return os.Remove(a) },
			func() error { return os.Chmod(a, 0o700|fs.FileMode(rng.IntN(64))) },
		}
		if err := changes[rng.IntN(len(changes))](); err == nil {
			count--
		} else if tries < 0 {
			t.Fatal(err)
		}
	}
}

// After a rollback or an undelete the tree is what it was, nothing outside of it has changed, and the diff is empty.
func TestRandomRestores(t *testing.T) {
	c := start(t, "--nodes", "5", "--clients", "1")
	run(t, c.path(1), "mkdir", "home")
	confined, _ := c.mountLimited("--path", "/home")
	mounts := []string{c.path(5, "home"), filepath.Join(c.dir, "client1", "home"), confined}
	for seed := range *restoreSeeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng, top := rand.New(rand.NewPCG(uint64(seed), 0)), filepath.Join(mounts[seed%len(mounts)], fmt.Sprint(seed))
			run(t, "/", "mkdir", "-p", top+"/in", top+"/out")
			target := mountcall.Target{Mount: mountcall.Mount{Dir: top}, Path: "in"}
			now := func() hlc.Timestamp {
				at, err := mountcall.ResolveTime(t.Context(), target, "")
				if err != nil {
					t.Fatal(err)
				}
				return at
			}
			trees := map[hlc.Timestamp]map[string]string{}
			restore := func(o history.RestoreOptions, at hlc.Timestamp) {
				outside := describeFiles(t, top+"/out")
				if _, err := history.Restore(t.Context(), target, o); err != nil {
					t.Fatal(err)
				}
				if got := describeFiles(t, top+"/in"); !maps.Equal(got, trees[at]) {
					t.Fatalf("%+v:\n got %v\nwant %v", o, got, trees[at])
				}
				if got := describeFiles(t, top+"/out"); !maps.Equal(got, outside) {
					t.Fatalf("%+v, outside:\n got %v\nwant %v", o, got, outside)
				}
				if diff, err := history.Diff(t.Context(), target, at, now()); err != nil || len(diff.Changes) > 0 {
					t.Fatalf("%+v: the diff is %+v, %v", o, diff.Changes, err)
				}
			}
			for range 4 {
				changeAtRandom(t, rng, top, 20)
				trees[now()] = describeFiles(t, top+"/in")
				changeAtRandom(t, rng, top, 20)
				at := slices.Sorted(maps.Keys(trees))[rng.IntN(len(trees))]
				restore(history.RestoreOptions{At: at}, at)
			}
			at := now()
			trees[at] = describeFiles(t, top+"/in")
			run(t, top, "rm", "-r", "in")
			restore(history.RestoreOptions{Since: at}, at)
		})
	}
}
