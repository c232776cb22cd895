package faults

import (
	"context"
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
	"testing"

	"dfs/internal/api/mountcall"
	"dfs/internal/cli/devcluster"
	commands "dfs/internal/cli/history"
	"dfs/internal/leaf/hlc"
	"dfs/tests/testenv"
)

// treeChanger makes the same random changes to a tree in dfs and to one on the local disk.
type treeChanger struct {
	t     *testing.T
	rng   *rand.Rand
	local string
}

// pick returns a random path that exists, a directory if dir is set.
func (c *treeChanger) pick(dir bool) string {
	var all []string
	_ = fs.WalkDir(os.DirFS(c.local), ".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && (d.IsDir() || !dir) {
			all = append(all, path)
		}
		return err
	})
	return all[c.rng.IntN(len(all))]
}

// change makes one change, which may fail in both trees.
func (c *treeChanger) change(tree string) {
	c.t.Helper()
	old, fresh := c.pick(false), filepath.Join(c.pick(true), string(rune('a'+c.rng.IntN(6))))
	data := fmt.Append(nil, strings.Repeat(fmt.Sprint(c.rng.Uint64()), 1+c.rng.IntN(1000)))
	kind, off := c.rng.IntN(16), c.rng.Int64N(100_000)
	do := func(top string) error {
		old, fresh := filepath.Join(top, old), filepath.Join(top, fresh)
		switch {
		case kind < 4 || old == top:
			return os.WriteFile(fresh, data, 0o644)
		case kind < 6:
			return os.Mkdir(fresh, 0o755)
		case kind < 8:
			f, err := os.OpenFile(old, os.O_WRONLY, 0)
			if err == nil {
				_, err = f.WriteAt(data, off)
			}
			return errors.Join(err, f.Close())
		case kind < 9:
			return os.Truncate(old, off)
		case kind < 11:
			return os.Rename(old, fresh)
		case kind < 12:
			return os.Link(old, fresh)
		case kind < 13:
			return os.Symlink(fmt.Sprint("/nowhere/", off), fresh)
		case kind < 14:
			return exec.Command("cp", "-PT", old, fresh).Run()
		}
		return os.RemoveAll(old)
	}
	if want, got := do(c.local), do(tree); (want == nil) != (got == nil) {
		c.t.Fatalf("change %d of %s and %s: %v, but on the local disk: %v", kind, old, fresh, got, want)
	}
}

// output runs a program that must succeed.
func output(t *testing.T, program string, args ...string) string {
	t.Helper()
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %q: %v\n%s", program, args, err, out)
	}
	return string(out)
}

// wantSameTree compares the contents, types, modes and link counts in two trees.
func wantSameTree(t *testing.T, want, got string) {
	t.Helper()
	output(t, "diff", "-r", "--no-dereference", want, got)
	list := func(top string) []string {
		return slices.Sorted(strings.Lines(output(t, "find", top, "!", "-type", "d", "-printf", "%P %M %n\n")))
	}
	if a, b := list(want), list(got); !slices.Equal(a, b) {
		t.Fatalf("%s has\n%s\nwant\n%s", got, b, a)
	}
}

// wantDiff checks that a copy of the local tree from becomes the local tree to by the changes that
// dfs diff reports.
func wantDiff(t *testing.T, target mountcall.Target, at map[string]hlc.Timestamp, from, to string) {
	t.Helper()
	diff, err := commands.Diff(context.Background(), target, at[from], at[to])
	if err != nil {
		t.Fatal(err)
	}
	before, after := readTree(t, from), readTree(t, to)
	rel := func(s *mountcall.State) string { return strings.TrimPrefix(s.Path, target.Path) }
	moves, gone, written := map[string]string{}, map[string]bool{}, map[string]bool{}
	for _, c := range diff.Changes {
		if c.Old != nil && before[rel(c.Old)] == "" || c.New != nil && after[rel(c.New)] == "" {
			t.Fatalf("%+v, %+v: the path does not exist", c.Old, c.New)
		}
		switch c.Action {
		case mountcall.Removed:
			gone[rel(c.Old)] = true
		case mountcall.Renamed:
			moves[rel(c.Old)] = rel(c.New)
		}
		if c.Action == mountcall.Added || c.Action == mountcall.Modified || slices.Contains(c.Fields, "contents") {
			written[rel(c.New)] = true
		}
	}
	patched, moved := map[string]string{}, map[string]string{}
	for path, contents := range before {
		dir := path
		for dir != "" && moves[dir] == "" {
			dir = dir[:strings.LastIndexByte(dir, '/')]
		}
		if !gone[path] && dir == path && dir != "" {
			moved[moves[dir]] = contents
		} else if !gone[path] {
			patched[moves[dir]+path[len(dir):]] = contents
		}
	}
	maps.Copy(patched, moved)
	for path := range written {
		patched[path] = after[path]
	}
	if !maps.Equal(patched, after) {
		var text strings.Builder
		for _, c := range diff.Changes {
			fmt.Fprintln(&text, c.Action, c.Old, c.New, c.Fields)
		}
		out, _ := exec.Command("diff", "-rq", "--no-dereference", from, to).CombinedOutput()
		t.Fatalf("dfs diff reports\n%sbut diff -r\n%s", &text, out)
	}
}

// readTree returns the type and contents of each path, which is "" for top and else starts with
// "/".
func readTree(t *testing.T, top string) map[string]string {
	all := map[string]string{}
	err := filepath.WalkDir(top, func(path string, d fs.DirEntry, err error) error {
		if err == nil {
			data, _ := os.ReadFile(path)
			target, _ := os.Readlink(path)
			all[path[len(top):]] = fmt.Sprint(d.Type(), target, string(data))
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

// dfs diff and dfs restore agree with diff -r on a random history, which is also made on the local
// disk. Each round kills a node during a restore, in turn the one that runs it and another.
func TestHistoryDiffAndRestore(t *testing.T) {
	const rounds, changesPerMoment, ballast = 4, 20, 300
	c, rng, dir := start(t, devcluster.Options{}), testenv.Rand(t), t.TempDir()
	changer := &treeChanger{t, rng, filepath.Join(dir, "tree")}
	output(t, "mkdir", changer.local, c.path(1, "tree"), c.path(1, "many"))
	for i := range ballast { // a tree whose restore takes several batches
		if err := os.WriteFile(c.path(1, "many", fmt.Sprint(i)), fmt.Append(nil, i), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	target := func(n int, name string) mountcall.Target {
		return mountcall.Target{Mount: mountcall.Mount{Dir: c.path(n)}, Path: name}
	}
	at, copies := map[string]hlc.Timestamp{}, []string(nil) // the moment of each copy of the local tree
	remember := func(n int) string {
		name := filepath.Join(dir, fmt.Sprint(len(copies)))
		output(t, "cp", "-a", changer.local, name)
		output(t, "sync", c.path(n))
		now, err := mountcall.ResolveTime(context.Background(), target(n, "."), "")
		if err != nil {
			t.Fatal(err)
		}
		at[name], copies = now, append(copies, name)
		return name
	}
	for round := range rounds {
		n, victim := 1+round%size, 1+(round+round%2)%size
		var present string
		for range 3 {
			for range changesPerMoment {
				changer.change(c.path(n, "tree"))
			}
			present = remember(n)
		}
		past := copies[rng.IntN(len(copies)-1)]
		when, many := mountcall.FormatTime(at[past]), fmt.Sprint("many", round)

		killed := false
		_, err := commands.Restore(context.Background(), target(n, "many"), commands.RestoreOptions{
			At: at[past], To: many, Progress: func(done, _ int) {
				if done > 1 && !killed {
					killed = true
					c.kill(victim)
				}
			},
		})
		survivor := 1 + victim%size
		if _, missing := os.Lstat(c.path(survivor, many)); err != nil && victim != n || err == nil && missing != nil {
			t.Fatalf("node %d was killed during a restore on node %d: %v, %v", victim, n, err, missing)
		} else if missing != nil {
			output(t, binary, "restore", "--at", when, c.path(survivor, "many"), "--to", c.path(survivor, many))
		}

		// The victim misses this restore, and replays it when it returns.
		out := output(t, binary, "restore", "--at", when, c.path(survivor, "tree"))
		c.restart(victim)
		wantSameTree(t, past, c.path(victim, "tree"))
		wantSameTree(t, c.path(victim, "many"), c.path(victim, many))
		if _, undo, _ := strings.Cut(out, "to undo: dfs"); round%2 == 0 && undo != "" {
			output(t, "sh", "-c", binary+undo)
			wantSameTree(t, present, c.path(victim, "tree"))
		} else {
			output(t, "sh", "-ec", `rm -r "$1"; cp -a "$0" "$1"`, past, changer.local)
		}
		remember(survivor)
		for range 10 {
			from, to := copies[rng.IntN(len(copies))], copies[rng.IntN(len(copies))]
			wantDiff(t, target(1+rng.IntN(size), "tree"), at, from, to)
		}
	}
	if left, _ := filepath.Glob(c.path(1, ".dfs-restore-*")); len(left) > 0 {
		t.Errorf("restores have left %v", left)
	}
}
