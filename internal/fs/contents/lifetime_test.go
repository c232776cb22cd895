package contents

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// sweep deletes the rows whose lifetimes have none of some ascending timestamps.
func (h *harness) sweep(retained []hlc.Timestamp) {
	lifetimes := NewLifetimes(h.x)
	sweep := h.x.Sweep(shard, func(v index.Version) bool {
		since, until := lifetimes.Of(shard, v)
		i, _ := slices.BinarySearch(retained, since)
		return i < len(retained) && retained[i] < until || until > h.now
	})
	for more := true; more; {
		var rows [][]byte
		rows, more = sweep.Next(7)
		tx := h.x.Begin()
		tx.DeleteRows(rows)
		if err := tx.Commit(); err != nil {
			h.t.Fatal(err)
		}
	}
}

// referenced returns the values of the bytes in the log that any row refers to.
func (h *harness) referenced() map[byte]bool {
	values := map[byte]bool{}
	err := References(h.x, shard, 0, func(e Extent) error {
		for _, value := range h.log[e.LSN][e.Off:][:e.Len] {
			values[value] = true
		}
		return nil
	})
	if err != nil {
		h.t.Fatal(err)
	}
	return values
}

// A lifetimeRun is a random history of two files, in which no two written bytes have the same value.
type lifetimeRun struct {
	*harness
	rng     *rand.Rand
	last    byte // the value that was written last
	files   map[ids.Ino][]byte
	named   map[ids.Ino]bool
	since   map[ids.Ino]hlc.Timestamp            // of the unlink, for the files that are not named
	moments map[hlc.Timestamp]map[ids.Ino][]byte // the named files at each retained timestamp
}

func (r *lifetimeRun) write(ino ids.Ino) {
	off := r.rng.IntN(20)
	data := make([]byte, min(1+r.rng.IntN(8), 255-int(r.last)))
	if len(data) == 0 {
		return
	}
	for i := range data {
		r.last++
		data[i] = r.last
	}
	if r.rng.IntN(3) == 0 {
		r.must(Write{Ino: ino, Off: int64(off)}, data)
	} else {
		chunk := r.open(ino, int64(len(data)+r.rng.IntN(2)), 0)
		r.must(Write{Ino: ino, Off: int64(off), Attached: r.store(ino, chunk, 0, string(data))}, nil)
	}
	file := append(bytes.Clone(r.files[ino]), make([]byte, max(0, off+len(data)-len(r.files[ino])))...)
	copy(file[off:], data)
	r.files[ino] = file
}

// empty truncates a file, and leaves its extents to Prune.
func (r *lifetimeRun) empty(ino ids.Ino) {
	for i := range int64(maxInlineDelete + 1) {
		r.must(Write{Ino: ino, Off: 100 + i}, []byte{0})
	}
	r.must(Truncate{Ino: ino}, nil)
	r.files[ino] = nil
}

func (r *lifetimeRun) drop(ino ids.Ino) {
	r.must(Unlinked{[]UnlinkedFile{{ino, r.since[ino]}}}, nil)
	r.must(Drop{Inos: []ids.Ino{ino}}, nil)
	delete(r.files, ino)
}

// collect does what a collector does, which asks the namespace about the files that are not dropped yet.
func (r *lifetimeRun) collect() {
	for HasGarbage(r.r()) {
		r.must(Prune{Limit: 30}, nil)
	}
	r.now += hlc.Timestamp(ChunkTerm)
	ranges := r.unattached()
	ranges = ranges[r.rng.IntN(len(ranges)+1):]
	op := r.withEndTimes(ranges)
	for i := range op.Ended {
		if ino := ranges[i].Ino; !r.named[ino] {
			op.Ended[i] = min(op.Ended[i], r.since[ino]+1)
		}
	}
	r.punch(op)
	r.must(ForgetRanges{ranges}, nil)
}

func (r *lifetimeRun) step() {
	inos := slices.Sorted(maps.Keys(r.files))
	ino := inos[r.rng.IntN(len(inos))]
	switch n := r.rng.IntN(20); {
	case n < 9:
		r.write(ino)
	case n < 10:
		r.empty(ino)
	case n < 11 && r.named[ino]:
		r.now++
		r.named[ino] = false
		r.since[ino] = r.now
		r.now++
	case n < 13 && !r.named[ino]:
		r.drop(ino)
		next := inos[len(inos)-1] + 1
		r.files[next] = nil
		r.named[next] = true
	case n < 15:
		r.collect()
	case n < 17:
		r.now++
		r.moments[r.now] = maps.Clone(r.files)
		maps.DeleteFunc(r.moments[r.now], func(ino ids.Ino, _ []byte) bool { return !r.named[ino] })
	case n < 18 && len(r.moments) > 0:
		delete(r.moments, r.retained()[r.rng.IntN(len(r.moments))])
	default:
		r.sweep(r.retained())
	}
}

func (r *lifetimeRun) retained() []hlc.Timestamp { return slices.Sorted(maps.Keys(r.moments)) }

// checkMoments reads all retained moments, and returns the values of the bytes that they show.
func (r *lifetimeRun) checkMoments() map[byte]bool {
	shown := map[byte]bool{}
	for at, files := range r.moments {
		for ino, want := range files {
			if got, err := r.readStriped(HistoricalReader(r.x, shard, at), ino); err != nil || !bytes.Equal(got, want) {
				r.t.Fatalf("O4: file %d at %d is %v, %v; want %v", ino, at, got, err, want)
			}
			for _, value := range want {
				shown[value] = true
			}
		}
	}
	return shown
}

// O4, O11: however late rows are deleted, the retained moments keep all bytes that they show, and no others. Every
// third run begins in a format without end times. Its moments keep their bytes too, but may keep more.
func TestLifetimes(t *testing.T) {
	for seed := range uint64(300) {
		r := lifetimeRun{
			harness: newHarness(t), rng: rand.New(rand.NewPCG(seed, 0)),
			files: map[ids.Ino][]byte{2: nil, 3: nil}, named: map[ids.Ino]bool{2: true, 3: true},
			since: map[ids.Ino]hlc.Timestamp{}, moments: map[hlc.Timestamp]map[ids.Ino][]byte{},
		}
		upgradeAt := 0
		if seed%3 == 0 {
			r.format = dataformat.Striping
			upgradeAt = 40
		}
		var upgraded hlc.Timestamp
		for i := range 100 {
			if i == upgradeAt {
				r.format = dataformat.EndTimes
				r.must(PunchChunks{}, nil)
				for len(r.unattached()) > 0 || HasGarbage(r.r()) {
					r.collect()
				}
				upgraded = r.now
			}
			r.step()
			r.checkMoments()
		}
		for ino := range r.files {
			if r.named[ino] {
				r.since[ino] = r.now
			}
			r.drop(ino)
		}
		r.harness.collect()
		r.check()
		maps.DeleteFunc(r.moments, func(at hlc.Timestamp, _ map[ids.Ino][]byte) bool { return at <= upgraded })
		r.sweep(r.retained())
		shown := r.checkMoments()
		for value := range r.referenced() {
			if value != 0 && !shown[value] {
				t.Fatalf("O11: seed %d: no moment shows the byte %d, but a row refers to it", seed, value)
			}
		}
		r.sweep(nil)
		r.x.HistoryKeys(shard, nil, nil, func(key []byte) bool {
			t.Fatalf("seed %d: the history of %q outlasts all moments", seed, key)
			return false
		})
	}
}

// A file that had no name reads as lost once it is dropped, because its extents may be gone.
func TestNamelessHistoryIsLost(t *testing.T) {
	h := newHarness(t)
	h.must(Write{Ino: 2}, []byte("named"))
	unlinked := h.now + 1
	h.must(Write{Ino: 2}, []byte("open"))
	open := h.now
	h.must(Unlinked{[]UnlinkedFile{{2, unlinked}}}, nil)
	if a, _ := Stat(HistoricalReader(h.x, shard, open), 2); a.Lost {
		t.Error("the file is lost before its Drop")
	}
	h.must(Drop{Inos: []ids.Ino{2}}, nil)
	for at, want := range map[hlc.Timestamp]bool{unlinked: false, unlinked + 1: true, open: true} {
		if a, _ := Stat(HistoricalReader(h.x, shard, at), 2); a.Lost != want {
			t.Errorf("at %d, Lost is %v", at, a.Lost)
		}
	}
}
