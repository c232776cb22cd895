package shards

import (
	"encoding/binary"
	"testing"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/nvm/nvmtest"
	"dfs/versionlog"
)

// What a peer sends as its state is refused if it cannot be that.
func FuzzState(f *testing.F) {
	for kind := range byte(pieceFailed + 2) {
		f.Add(kind, []byte{1, 'k', 1, 'v', 0, 0})
		f.Add(kind, make([]byte, 8))
		f.Add(kind, make([]byte, segmentHead+8))
	}
	n := &Node{}
	n.cfg.NewCopy = func() (Copy, error) {
		return Copy{Log: versionlog.NewImport(nvmtest.NewCrashableDir()), Index: index.NewMem()}, nil
	}
	f.Fuzz(func(t *testing.T, kind byte, b []byte) {
		c := &copying{}
		err := c.take(n, kind, b)
		if k := errs.KindOf(err); err != nil && k != errs.Corrupt && (k != errs.Unavailable || kind != pieceFailed) {
			t.Fatalf("error without its kind: %v", err)
		}
		c.giveUp()
	})
}

// place is where an index comes; it counts those that are not closed.
type place struct {
	index.KV
	open *int
}

func (p *place) Close() error { *p.open--; return p.KV.Close() }

// A transfer does not begin while the one before, which was given up, is still at its last piece: both have the same place.
func TestOneCopyAtATime(t *testing.T) {
	n, f, _ := fetcher(t)
	open := 0
	n.cfg.NewCopy = func() (Copy, error) {
		if open++; open > 1 {
			t.Error("a second transfer makes room for itself where the first one is")
		}
		return Copy{Log: versionlog.NewImport(nvmtest.NewCrashableDir()), Index: &place{index.NewMem(), &open}}, nil
	}
	var works []func()
	n.cfg.Work = func(fn func()) { works = append(works, fn) }
	work := func(i int) {
		fn := works[i]
		works = append(works[:i], works[i+1:]...)
		fn()
		n.Step()
	}
	come := func(from ids.NodeID) {
		t.Helper()
		if c := n.copying; c != nil && c.from == from {
			msg := binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, c.number), c.piece)
			if err := n.onState(from, append(msg, pieceRows, 1, 'k', 1, 'v')); err != nil {
				t.Fatal(err)
			}
		}
	}
	n.replyNothing(t, 2, replyCopy)
	come(2)
	work(0)
	come(2) // this takes a while
	n.Events().Down(2, errs.Unavailable)
	n.Step()
	n.replyNothing(t, 3, replyCopy)
	come(3)
	for len(works) > 0 {
		work(len(works) - 1)
	}
	asked := f.count
	if n.copying == nil {
		n.replyNothing(t, 3, replyCopy)
	}
	come(3)
	if len(works) != 1 || asked < 3 {
		t.Fatalf("%d pieces of the next transfer came; the log was asked for %d times", len(works), asked)
	}
	work(0)
	come(3)
	n.giveUpCopy()
	if works = nil; open != 1 {
		t.Fatalf("%d places are open", open)
	}
	if n.endTransfers(); open != 0 {
		t.Error("the place of a transfer that was given up last stays open")
	}
}

// watchedRows counts the iterators of an index that are not closed.
type watchedRows struct {
	index.KV
	open int
}

type watchedIter struct {
	index.Iter
	of *watchedRows
}

func (w *watchedRows) Iter(from, to []byte) (index.Iter, error) {
	w.open++
	it, err := w.KV.Iter(from, to)
	return &watchedIter{it, w}, err
}

func (i *watchedIter) Close() error { i.of.open--; return i.Iter.Close() }

// What a transfer looks at is closed before the index is, also when its link broke in the last moment: what is to be done beside
// the steps and has not begun when the node stops is not done.
func TestTransferEndsWithTheNode(t *testing.T) {
	n, _ := alone(t, &silentFabric{}, 2)
	rows := &watchedRows{KV: index.NewMem()}
	n.cfg.Index = index.New(rows, index.Config{})
	it, err := n.cfg.Index.Rows()
	if before := rows.open; err != nil || before != 1 {
		t.Fatalf("%d iterators are open, %v", before, err)
	}
	n.sending[2] = &sending{rows: it}
	n.cfg.Work = func(func()) {}
	n.Events().Down(2, errs.Unavailable)
	n.Step()
	if n.endTransfers(); rows.open != 0 {
		t.Errorf("%d iterators are open after the end", rows.open)
	}
}

// A source that is given up while the link to it lasts keeps nothing open for the transfer, and leaves out records again.
func TestSourceIsToldOfTheEnd(t *testing.T) {
	to := &silentFabric{}
	n, _ := alone(t, to, 3)
	source, _ := alone(t, &silentFabric{}, 3)
	rows := &watchedRows{KV: index.NewMem()}
	source.cfg.Index = index.New(rows, index.Config{})
	n.cfg.NewCopy = func() (Copy, error) { return Copy{}, errs.New(errs.NoSpace, "no room") }
	hear := func() {
		t.Helper()
		for _, msg := range to.sent {
			if err := source.onStateWanted(1, msg[firstByte:]); err != nil {
				t.Fatal(err)
			}
		}
		to.sent = nil
	}
	work := source.cfg.Work
	source.cfg.Work = func(func()) {} // a log in memory has no files to send
	n.startCopy(2)
	hear()
	source.cfg.Work = work
	it, err := source.cfg.Index.Rows()
	if err != nil || source.exports.Load() != 1 {
		t.Fatalf("%d transfers are under way, %v", source.exports.Load(), err)
	}
	source.sending[1].rows = it
	c := n.copying
	msg := binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(nil, c.number), c.piece)
	if err := n.onState(2, append(msg, pieceRows)); err != nil {
		t.Fatal(err)
	}
	n.Step()
	if hear(); n.copying != nil || source.exports.Load() != 0 || rows.open != 0 {
		t.Errorf("after the end %d transfers are under way, and %d iterators are open", source.exports.Load(), rows.open)
	}
}
