package outbox_test

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/lease/leasetest"
	"dfs/internal/fs/losses"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/group"
	"dfs/shards/router/routertest"
)

// Package tests/sim/groups tests the invariants under faults, on whole mounts. These tests put a change
// at each point where it can meet an earlier one, and hold the counts.

const dataNode = 2 // has all data shards; node 1 has the namespace

// A world is a mount whose programs are played by the test.
type world struct {
	*leasetest.Mount
	cluster *routertest.Cluster
	ledger  *losses.Ledger
}

func inWorld(t *testing.T, format dataformat.Format, test func(*world)) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, _, m *leasetest.Mount) {
		m.Router.UseFormat(format)
		began := time.Now()
		ledger := losses.New(losses.Config{
			Checkpoint: m.Outbox.Checkpoint, SinceBoot: func() time.Duration { return time.Since(began) },
			LastProcess: func() uint32 { return 0 }, Time: time.Now,
		})
		test(&world{m, c, ledger})
	})
}

func inBothFormats(t *testing.T, test func(*world)) {
	inWorld(t, dataformat.Conditions-1, test)
	inWorld(t, dataformat.Conditions, test)
}

// hold keeps all operations on data from arriving until release.
func (w *world) hold()    { w.cluster.Hold(w.ID, dataNode) }
func (w *world) release() { w.cluster.Reconnect(w.ID, dataNode) }

// A program is a process that leads a session, or belongs to one.
type program struct {
	*world
	id, session uint32
}

func (w *world) login(id uint32) *program     { return &program{w, id, id} }
func (p *program) sibling(id uint32) *program { return &program{p.world, id, p.session} }
func (p *program) ThreadID() uint32           { return p.id }
func (p *program) User() uint32               { return 0 }
func (p *program) Session() (uint32, bool)    { return p.session, true }
func (p *program) Watch(uint32) func() bool   { return nil }
func (p *program) Lineage() []losses.Process  { return []losses.Process{{ID: p.id, Session: p.session}} }
func (p *program) ask() error                 { return p.ledger.Admit(p, losses.Removal{}) }
func (p *program) context() context.Context   { return p.T.Context() }
func (p *program) maker() state.Maker {
	return state.Maker{Job: p.ledger.JobOf(p), Process: p.id, Ask: p.ask}
}

func (p *program) makerOf(op namespace.Op) state.Maker {
	maker := p.maker()
	if unlink, ok := op.(namespace.Unlink); ok {
		maker.Removes = true
		maker.Ask = func() error { return p.ledger.Admit(p, losses.Removal{Ino: unlink.Parent, Name: unlink.Name}) }
	}
	return maker
}

// A file is a file with one handle.
type file struct {
	outbox.File
	ino ids.Ino
}

func (w *world) create(name string) *file {
	f := &file{ino: w.Create(ids.RootIno, name, namespace.Regular)}
	w.Do(ids.ShardOf(f.ino, leasetest.Shards), contents.Truncate{Ino: f.ino}.Encode()) // connects to the shard
	return f
}

func (w *world) sizeOf(f *file) int64 {
	a, _ := contents.Stat(must(w.Router.ReadLatest(w.Scope(), ids.ShardOf(f.ino, leasetest.Shards))), f.ino)
	return a.Size
}

const (
	// tooFar is an offset at which the shard refuses a write.
	tooFar = contents.MaxSize
	// large is the size of a write that does not merge.
	large = outbox.MaxMergedWrite + 1
)

// entry returns a buffered write, as package vfs would make it.
func (p *program) entry(f *file, off int64, length int) outbox.Write {
	w := outbox.Write{
		Maker: p.maker(), File: &f.File, Ino: f.ino, Off: off, Data: make([]byte, length), Buffered: true, Handle: f,
	}
	w.Delivered = func(res state.Result) {
		if res.Kind != errs.OK {
			p.ledger.WriteFailed(w.Job, f.ino, res.Kind)
		}
	}
	return w
}

func (p *program) post(w outbox.Write) (state.Call, error) {
	room, err := p.Outbox.Reserve(p.context(), w.File, w.Ino, p.id, len(w.Data))
	defer room.Release()
	if err != nil {
		return nil, err
	}
	return p.Outbox.Write(p.context(), w)
}

func (p *program) write(f *file, off int64, length int) state.Call {
	return must(p.post(p.entry(f, off, length)))
}

func (p *program) direct(op namespace.Op) (state.Call, error) {
	encoded := namespace.WithAuthor(op.Encode(), ids.Author{Node: p.ID})
	return p.Outbox.Submit(p.context(), outbox.Change{Maker: p.makerOf(op), Op: encoded})
}

func (p *program) step(op namespace.Op) (queued bool, _ error) {
	_, queued, err := p.WriteBack.Queue(p.Scope(), outbox.Step{Maker: p.makerOf(op), Op: op, Author: ids.Author{Node: p.ID}})
	return queued, err
}

func unlink(name string) namespace.Unlink { return namespace.Unlink{Parent: ids.RootIno, Name: name} }

func (w *world) exists(name string) bool {
	_, _, err := namespace.Lookup(must(w.Router.ReadLatest(w.Scope(), ids.Namespace)), ids.RootIno, name)
	return err == nil
}

func (w *world) outcome(call state.Call) errs.Kind {
	return errs.KindOf(state.FailureOf(call.Wait(w.T.Context())))
}

// later runs fn in a goroutine, and returns once that has ended or blocks.
func later[T any](fn func() T) <-chan T {
	result := make(chan T, 1)
	go func() { result <- fn() }()
	synctest.Wait()
	return result
}

// OX1: an open entry, a batch, a write and a direct operation take effect in the order of their calls.
func TestOrder(t *testing.T) {
	inBothFormats(t, func(w *world) {
		p, other := w.login(10), w.login(20)
		f := w.create("f")
		queueDir(w.Mount, ids.RootIno, "warm")
		drain(w.Mount)
		w.hold()
		p.write(f, 0, 1)
		open := p.write(f, 1, 1)
		if !must(other.step(creation(ids.RootIno, "queued", namespace.Directory))) {
			w.T.Fatal("a burst does not go on beside a write")
		}
		behind := p.write(f, 2, large)
		last := later(func() state.Call { return must(other.direct(unlink("f"))) })
		time.Sleep(100 * time.Millisecond)
		if w.exists("queued") || !w.exists("f") {
			w.T.Error("a change has overtaken a write")
		}
		w.release()
		removed := must((<-last).Wait(w.T.Context())).Timestamp
		dir, _, _ := namespace.Lookup(w.Applied(ids.Namespace), ids.RootIno, "queued")
		queued := must(namespace.Stat(w.Applied(ids.Namespace), dir))
		first, third := must(open.Wait(w.T.Context())).Timestamp, must(behind.Wait(w.T.Context())).Timestamp
		if int64(first) >= queued.Btime || queued.Btime >= int64(third) || third >= removed {
			w.T.Errorf("the changes have the timestamps %d, %d, %d and %d", first, queued.Btime, third, removed)
		}
	})
}

// OX2: no write follows a failed one into the file, whether it was sent, open or ready, and whoever made it.
func TestFailureStopsFile(t *testing.T) {
	inBothFormats(t, func(w *world) {
		p, other := w.login(10), w.login(20)
		f, g := w.create("f"), w.create("g")
		w.hold()
		failed := p.write(f, tooFar, large)
		doomed := []state.Call{p.write(f, 0, large), other.write(f, large, large)}
		page := p.entry(f, 0, 7)
		page.Page = true
		spared := []state.Call{w.login(30).write(g, 0, 1), must(p.post(page))}
		doomed = append(doomed, p.write(f, 3*large, 1))
		w.release()
		for i, call := range append(doomed, failed) {
			if kind := w.outcome(call); kind != errs.TooLarge {
				w.T.Errorf("write %d ends with %v", i, kind)
			}
		}
		if w.outcome(spared[0]) != errs.OK || w.outcome(spared[1]) != errs.OK || w.sizeOf(f) != 7 {
			w.T.Errorf("the file has %d bytes, or an independent write has failed", w.sizeOf(f))
		}
		if _, err := p.post(p.entry(f, 0, 9)); err == nil {
			w.T.Error("OX3: the job goes on without an error")
		}
		time.Sleep(losses.RefusalTime)
		if kind := w.outcome(p.write(f, 0, 9)); kind != errs.OK {
			w.T.Errorf("a write after the error ends with %v", kind)
		}
	})
}

// OX2: the gap has all writes that have merged into a failed entry.
func TestGapCoversMergedWrites(t *testing.T) {
	inWorld(t, dataformat.Conditions, func(w *world) {
		p, f := w.login(10), w.create("f")
		w.hold()
		p.write(f, tooFar, large)
		var gap outbox.Gap
		var last state.Call
		for _, off := range []int64{1000, 100, 2000} {
			merged := p.entry(f, off, 10)
			merged.Gap = &gap
			last = must(p.post(merged))
		}
		w.release()
		w.outcome(last)
		if from, to := gap.Range(); from != 100 || to != 2010 {
			w.T.Errorf("the gap is [%d, %d)", from, to)
		}
	})
}

// A disk that fills up while a line of a log is on its way does not lose that line. The next line is refused
// before it returns.
func TestSmallWriteSurvivesFullDisk(t *testing.T) {
	inBothFormats(t, func(w *world) {
		p, f := w.login(10), w.create("f")
		w.hold()
		line := p.write(f, 0, 80)
		w.Full.Store(true)
		w.release()
		if kind := w.outcome(line); kind != errs.OK {
			w.T.Errorf("the line ends with %v", kind)
		}
		if _, err := p.post(p.entry(f, 80, 80)); errs.KindOf(err) != errs.NoSpace {
			w.T.Errorf("the next line returns %v", err)
		}
		if w.Scarce.Store(true); w.Outbox.MayBuffer(f.ino, 80) { // the last group with space may fill up too
			w.T.Error("a line for a full group may return early")
		}
	})
}

// OX2 does not end pipelining: all writes take one round trip.
func TestWritesArePipelined(t *testing.T) {
	const delay = 10 * time.Millisecond
	inWorld(t, dataformat.Conditions, func(w *world) {
		p, f := w.login(10), w.create("f")
		w.cluster.Delay(w.ID, dataNode, delay)
		began := time.Now()
		for i := range int64(6) {
			p.write(f, i*large, large)
		}
		if must(0, f.Await(w.T.Context())); time.Since(began) >= 3*delay {
			w.T.Errorf("six writes have taken %v", time.Since(began))
		}
	})
}

// OX3: after a write that fails, its job changes nothing and no job removes anything, wherever the change meets the failure.
func TestFailureStopsJob(t *testing.T) {
	changes := map[string]func(p *program, g *file) error{
		"a write to another file": func(p *program, g *file) error {
			call, err := p.post(p.entry(g, 0, 1))
			if err != nil {
				return err
			}
			return state.FailureOf(call.Wait(p.context()))
		},
		"a direct removal": func(p *program, _ *file) error {
			call, err := p.direct(unlink("source"))
			if err != nil {
				return err
			}
			return state.FailureOf(call.Wait(p.context()))
		},
		"a queued removal": func(p *program, _ *file) error {
			_, err := p.step(unlink("source"))
			return err
		},
		"another job's removal": func(p *program, _ *file) error {
			call, err := p.login(30).direct(unlink("source"))
			if err != nil {
				return err
			}
			return state.FailureOf(call.Wait(p.context()))
		},
		"a queued creation": func(p *program, _ *file) error {
			_, err := p.step(creation(ids.RootIno, "marker", namespace.Directory))
			return err
		},
	}
	for name, change := range changes {
		for _, when := range []string{"while the write is under way", "after the failure"} {
			t.Run(name+" "+when, func(t *testing.T) {
				inBothFormats(t, func(w *world) {
					p := w.login(10)
					f, g := w.create("f"), w.create("source")
					queueDir(w.Mount, ids.RootIno, "warm")
					drain(w.Mount)
					w.hold()
					failed := p.write(f, tooFar, large)
					if strings.HasPrefix(when, "after") {
						w.release()
						w.outcome(failed)
					}
					result := later(func() error { return change(p, g) })
					time.Sleep(50 * time.Millisecond)
					w.release()
					err := <-result
					drain(w.Mount)
					if errs.KindOf(err) != errs.IO || !w.exists("source") || w.sizeOf(g) != 0 {
						w.T.Errorf("the change returns %v, or has taken effect", err)
					}
					mkdir := creation(ids.RootIno, "other", namespace.Directory)
					if kind := w.outcome(must(w.login(20).direct(mkdir))); kind != errs.OK {
						w.T.Errorf("the change of another job ends with %v", kind)
					}
				})
			})
		}
	}
}

// OX3: a step that has returned cannot fail. So behind the write of another process, only a harmless one is queued.
func TestStepsBehindWrite(t *testing.T) {
	mkdir := creation(ids.RootIno, "new", namespace.Directory)
	for name, test := range map[string]struct {
		op             namespace.Op
		session        uint32
		scarce, queued bool
	}{
		"a removal":                        {unlink("source"), 10, false, false},
		"a removal by another session":     {unlink("source"), 20, false, false},
		"a creation":                       {mkdir, 10, false, true},
		"a creation while space is scarce": {mkdir, 10, true, false},
		"the same by another session":      {mkdir, 20, true, true},
	} {
		inWorld(t, dataformat.Conditions, func(w *world) {
			f := w.create("f")
			w.create("source")
			queueDir(w.Mount, ids.RootIno, "warm")
			drain(w.Mount)
			w.Scarce.Store(test.scarce)
			w.hold()
			w.login(10).write(f, tooFar, large)
			if queued := must(w.login(test.session).sibling(11).step(test.op)); queued != test.queued {
				w.T.Errorf("%s: queued is %v", name, queued)
			}
			w.release()
			drain(w.Mount)
		})
	}
}

// A step waits only for the writes that have preceded its call, and not for another thread that keeps writing.
func TestStepPassesLaterWrites(t *testing.T) {
	inWorld(t, dataformat.Conditions, func(w *world) {
		p, log := w.login(10), w.create("log")
		queueDir(w.Mount, ids.RootIno, "warm")
		drain(w.Mount)
		w.cluster.Delay(w.ID, dataNode, 20*time.Millisecond)
		logger := later(func() bool {
			for i := range int64(100) {
				p.write(log, i, 1)
				time.Sleep(10 * time.Millisecond)
			}
			return true
		})
		must(p.step(creation(ids.RootIno, "d", namespace.Directory)))
		if len(logger) > 0 || w.Outbox.Checkpoint()() {
			w.T.Error("the step has waited until the other thread had stopped")
		}
		<-logger
	})
}

// OX6: no step is queued while a direct operation on the namespace waits for an open entry.
func TestNoStepBesideDirectOperation(t *testing.T) {
	inWorld(t, dataformat.Conditions, func(w *world) {
		p, f := w.login(10), w.create("f")
		queueDir(w.Mount, ids.RootIno, "warm")
		drain(w.Mount)
		w.hold()
		p.write(f, 0, 1)
		p.write(f, 1, 1)
		mkdir := creation(ids.RootIno, "x", namespace.Directory)
		var once sync.Once
		w.Router.SetObserver(group.Observer{Applied: w.OnApply, Acknowledged: func(ids.Subgroup, []byte) {
			once.Do(func() { // the open entry is entering the lane
				if must(w.login(20).step(mkdir)) {
					w.T.Error("the step is queued")
				}
			})
		}})
		op := namespace.WithAuthor(mkdir.Encode(), ids.Author{Node: w.ID})
		call := must(w.Outbox.Submit(w.T.Context(), outbox.Change{Op: op, NoWait: true}))
		w.release()
		w.outcome(call)
	})
}

// OX4: a checkpoint and a sync cover the entries that have not been sent, and their failures.
func TestNoteOutlastsEntry(t *testing.T) {
	inWorld(t, dataformat.Conditions, func(w *world) {
		p, f := w.login(10), w.create("f")
		must(0, w.Outbox.Sync(w.T.Context()))
		first := p.entry(f, tooFar, 1)
		first.First = true // so the entry stays open
		must(p.post(first))
		if w.Outbox.Checkpoint()() {
			w.T.Error("an open entry counts as durable")
		}
		must(0, w.Outbox.Sync(w.T.Context()))
		if w.ledger.Summary().Count != 1 {
			w.T.Error("the sync has succeeded before the failure was reported")
		}
	})
}

// OX5: writers wait before they have a place, so that other changes need not wait for them.
func TestWritersWaitForRoom(t *testing.T) {
	const writers, length = 24, 128 << 10
	inWorld(t, dataformat.Conditions, func(w *world) {
		var files []*file
		for i := range writers + 1 {
			files = append(files, w.create(strings.Repeat("f", i+1)))
		}
		w.hold()
		var placed atomic.Int32
		for _, f := range files[1:] {
			later(func() state.Call {
				defer placed.Add(1)
				return w.login(10).write(f, 0, length)
			})
		}
		if placed.Load() != 2 {
			w.T.Errorf("%d writes have a place", placed.Load())
		}
		if line := later(func() state.Call { return w.login(20).write(files[0], 0, 80) }); len(line) == 0 {
			w.T.Error("a small write waits behind the streams")
		}
		mkdir := must(w.login(30).direct(creation(ids.RootIno, "d", namespace.Directory)))
		w.cluster.Delay(w.ID, dataNode, 100*time.Millisecond)
		w.release()
		if w.outcome(mkdir) != errs.OK || placed.Load() == writers {
			w.T.Error("a direct operation has waited for all writers")
		}
		for placed.Load() < writers {
			time.Sleep(time.Second)
		}
	})
}

// Beside a stream, a series of small changes and the stream each keep a good part of their rates.
func TestStreamAndSeriesTakeTurns(t *testing.T) {
	const duration = time.Second
	run := func(streams, changes bool) (written, changed int64) {
		inWorld(t, dataformat.Conditions, func(w *world) {
			f := w.create("f")
			w.cluster.Delay(w.ID, dataNode, 20*time.Millisecond)
			w.cluster.Delay(w.ID, 1, time.Millisecond)
			end := time.Now().Add(duration)
			stream := later(func() (n int64) {
				for ; streams && time.Now().Before(end); n++ {
					w.login(10).write(f, 0, 256<<10)
					time.Sleep(2 * time.Millisecond)
				}
				return n
			})
			for ; changes && time.Now().Before(end); changed++ {
				w.outcome(must(w.login(20).direct(creation(ids.RootIno, changed, namespace.Directory))))
			}
			written = <-stream
		})
		return written, changed
	}
	streamAlone, _ := run(true, false)
	_, seriesAlone := run(false, true)
	// The series keeps from a tenth to a sixth of its rate, depending on the order in which the goroutines of
	// one instant run. Without turns it keeps a fiftieth.
	written, changed := run(true, true)
	if written < streamAlone/4 || changed < seriesAlone/20 {
		t.Errorf("%d of %d writes, and %d of %d changes", written, streamAlone, changed, seriesAlone)
	}
}

// OX1: a sync covers an entry that is still open.
func TestSyncCoversOpenEntry(t *testing.T) {
	inWorld(t, dataformat.Conditions, func(w *world) {
		p, f := w.login(10), w.create("f")
		w.cluster.Calm(dataNode)
		first := p.entry(f, 0, 5)
		first.First = true
		must(p.post(first))
		must(0, w.Outbox.Sync(w.T.Context()))
		if !w.Router.Checkpoint()() {
			w.T.Error("the write is not durable")
		}
	})
}

// Once the format allows it, the attributes record when a buffered write has returned. Deliver waits for the write.
func TestWriteRecordsItsReturn(t *testing.T) {
	inBothFormats(t, func(w *world) {
		p := w.login(1)
		f := w.create("f")
		for _, buffered := range []bool{true, false} {
			write := p.entry(f, 0, large)
			write.Author = ids.Author{Node: w.ID}
			write.Buffered = buffered
			call := must(p.post(write))
			if err := w.Outbox.Deliver(p.context()); err != nil || !call.Ready() {
				w.T.Fatalf("the write is not delivered: %v", err)
			}
			a, _ := contents.Stat(must(w.Router.ReadLatest(w.Scope(), ids.ShardOf(f.ino, leasetest.Shards))), f.ino)
			if want := buffered && w.Router.Format() >= dataformat.Conditions; (a.Returned != 0) != want {
				w.T.Errorf("a write with Buffered %v in format %d leaves %+v", buffered, w.Router.Format(), a)
			}
		}
	})
}
