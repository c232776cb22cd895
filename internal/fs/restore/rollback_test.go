package restore

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"sync"
	"testing"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
)

// entries returns all that is at or below a directory, by path.
func (w *world) entries(top string) map[string]command.Entry {
	all := map[string]command.Entry{}
	var walk func(name string, e command.Entry)
	walk = func(name string, e command.Entry) {
		all[name] = e
		for _, child := range command.ListEntries(w.Rows(ids.Namespace), e.Ino) {
			walk(path.Join(name, child.Name), child)
		}
	}
	walk(top, command.Entry{Ino: w.InoAt(w.t, top), Type: namespace.Directory})
	return all
}

// interfering returns a progress function that runs a script before the first step.
func (w *world) interfering(script string) func(mountcall.RestoreReply) error {
	return func(mountcall.RestoreReply) error {
		if script != "" {
			w.run(script)
		}
		script = ""
		return nil
	}
}

// shuffle makes random changes below d, and returns their script.
func (w *world) shuffle(rng *rand.Rand, count int) (script []string) {
	for len(script) < count {
		all := w.entries("d")
		paths := slices.Sorted(maps.Keys(all))
		from, to := paths[rng.IntN(len(paths))], paths[rng.IntN(len(paths))]
		if all[to].Type != namespace.Directory {
			to = path.Dir(to)
		}
		to = path.Join(to, string(rune('a'+rng.IntN(3))))
		a, dir := all[from], all[path.Dir(to)].Ino
		move := namespace.Rename{OldParent: a.Dir, OldName: a.Name, NewParent: dir, NewName: path.Base(to)}
		swap := move
		swap.Flags = namespace.RenameExchange
		create := namespace.Create{Parent: dir, Name: path.Base(to), Mode: namespace.Regular.Mode()}
		mkdir := create
		mkdir.Exclusive = true
		choices := []struct {
			command string
			op      namespace.Op
		}{
			{"mv " + from + " " + to, move}, {"swap " + from + " " + to, swap}, {"mkdir " + to, mkdir},
			{fmt.Sprint("write ", to, " ", rng.IntN(1000)), create},
			{"ln " + from + " " + to, namespace.Link{Ino: a.Ino, Parent: dir, Name: path.Base(to)}},
			{"rm " + from, namespace.Unlink{Parent: a.Dir, Name: a.Name}},
			{"rm " + from, namespace.Rmdir{Parent: a.Dir, Name: a.Name}},
		}
		if c := choices[rng.IntN(len(choices))]; namespace.Try(dataformat.Current, w.Rows(ids.Namespace), 1, c.op.Encode()) == errs.OK {
			w.run(c.command)
			script = append(script, c.command)
		}
	}
	return script
}

// However the names were permuted, one plan gives each surviving inode its old names, also after an interruption.
func TestRenamesAreUndoneByRenames(t *testing.T) {
	seeds := uint64(300)
	if testing.Short() { // as under the race detector
		seeds = 30
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			w, rng := newWorld(t), rand.New(rand.NewPCG(seed, 0))
			w.run("mkdir d")
			setup := w.shuffle(rng, 30)
			req, want, old := request{Path: "d", At: w.Mark()}, w.tree("d"), w.entries("d")
			t.Log(strings.Join(setup, "; "), "\nthen", strings.Join(w.shuffle(rng, 1+rng.IntN(30)), "; "))
			survives := map[ids.Ino]bool{}
			for _, e := range w.entries("d") {
				survives[e.Ino] = true
			}
			replies := rng.IntN(8) * int(seed%2)
			_ = w.restore(0, req, func(mountcall.RestoreReply) error {
				if replies--; replies < 0 {
					return errs.Interrupted
				}
				return nil
			})
			done := -1
			err := w.restore(0, req, func(r mountcall.RestoreReply) error {
				if r.Total > 0 && r.Done == done {
					t.Error("the plan failed, although nothing else was running")
				} else if r.Total > 0 {
					done = r.Done
				}
				return nil
			})
			if err != nil || w.tree("d") != want {
				t.Fatalf("%v\n got %s\nwant %s", err, w.tree("d"), want)
			}
			for name, e := range w.entries("d") {
				if was := old[name].Ino; survives[was] && e.Ino != was {
					t.Errorf("%s has lost its inode", name)
				}
			}
		})
	}
}

// A program that has d/f open or mapped goes on seeing what it opened, and the name never goes missing.
func TestReplacedByRename(t *testing.T) {
	for _, deploy := range []string{
		"write d/new release2; mv d/new d/f",
		"rm d/f; write d/f release2",
		"mv d/f d/old; write d/f release2",
		"write d/f \x7fELF2",
		"write d/f #!/bin/sh",
		"write d/f release2; ln d/f backup",
		"mv d old; mkdir d; write d/f release2",
	} {
		for _, target := range []string{"d", "d/f"} {
			w := newWorld(t)
			at := w.run("mkdir d; write d/f release1")
			w.run(deploy)
			loaded := w.InoAt(t, "d/f")
			text := w.Text(loaded)
			err := w.restore(0, request{Path: target, At: at}, func(mountcall.RestoreReply) error {
				w.InoAt(t, "d/f")
				return nil
			})
			if got := w.Text(w.InoAt(t, "d/f")); err != nil || got != "release1" || w.Text(loaded) != text {
				t.Errorf("%s after %q: %v; the name has %q and the program %q", target, deploy, err, got, w.Text(loaded))
			}
		}
	}
}

// A library is not overwritten under a running program just because the restore cannot read its format.
func TestUnreadableFileIsReplaced(t *testing.T) {
	w := newWorld(t)
	at := w.run("mkdir d; write d/f release1")
	w.run("write d/f \x7fELF2")
	w.unreadable = w.InoAt(t, "d/f")
	err := w.restore(0, request{Path: "d", At: at}, nil)
	if got := w.Text(w.InoAt(t, "d/f")); err != nil || got != "release1" || w.Text(w.unreadable) != "\x7fELF2" {
		t.Errorf("%v; the name has %q and the program %q", err, got, w.Text(w.unreadable))
	}
}

// Nothing outside of the path changes, even if it gets there after the plan was made.
func TestOutsideIsLeftAlone(t *testing.T) {
	for script, outside := range map[string]string{
		"ln d/sub/f out/f":               "f 644 0 1 new",
		"ln d/g out/g":                   "g 600 0 1 same",
		"mv d/sub/f out/f":               "f 644 0 1 new",
		"mv d/sub out/sub":               "sub 755 0 2; sub/extra 644 0 1 x; sub/f 644 0 1 new",
		"mv d/sub/f out/f; ln out/f d/h": "f 644 0 1 new",
	} {
		for _, late := range []bool{false, true} {
			w := newWorld(t)
			at := w.run("mkdir out; mkdir d; mkdir d/sub; write d/sub/f old; write d/g same")
			want, progress := w.tree("d"), w.interfering(script)
			if w.run("write d/sub/f new; write d/sub/extra x; chmod d/g 600"); !late {
				_ = progress(mountcall.RestoreReply{})
			}
			err := w.restore(0, request{Path: "d", At: at}, progress)
			if err != nil || w.tree("d") != want || w.tree("out") != outside {
				t.Errorf("%q (late: %v): %v\n inside: %s\noutside: %s", script, late, err, w.tree("d"), w.tree("out"))
			}
		}
	}
}

// A change by another program does not leave a restore half done.
func TestConflictsMakeNewPlan(t *testing.T) {
	for _, script := range []string{
		"write d/extra/more x", "rm d/extra/f; rm d/extra", "rm d/f", "write d/g saved", "mkdir d/g",
		"mv d/moved d/again", "mv d/f d/extra/f", "mkdir d/sub",
	} {
		w := newWorld(t)
		at := w.run("mkdir d; mkdir d/sub; write d/f old; write d/g old")
		want := w.tree("d")
		w.run("mv d/sub d/moved; write d/f new; rm d/g; mkdir d/extra; write d/extra/f x")
		if err := w.restore(0, request{Path: "d", At: at}, w.interfering(script)); err != nil || w.tree("d") != want {
			t.Errorf("beside %q: %v\n got %s\nwant %s", script, err, w.tree("d"), want)
		}
	}
}

// A restore fits its quotas, or changes nothing.
func TestQuotas(t *testing.T) {
	const replace = "write d/t 1; mv d/t d/q/a; write d/t 2; mv d/t d/q/b; "
	for script, want := range map[string]errs.Kind{
		"rm d/q/link; quota d/q 9":                errs.OK,
		"mv d/q/a d/a; quota d/q 9":               errs.OK,
		"quota d/q 4; mv d/q d/renamed":           errs.OK,
		"rm d/q/a; write d/q/junk x; quota d/q 4": errs.OK,
		replace + "quota d/q 5":                   errs.OK,
		replace + "quota d/q 4":                   errs.OverQuota, // no room beside the old file
		"rm d/q/link; quota d/q 3":                errs.OverQuota,
	} {
		w := newWorld(t)
		req := request{Path: "d", At: w.run("mkdir d; mkdir d/q; write d/f x; ln d/f d/q/link; write d/q/a a; write d/q/b b")}
		unlinked := func() string { return strings.ReplaceAll(w.tree("d"), "2 x", "1 x") }
		tree := unlinked()
		if w.run(script + "; write d/extra y"); want != errs.OK {
			tree = unlinked()
		}
		if err := w.restore(0, req, nil); errs.KindOf(err) != want || unlinked() != tree {
			t.Errorf("after %q: %v\n got %s\nwant %s", script, err, unlinked(), tree)
		}
		ops := w.kernel.Bypasses.Load()
		if _ = w.restore(0, req, nil); w.kernel.Bypasses.Load() != ops {
			t.Errorf("after %q, a repetition changes something", script)
		}
	}
}

// A restore into an inner quota is refused as a whole if an outer one has no room for it.
func TestOuterQuotaIsCheckedFirst(t *testing.T) {
	for limits, want := range map[namespace.Limits]errs.Kind{
		{Bytes: 8}: errs.OK, {Bytes: 7}: errs.OverQuota, {Files: 5}: errs.OK, {Files: 4}: errs.OverQuota,
	} {
		w := newWorld(t)
		w.run("mkdir d; quota d 99; mkdir d/a; mkdir d/b; quota d/a 99; quota d/b 99")
		at := w.run("write d/a/f 1234; write d/b/f 5678")
		w.run("rm d/a/f; rm d/b/f")
		w.Must(ids.Namespace, namespace.SetQuota{Dir: w.InoAt(t, "d"), Limits: limits}.Encode())
		err := w.restore(0, request{Path: "d", At: at}, nil)
		if errs.KindOf(err) != want || err != nil && w.kernel.Bypasses.Load() > 0 {
			t.Errorf("under %+v: %v, and the tree is %s", limits, err, w.tree("d"))
		}
	}
}

func TestOtherLimitsAreCheckedFirst(t *testing.T) {
	quota := func(l namespace.Limits) func(*world) {
		return func(w *world) { w.Must(ids.Namespace, namespace.SetQuota{Dir: w.InoAt(t, "d"), Limits: l}.Encode()) }
	}
	for name, limit := range map[string]func(*world){
		"metadata":        quota(namespace.Limits{Bytes: 1}),
		"long operations": quota(namespace.Limits{History: 1 << 16}),
		"refused":         func(w *world) { w.Must(ids.Namespace, retain.Refuse{Refused: true}.Encode()) },
		"snapshot": func(w *world) {
			w.run("mkdir d/z")
			w.Must(ids.Namespace, retain.Snapshot{Dir: w.InoAt(t, "d/extra"), Name: "s"}.Encode())
		},
		"full disk": func(w *world) { w.FillDisk() },
	} {
		w := newWorld(t)
		w.run("mkdir d; mkdir d/sub")
		for i := range 17 {
			op := namespace.SetXattr{Ino: w.InoAt(t, "d/sub"), Name: fmt.Sprint("user.", i), Value: make([]byte, 1<<16)}
			w.Must(ids.Namespace, op.Encode())
		}
		at := w.Mark()
		w.run("rm d/sub; mkdir d/extra")
		limit(w)
		if err := w.restore(0, request{Path: "d", At: at}, nil); err == nil || w.kernel.Bypasses.Load() > 0 {
			t.Errorf("%s: %v, and the tree is %s", name, err, w.tree("d"))
		}
	}
}

// lock takes a shared lock as process 77 on client 1, and reports whether it was granted.
func (w *world) lock(name string, flock bool) bool {
	l := locks.Lock{Owner: locks.Owner{Node: ids.ClientID(1)}, Flock: flock, End: locks.MaxEnd, PID: 77}
	res, _ := locks.DecodeResult(w.Must(ids.Namespace, locks.SetLock{Ino: w.InoAt(w.t, name), Lock: l}.Encode()).Body)
	return res.Granted
}

func TestLockedFiles(t *testing.T) {
	var all sync.WaitGroup // each refusal waits for lockPatience
	defer all.Wait()
	for i, c := range []struct {
		script, locked string
		refused        bool
	}{
		{"write d/db/data new", "d/db/data", true},
		{"write d/db/data new", "d/db/data", true}, // with flock
		{"write d/db/data new", "d/db/LOCK", true},
		{"write d/db/data new", "d/db", true},
		{"write d/db/data-wal new", "d/db/data", true},
		{"write d/db/new x; mv d/db/new d/db/data", "d/db/data", true},
		{"write d/new x", "d/new", true},
		{"mv d/db d/moved", "d/moved/data", true},
		{"write d/f new", "d/db/LOCK", false},
		{"write d/db/other x", "d/db/large", false},
	} {
		w := newWorld(t)
		req := request{Path: "d", At: w.run("mkdir d; mkdir d/db; write d/db/data old; write d/db/LOCK 1; write d/f old;" +
			"write d/db/large " + page)}
		want := w.tree("d")
		w.run(c.script)
		w.lock(c.locked, i%2 == 1)
		all.Go(func() {
			if c.refused {
				err := w.restore(0, req, nil)
				if fmt.Sprint(err) != fmt.Sprintf("%q is locked by process 77 on client 1", c.locked) ||
					w.kernel.Bypasses.Load() > 0 {
					t.Errorf("%+v: %v, and the tree is %s", c, err, w.tree("d"))
				}
			}
			req.Force = c.refused
			if err := w.restore(0, req, nil); err != nil || w.tree("d") != want {
				t.Errorf("%+v: %v, and the tree is %s", c, err, w.tree("d"))
			}
		})
	}
}

// A database cannot begin a transaction while a restore overwrites it, but can once that has ended or failed.
func TestRestoreHoldsLocks(t *testing.T) {
	for _, outcome := range []error{nil, errs.Interrupted} {
		w := newWorld(t)
		at := w.run("write db old")
		w.run("write db new")
		err := w.restore(0, request{Path: "db", At: at}, func(mountcall.RestoreReply) error {
			if w.lock("db", false) || w.lock("db", true) {
				t.Error("a lock was granted during the restore")
			}
			return outcome
		})
		if err != outcome || !w.lock("db", false) || !w.lock("db", true) {
			t.Errorf("%v; the locks are %v", err, locks.Held(w.Rows(ids.Namespace), w.InoAt(t, "db")))
		}
	}
}

// newerThan lists the regular files whose mtime is after a moment.
func (w *world) newerThan(at hlc.Timestamp) string {
	var newer []string
	for name, e := range w.entries(".") {
		if a, _ := contents.Stat(w.Rows(w.DataShard(e.Ino)), e.Ino); a.Mtime > int64(at) {
			newer = append(newer, name)
		}
	}
	slices.Sort(newer)
	return fmt.Sprint(newer)
}

// Touch makes exactly those files newer than any output whose paths get other contents.
func TestTouch(t *testing.T) {
	w := newWorld(t)
	at := w.run("mkdir d; mkdir d/sub; write d/sub/f 1; write d/edited 2; write d/gone 3; write d/moved 4; write d/same 5")
	built := w.run("mv d/sub d/sub2; write d/edited x; rm d/gone; mv d/moved d/m; ln d/m outside; chmod d/same 600")
	w.run("mkdir d/extra")
	conflict := w.interfering("write d/extra/late x") // noticed after the renames
	for range 2 {
		if err := w.restore(0, request{Path: "d", At: at, Touch: true}, conflict); err != nil {
			t.Fatal(err)
		}
		if newer := w.newerThan(built); newer != "[d/edited d/gone d/moved d/sub/f]" {
			t.Errorf("touched %s", newer)
		}
	}
}

// Another user's file does not pass for the restored one, even with the same contents.
func TestSubstituteIsReplaced(t *testing.T) {
	w := newWorld(t)
	at := w.run("mkdir d; chown d 1000; write d/f; chown d/f 1000; chmod d/f 600")
	w.run("rm d/f; write d/f; chown d/f 2000; chmod d/f 666")
	if err := w.restore(ann, request{Path: "d", At: at}, nil); err != nil || w.tree("d") != "f 600 1000 1" {
		t.Errorf("%v, %s", err, w.tree("d"))
	}
}

// Touch also finds the files that an earlier restore has brought back with their old times.
func TestTouchAfterEarlierRestore(t *testing.T) {
	for replies := range 8 {
		w := newWorld(t)
		at := w.run("mkdir d; mkdir d/sub; write d/sub/f 1; write d/edited 2; write d/gone 3; write d/moved 4; write d/same 5")
		built := w.run("mv d/sub d/sub2; write d/edited x; rm d/gone; mv d/moved d/m; chmod d/same 600")
		_ = w.restore(0, request{Path: "d", At: at}, func(mountcall.RestoreReply) error {
			if replies--; replies < 0 {
				return errs.Interrupted
			}
			return nil
		})
		for _, want := range []string{"[d/edited d/gone d/moved d/sub/f]", "[]"} {
			if err := w.restore(0, request{Path: "d", At: at, Touch: true}, nil); err != nil || w.newerThan(built) != want {
				t.Errorf("%v; touched %s, want %s", err, w.newerThan(built), want)
			}
			built = w.Mark()
		}
	}
}

// A restore does not take the unfinished tree of one on another mount for the remains of a crash.
func TestRestoresOnTwoMounts(t *testing.T) {
	t.Parallel()
	w := newWorld(t)
	req := request{Path: "d", At: w.run(sample), To: "copy", Force: true}
	var second error
	err := w.restore(0, req, func(r mountcall.RestoreReply) error {
		if r.Done > 1 && second == nil {
			second = w.restore(0, req, nil)
		}
		return nil
	})
	if err != nil || !strings.Contains(fmt.Sprint(second), "is restoring files into") || w.tree("copy") != w.tree("d") {
		t.Errorf("%v, and on the second mount %v; the tree is %s", err, second, w.tree("."))
	}
}

func TestRunningPostgres(t *testing.T) {
	w := newWorld(t)
	server := ids.Author{Node: ids.ClientID(1), Process: 77}
	req := request{Path: "d", At: w.RunAs(t, server, "mkdir d; mkdir d/pg; write d/pg/postmaster.pid 77; write d/pg/t old")}
	w.run("write d/other x")
	if err := w.restore(0, req, nil); err != nil {
		t.Errorf("beside the data directory: %v", err)
	}
	w.run("write d/pg/t new")
	for _, req.Path = range []string{"d/pg/t", "d"} {
		if err := w.restore(0, req, nil); !strings.HasSuffix(fmt.Sprint(err), "is running, as process 77 on client 1") {
			t.Errorf("%s while the server runs: %v", req.Path, err)
		}
	}
	// The first of these brings postmaster.pid back, which must not stop the second.
	for _, script := range []string{"rm d/pg/postmaster.pid", "write d/pg/t new"} {
		w.run(script)
		if err := w.restore(0, req, nil); err != nil {
			t.Errorf("after %s: %v", script, err)
		}
	}
}

// A directory that appears where a restore meant to create a missing parent keeps its other entries.
func TestParentAppears(t *testing.T) {
	w := newWorld(t)
	at := w.run("mkdir d; write d/f old")
	w.run("rm d/f; rm d")
	err := w.restore(0, request{Path: "d/f", At: at}, w.interfering("mkdir d; write d/other x"))
	if err != nil || w.tree("d") != "f 644 0 1 old; other 644 0 1 x" {
		t.Errorf("%v, %s", err, w.tree("."))
	}
}

// The names of one inode may fill several batches.
func TestManyHardLinks(t *testing.T) {
	w := newWorld(t)
	each := func(script string) hlc.Timestamp {
		for i := range batchNames + 1 {
			w.run(strings.ReplaceAll(script, "N", fmt.Sprint(i)))
		}
		return w.Mark()
	}
	w.run("mkdir d; write d/f old")
	at := each("ln d/f d/aN; ln d/f d/bN")
	want := w.tree("d")
	each("mv d/aN d/cN; rm d/bN")
	if err := w.restore(0, request{Path: "d", At: at}, nil); err != nil || w.tree("d") != want {
		t.Errorf("%v, %s", err, w.tree("d"))
	}
}

func TestPartialOmitsPrivateFiles(t *testing.T) {
	w := newWorld(t)
	at := w.run("mkdir d; chmod d 777; write d/a 1; write d/b 2; chmod d/b 600; mkdir d/c; chmod d/c 700; write d/c/f 3")
	w.run("rm d/a; rm d/b; write d/c/f 4")
	if err := w.restore(ann, request{Path: "d", At: at}, nil); !strings.Contains(hint.Of(err), "--partial") {
		t.Errorf("without Partial: %v", err)
	}
	if err := w.restore(ann, request{Path: "d", At: at, Partial: true}, nil); err != nil || w.files() != "a=1 c c/f=4" {
		t.Errorf("%v, %s", err, w.files())
	}
}

// Output that was out of date at the moment is so after the restore.
func TestTouchKeepsOrder(t *testing.T) {
	w := newWorld(t)
	at := w.run("write main.o 1; write main.c 2")
	w.run("write main.c 3; write main.o 3")
	err := w.restore(0, request{Path: ".", At: at, Touch: true}, nil)
	output := w.InoAt(t, "main.o")
	a, _ := contents.Stat(w.Rows(w.DataShard(output)), output)
	if newer := w.newerThan(hlc.Timestamp(a.Mtime)); err != nil || newer != "[main.c]" {
		t.Errorf("%v; newer than the output: %s", err, newer)
	}
}
