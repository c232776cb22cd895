package changes

import (
	"cmp"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/command"
	"dfs/internal/fs/command/commandtest"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/held"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// A lagWorld is a tree, and a time that a user has noted.
type lagWorld struct {
	*vfstest.Store
	t      *testing.T
	at     hlc.Timestamp
	holder ids.NodeID // of the batches
}

func newLagWorld(t *testing.T) *lagWorld {
	w := &lagWorld{Store: vfstest.NewStore(t), t: t, holder: vfstest.Other}
	w.at = w.Run(t, "mkdir d; mkdir d/sub; write d/f 1; write d/sub/g 1; mkdir other; write other/f 1")
	return w
}

// called returns the time of a command's call. It precedes w.at unless the command begins with "then".
func (w *lagWorld) called(args []string) (hlc.Timestamp, []string) {
	if args[0] == "then" {
		return w.at + 1, args[1:]
	}
	return w.at, args
}

// batch applies commands as one batch of another mount, and returns its timestamp. The commands are
// mkdir, touch, rm, mv and chmod, with paths.
func (w *lagWorld) batch(script string) hlc.Timestamp {
	holder := namespace.Holder{Node: w.holder, Incarnation: 1}
	dirs := []ids.Ino{ids.RootIno}
	for i := 0; i < len(dirs); i++ {
		for _, e := range command.ListEntries(w.Rows(ids.Namespace), dirs[i]) {
			if e.Type == namespace.Directory {
				dirs = append(dirs, e.Ino)
			}
		}
	}
	acquire := namespace.Acquire{Holder: holder, Begin: true, Needed: dirs[:1], Likely: dirs[1:], Numbers: 16}
	grant, err := namespace.DecodeAcquireResult(w.Must(ids.Namespace, acquire.Encode()).Body)
	if err != nil {
		w.t.Fatal(err)
	}
	created := map[string]ids.Ino{}
	inoAt := func(name string) ids.Ino {
		if created[name] != 0 {
			return created[name]
		}
		return w.InoAt(w.t, name)
	}
	batch := namespace.Batch{Holder: holder}
	for line := range strings.SplitSeq(script, ";") {
		called, args := w.called(strings.Fields(line))
		step := namespace.Step{Called: int64(called)}
		dir := inoAt(path.Dir(args[1]))
		name := path.Base(args[1])
		var op namespace.Op
		switch args[0] {
		case "mkdir", "touch":
			mode := map[string]uint32{"mkdir": namespace.Directory.Mode(), "touch": namespace.Regular.Mode()}[args[0]]
			op = namespace.Create{Parent: dir, Name: name, Mode: mode | 0o755, Exclusive: true}
			step.Ino = grant.Numbers.First + ids.Ino(len(created))
			created[args[1]] = step.Ino
		case "rm":
			op = namespace.Unlink{Parent: dir, Name: name}
		case "mv":
			op = namespace.Rename{
				OldParent: dir, OldName: name, NewParent: inoAt(path.Dir(args[2])), NewName: path.Base(args[2]),
			}
		case "chmod":
			op = namespace.SetAttr{Ino: inoAt(args[1]), Valid: namespace.AttrMode, Mode: 0o775}
		}
		step.Op = namespace.WithAuthor(op.Encode(), ids.Author{Node: holder.Node})
		batch.Steps = append(batch.Steps, step)
	}
	at := w.Must(ids.Namespace, batch.Encode()).Timestamp
	w.Must(ids.Namespace, namespace.Return{Holder: holder, Delegation: true}.Encode())
	return at
}

// append applies a buffered write that has returned at a time, and returns its timestamp.
func (w *lagWorld) append(name string, returned hlc.Timestamp) hlc.Timestamp {
	ino := w.InoAt(w.t, name)
	op := contents.WithAuthor(contents.Append{Ino: ino}.Encode(), ids.Author{Node: vfstest.Other})
	return w.Must(w.DataShard(ino), contents.WithReturned(op, returned), []byte("x")).Timestamp
}

func (w *lagWorld) search(c *command.Call, name string, at hlc.Timestamp) mountcall.LagReply {
	w.t.Helper()
	reply, err := FindLag(c, func() {}, mountcall.LagRequest{Path: name, At: at})
	if err != nil {
		w.t.Fatal(err)
	}
	return reply
}

func (w *lagWorld) find(c *command.Call, name string, at hlc.Timestamp) mountcall.Lag {
	w.t.Helper()
	reply := w.search(c, name, at)
	if reply.Doubt != "" {
		w.t.Errorf("%s at %v: %s", name, at, reply.Doubt)
	}
	return *cmp.Or(reply.Lag, &mountcall.Lag{})
}

func (w *lagWorld) moment(uid uint32, name string, at hlc.Timestamp) hlc.Timestamp {
	w.t.Helper()
	return w.find(commandtest.Call(w.t, w.Store, uid), name, at).Moment
}

// A queued call is found exactly if it concerns the path and had returned, whatever has happened since.
func TestLagOfBatch(t *testing.T) {
	for _, c := range []struct {
		batch, since, path string
		late               bool
	}{
		{"touch d/sub/new", "", "d", true},
		{"touch d/sub/new", "", "d/sub/new", true},
		{"touch d/sub/new", "", ".", true},
		{"touch d/sub/new", "rm d/sub/new; rm d/sub/g; rm d/sub; rm d/f; rm d", "d", true},
		{"touch d/sub/new", "mv d e", "e/sub", true},
		{"mkdir new; mkdir new/a; touch new/a/f", "", "new/a/f", true},
		{"rm d/sub/g", "", "d", true},
		{"rm d/sub/g", "write d/sub/g 2", "d/sub/g", true},
		{"chmod d/sub/g", "chmod d/sub/g 600; write d/sub/g 2", "d", true},
		{"chmod d/sub", "", "d/sub", true},
		{"mv other/f d/in", "", "d", true},
		{"mv d/f other/out", "", "d", true},
		{"mv d e", "", "d/sub/g", true},
		{"mv d e", "", "e/sub/g", true},
		// The directory records only the last call of a batch, and a new file only its first and its last.
		{"touch d/a; then touch d/b", "", "d", true},
		{"rm d/f; then touch d/b", "", "d", true},
		{"touch d/a; then chmod d/a; then touch d/b", "", "d", true},
		{"mkdir d/new; touch d/new/a; then touch d/new/b; then touch d/c", "", "d/new/a", true},

		{"touch d/a; then touch d/b", "", "d/b", false},
		{"then touch d/a; then rm d/f; then chmod d/sub/g", "", ".", false},
		{"touch other/new; rm other/f", "write d/f 2", "d", false},
		{"touch d/new; rm d/f", "", "d/sub", false},
		{"chmod d", "", "d/f", false},
	} {
		w := newLagWorld(t)
		want := mountcall.Lag{Time: w.at, Moment: w.batch(c.batch)}
		if !c.late {
			want = mountcall.Lag{}
		}
		if c.since != "" {
			w.Run(t, c.since)
		}
		if got := w.find(commandtest.Call(t, w.Store, 0), c.path, w.at); got != want {
			t.Errorf("%+v: got %+v, want %+v", c, got, want)
		}
		if c.late && w.moment(0, c.path, want.Moment-1) != 0 {
			t.Errorf("%+v: the state just before the batch cannot be named", c)
		}
	}
}

// countingStore counts the versions and the single rows that a call reads from history.
type countingStore struct {
	command.Store
	reads *atomic.Int64
}

func (s countingStore) History(
	ctx index.Scope, sub ids.Subgroup, key []byte, fn func(hlc.Timestamp, []byte, bool) bool,
) {
	s.Store.History(ctx, sub, key, func(since hlc.Timestamp, value []byte, deleted bool) bool {
		s.reads.Add(1)
		return fn(since, value, deleted)
	})
}

func (s countingStore) Before(ctx index.Scope, sub ids.Subgroup, t hlc.Timestamp) index.Reader {
	s.reads.Add(1)
	return s.Store.Before(ctx, sub, t)
}

// The search finds the last late write of a busy file without reading all later versions. The moment that
// it names leads to no further one.
func TestLagOfWrites(t *testing.T) {
	for _, c := range []struct{ late, since int }{{1, 0}, {3, 5}, {0, 500}, {1, 500}, {100, 0}, {40, 30}, {40, 500}} {
		w := newLagWorld(t)
		var want mountcall.Lag
		for range c.late {
			want = mountcall.Lag{Time: w.at, Moment: w.append("d/sub/g", w.at), OnlyWrites: true}
		}
		ino := w.InoAt(t, "d/sub/g")
		setAtime := contents.SetTimes{Ino: ino, Atime: contents.Time{Kind: contents.TimeNow}, KeepCtime: true}
		w.Must(w.DataShard(ino), setAtime.Encode())
		for range c.since {
			w.append("d/sub/g", w.at+1)
		}
		call := commandtest.Call(t, w.Store, 0)
		store := countingStore{call.Store, new(atomic.Int64)}
		call.Store = store
		if got := w.find(call, "d", w.at); got != want || store.reads.Load() > 150 {
			t.Errorf("%+v: got %+v with %d reads, want %+v", c, got, store.reads.Load(), want)
		}
		if c.late > 0 && w.moment(0, "d", want.Moment) != 0 {
			t.Errorf("%+v: the moment that was named is late itself", c)
		}
	}
}

// The moment covers both names and contents. A user learns nothing about a closed directory.
func TestLagNeedsPermission(t *testing.T) {
	w := newLagWorld(t)
	w.at = w.Run(t, "chmod d/sub 711; chmod other 700")
	visible := w.batch("touch d/new")
	unlisted := w.batch("touch d/sub/new")
	closed := w.append("other/f", w.at)
	for _, c := range []struct {
		uid  uint32
		path string
		want hlc.Timestamp
	}{{0, ".", closed}, {ann, "d/new", visible}, {ann, "d/sub/new", unlisted}, {ann, ".", unlisted}} {
		if got := w.moment(c.uid, c.path, w.at); got != c.want { // stat shows the change of d/sub
			t.Errorf("%+v: got %d", c, got)
		}
	}
	w.Run(t, "chmod d 700")
	if got := w.moment(ann, ".", w.at); got != visible { // the ctime of d itself
		t.Errorf("got %d for directories that are closed now", got)
	}
}

// The search waits for the writes that are still under way. A snapshot has waited itself.
func TestLagAwaitsWrites(t *testing.T) {
	w := newLagWorld(t)
	var want hlc.Timestamp
	deliver := func() { want = w.append("d/f", w.at) }
	reply, err := FindLag(commandtest.Call(t, w.Store, 0), deliver, mountcall.LagRequest{Path: "d", At: w.at})
	if err != nil || reply.Lag == nil || reply.Lag.Moment != want {
		t.Errorf("got %+v, %v", reply.Lag, err)
	}
	snapshot := w.Must(ids.Namespace, retain.Snapshot{Name: "s"}.Encode()).Timestamp
	w.append("d/f", snapshot)
	if got := w.moment(0, "d", snapshot); got != 0 {
		t.Errorf("got %d for a snapshot", got)
	}
}

// downStore reports an outage of all data shards, whose replicas still serve reads.
type downStore struct{ command.Store }

func (downStore) Outage(ids.Subgroup) (time.Duration, error) { return time.Minute, nil }

// The search finds a call however long an outage has delayed it, or else says that it cannot tell.
func TestLagAfterOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLagWorld(t)
		time.Sleep(2 * time.Duration(held.MaxDelay))
		w.batch("touch d/new")
		want := w.append("d/f", w.at)
		if got := w.moment(0, "d", w.at); got != want {
			t.Errorf("got %v, want %v", got, want)
		}

		call := commandtest.Call(t, w.Store, 0)
		call.Store = downStore{call.Store}
		if got := w.search(call, "d", w.at); !strings.Contains(got.Doubt, "a group is down") {
			t.Errorf("while a group is down, got %+v", got)
		}
	})
}

// A gateway raises the time of a client's call that is too old. The search then cannot tell.
func TestLagOfRaisedCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newLagWorld(t)
		earlier := w.at + 10
		time.Sleep(time.Second)
		noted := w.Run(t, "write d/f 2") + 10
		time.Sleep(2 * namespace.MaxCallAge)
		w.at = hlc.FromTime(time.Now().Add(-namespace.MaxCallAge))
		w.batch("touch other/new") // the time of a node's call is true
		w.holder = ids.ClientID(1)
		delayed := w.batch("touch d/sub/new")
		last := w.batch("touch d/sub/newer")
		got := w.search(commandtest.Call(t, w.Store, 0), "d", noted)
		if got.Lag == nil || got.Lag.Moment != last || !strings.Contains(got.Doubt, delayed.String()) {
			t.Errorf("got %+v, %q", got.Lag, got.Doubt)
		}
		got = w.search(commandtest.Call(t, w.Store, 0), "d", earlier)
		if got.Lag != nil || got.Doubt == "" {
			t.Errorf("before another change, got %+v, %q", got.Lag, got.Doubt)
		}
		if got := w.moment(0, "other", noted); got != 0 {
			t.Errorf("got %v for another directory", got)
		}
	})
}
