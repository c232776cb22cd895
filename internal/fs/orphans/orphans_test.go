package orphans

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/tests/rowspy"
)

const testBatch = 256

// A world is a namespace in memory, with its mounts.
type world struct {
	t       *testing.T
	tx      *index.Tx
	now     hlc.Timestamp
	elapsed time.Duration
	mounts  []*testMount
	written int // versioned rows, by the operations of the mounts
	read    int // rows, likewise
}

func newWorld(t *testing.T, mounts int) *world {
	w := &world{t: t, tx: index.New(index.NewMem(), index.Config{}).Begin()}
	w.must(namespace.Init{})
	for range mounts {
		w.join()
	}
	return w
}

func (w *world) rows() index.Writer { return w.tx.Writer(ids.Namespace, w.now) }

func (w *world) must(op namespace.Op) []byte {
	w.t.Helper()
	w.now++
	kind, body := namespace.Apply(dataformat.Current, w.rows(), w.now, op.Encode())
	if kind != errs.OK {
		w.t.Fatalf("%+v: %v", op, kind)
	}
	return body
}

// orphan returns a new orphan that can be linked.
func (w *world) orphan() ids.Ino {
	made, _ := namespace.DecodeCreateResult(w.must(namespace.Tmpfile{Parent: ids.RootIno, Linkable: true}))
	return made.Ino
}

// settle runs enough rounds on all mounts to delete what can be deleted, and checks what is left.
func (w *world) settle(want ...ids.Ino) {
	w.t.Helper()
	for range 3 {
		for _, m := range w.mounts {
			m.round()
		}
	}
	var left []ids.Ino
	namespace.Orphans(w.rows(), 0, func(ino ids.Ino, _ namespace.Orphan) bool {
		left = append(left, ino)
		return true
	})
	if !slices.Equal(left, want) {
		w.t.Fatalf("the orphans are %v, want %v", left, want)
	}
}

// A testMount implements Cluster and Users.
type testMount struct {
	*Mount
	w                *world
	id               ids.NodeID
	open, referenced map[ids.Ino]bool

	ops, reads, largest, wakes int
	afterInUse                 func()                // is called once
	fail                       func(op []byte) error // may be nil
}

func (w *world) join() *testMount {
	m := &testMount{w: w, id: ids.NodeID(len(w.mounts) + 1)}
	m.restart()
	w.mounts = append(w.mounts, m)
	return m
}

func (m *testMount) restart() {
	m.open = map[ids.Ino]bool{}
	m.referenced = map[ids.Ino]bool{ids.RootIno: true}
	m.Mount = New(Config{
		Cluster: m, Users: m, Batch: testBatch, Wake: func() { m.wakes++ },
		Monotonic: func() time.Duration { return m.w.elapsed },
	})
}

func (m *testMount) round() {
	m.w.t.Helper()
	gone, err := m.Round(m.w.t.Context())
	if err != nil {
		m.w.t.Fatal(err)
	}
	for _, o := range gone {
		m.w.must(namespace.Dropped{Inos: []ids.Ino{o.Ino}})
	}
}

// reopen opens an orphan if it may.
func (m *testMount) reopen(ino ids.Ino) bool {
	m.open[ino] = true
	if !m.MayOpen(index.NewScope(m.w.t.Context()), ino) {
		delete(m.open, ino)
	}
	return m.open[ino]
}

func (m *testMount) Self() ids.NodeID            { return m.id }
func (m *testMount) Absent() []ids.NodeID        { return nil }
func (m *testMount) IsOpen(ino ids.Ino) bool     { return m.open[ino] }
func (m *testMount) References(ino ids.Ino) bool { return m.referenced[ino] }

func (m *testMount) Members() (all []ids.NodeID) {
	for _, member := range m.w.mounts {
		all = append(all, member.id)
	}
	return all
}

func (m *testMount) InUse(limit int) ([]ids.Ino, bool) {
	all := slices.AppendSeq(slices.Collect(maps.Keys(m.open)), maps.Keys(m.referenced))
	if hook := m.afterInUse; hook != nil {
		m.afterInUse = nil
		hook()
	}
	return all, len(all) <= limit
}

func (m *testMount) Applied(index.Scope, ids.Subgroup) index.Reader {
	return rowspy.Writer{Writer: m.w.rows(), OnRead: func([]byte) { m.reads++ }}
}

func (m *testMount) Draft(ctx index.Scope) index.Reader { return m.Applied(ctx, ids.Namespace) }

func (m *testMount) ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	return m.Applied(ctx, sub), nil
}

func (m *testMount) Do(_ context.Context, op []byte) ([]byte, error) {
	if m.fail != nil {
		if err := m.fail(op); err != nil {
			return nil, err
		}
	}
	w := m.w
	w.now++
	m.ops++
	m.largest = max(m.largest, len(op))
	spy := rowspy.Writer{Writer: w.rows(), OnRead: func([]byte) { w.read++ }, OnWrite: func(_, _ []byte) { w.written++ }}
	kind, body := namespace.Apply(dataformat.Current, spy, w.now, op)
	if kind != errs.OK {
		return nil, kind
	}
	return body, nil
}

// OP3: the cost of removals follows the mounts plus the files, and not their product.
func TestCostOfRemovals(t *testing.T) {
	type cost struct{ ops, read, written int }
	measure := func(idle, files int) (ofIdle, total cost) {
		w := newWorld(t, 1+idle)
		w.orphan()
		w.settle() // the first round of a mount scans
		w.read = 0
		w.written = 0
		for _, m := range w.mounts {
			m.ops = 0
			m.reads = 0
		}
		for range files {
			w.orphan()
		}
		w.settle()
		total = cost{read: w.read, written: w.written}
		for _, m := range w.mounts {
			total.ops += m.ops
			total.read += m.reads
		}
		m := w.mounts[idle]
		ofIdle = cost{ops: m.ops, read: m.reads}
		w.settle()
		if m.ops != ofIdle.ops {
			t.Errorf("an idle mount submits %d operations without a new orphan", m.ops-ofIdle.ops)
		}
		t.Logf("%d files, %d idle mounts: %+v for each of those, %+v in all", files, idle, ofIdle, total)
		return ofIdle, total
	}
	const files = 2000
	few, _ := measure(1, 10)
	_, alone := measure(1, files)
	many, crowded := measure(50, files)
	if many != few || many.ops != 1 {
		t.Errorf("an idle mount has the cost %+v for 10 files, and %+v for %d", few, many, files)
	}
	if crowded.ops != alone.ops+49 || crowded.written != alone.written || crowded.read > alone.read*6/5 {
		t.Errorf("the removals cost %+v with one idle mount, and %+v with 50", alone, crowded)
	}
}

// OP1, OP2: a mount can keep any number of orphans with small operations, and holds back no others.
func TestManyOpenOrphans(t *testing.T) {
	w := newWorld(t, 2)
	m := w.mounts[1]
	var open []ids.Ino
	for range namespace.MaxBatch + 1 {
		ino := w.orphan()
		open = append(open, ino)
		m.open[ino] = true
	}
	m.fail = func([]byte) error { // the first member runs between any two operations
		w.mounts[0].round()
		return nil
	}
	w.settle(open...)
	m.fail = nil
	w.elapsed += 30 * 24 * time.Hour
	ops := m.ops
	w.orphan()
	w.settle(open...)
	if m.ops != ops+1 {
		t.Errorf("one more orphan took %d operations", m.ops-ops)
	}
	clear(m.open)
	w.settle()
	if m.largest > 4*testBatch {
		t.Errorf("an operation has %d bytes", m.largest)
	}
}

// OP1: an open that a round has missed either keeps its file, or fails.
func TestOpenRacesWithRound(t *testing.T) {
	w := newWorld(t, 2)
	m := w.mounts[1]
	w.orphan()
	w.settle()
	early := w.orphan()
	late := w.orphan()
	w.mounts[0].round()
	m.afterInUse = func() {
		if !m.reopen(early) {
			t.Error("an orphan cannot be opened before it is waived")
		}
	}
	m.fail = func([]byte) error {
		if m.reopen(late) {
			t.Error("an orphan can be opened while its waiver is on the way")
		}
		return nil
	}
	m.round()
	m.fail = nil
	w.settle(early)
	if !m.reopen(early) {
		t.Error("a kept orphan cannot be opened again")
	}
	delete(m.open, early)
	m.Unused(early)
	if m.wakes == 0 {
		t.Error("the close does not ask for a round")
	}
	w.settle()
}

// OP1, OP2: a create delays the waiver of what it may have created, but an endless series of creates does not
// prevent all waivers.
func TestCreatesDelayWaivers(t *testing.T) {
	w := newWorld(t, 1)
	m := w.mounts[0]
	done := m.TrackCreate()
	first := w.orphan()
	second := w.orphan()
	w.settle(first, second)
	defer m.TrackCreate()()
	third := w.orphan()
	m.open[first] = true
	done()
	if m.wakes == 0 {
		t.Error("the end of the create does not ask for a round")
	}
	w.settle(first, third)
}

// OP1: a temporary file that is linked loses its exception, and needs a new one after the next unlink.
func TestLinkedAndUnlinkedAgain(t *testing.T) {
	w := newWorld(t, 2)
	m := w.mounts[1]
	ino := w.orphan()
	m.open[ino] = true
	w.settle(ino)
	w.must(namespace.Link{Ino: ino, Parent: ids.RootIno, Name: "f"})
	if !m.reopen(ino) {
		t.Error("a linked file cannot be opened")
	}
	w.must(namespace.Unlink{Parent: ids.RootIno, Name: "f"})
	w.settle(ino)
	clear(m.open)
	w.settle()
}

// OP2: the exception that a round has meant for a temporary file may reach the file's next orphan record.
func TestExceptionOfLaterOrphanIsFreed(t *testing.T) {
	w := newWorld(t, 2)
	m := w.mounts[1]
	w.orphan()
	w.settle()
	ino := w.orphan()
	m.open[ino] = true
	w.mounts[0].round()
	m.fail = func([]byte) error {
		m.fail = nil
		w.must(namespace.Link{Ino: ino, Parent: ids.RootIno, Name: "f"})
		w.must(namespace.Unlink{Parent: ids.RootIno, Name: "f"})
		return nil
	}
	m.round()
	clear(m.open)
	m.round()
	w.settle()
}

// OP2: a kernel reference keeps an orphan only for a while, also on a mount with too many inodes to look up.
func TestKernelReference(t *testing.T) {
	for _, others := range []ids.Ino{0, 2 * minLookups} {
		w := newWorld(t, 1)
		m := w.mounts[0]
		w.orphan()
		w.settle()
		for i := range others {
			m.referenced[1000+i] = true
		}
		ino := w.orphan()
		m.referenced[ino] = true
		w.settle(ino)
		w.elapsed += MaxKernelHold + 1
		w.settle()
	}
}

// OP1, OP2: any operation of a round may fail and take effect later. The mount may then go on, be upgraded,
// or restart.
func TestInterruptedRound(t *testing.T) {
	for _, then := range []string{"goes on", "is upgraded", "restarts"} {
		for failing := range 2 {
			t.Run(fmt.Sprint(then, failing), func(t *testing.T) { testInterruptedRound(t, then, failing) })
		}
	}
}

func testInterruptedRound(t *testing.T, then string, failing int) {
	w := newWorld(t, 2)
	m := w.mounts[1]
	w.orphan()
	w.settle()
	open := w.orphan()
	closed := w.orphan()
	unused := w.orphan()
	m.open = map[ids.Ino]bool{open: true, closed: true}
	w.mounts[0].round()
	var late []byte
	ops := m.ops
	m.fail = func(op []byte) error {
		switch {
		case late != nil: // the failed operation takes effect just before the next one
			m.fail = nil
			_, err := m.Do(t.Context(), late)
			return err
		case m.ops == ops+failing:
			late = op
			return errs.Interrupted
		}
		return nil
	}
	if _, err := m.Round(t.Context()); !errors.Is(err, errs.Interrupted) {
		t.Fatal(err)
	}
	saved := m.Save()
	if then != "goes on" {
		m.restart()
	}
	if then == "restarts" {
		w.settle()
		return
	}
	if then == "is upgraded" {
		m.Restore(saved)
	}
	m.open = map[ids.Ino]bool{open: true}
	if m.reopen(unused) || !m.reopen(open) {
		t.Error("the mount has forgotten its promise")
	}
	w.settle(open)
}

// OP1: a mount that joins is awaited, and a new process respects the waivers of the previous one.
func TestNewMounts(t *testing.T) {
	w := newWorld(t, 2)
	ino := w.orphan()
	w.mounts[0].round()
	w.mounts[1].round()
	w.mounts[1].restart()
	if w.mounts[1].reopen(ino) {
		t.Error("a new process opens a waived orphan")
	}
	m := w.join()
	w.mounts[0].round()
	if !m.reopen(ino) {
		t.Error("a new mount cannot open an orphan")
	}
	w.settle(ino)
	w.mounts = w.mounts[:2] // the new mount leaves without a word
	w.settle()
}
