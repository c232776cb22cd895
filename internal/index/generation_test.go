package index

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"dfs/internal/leaf/hlc"
)

// member returns a key of the family with the given number.
func member(number uint64, name string) []byte {
	return append(binary.BigEndian.AppendUint64([]byte{Listed}, number), name...)
}

func listing(r Reader, from, to []byte) (all []string) {
	r.Scan(from, to, func(k, v []byte) bool {
		all = append(all, string(k)+"="+string(v))
		return true
	})
	return all
}

func mustCommit(t *testing.T, tx *Tx) {
	t.Helper()
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
}

// familyModel makes random changes to two adjacent families, and compares scans with a model.
type familyModel struct {
	t       *testing.T
	x       *Index
	m       model
	rng     *rand.Rand
	now     hlc.Timestamp
	k       retention
	covered int // scans that a generation answered
}

func (f *familyModel) key() []byte { return member(255+f.rng.Uint64N(2), string(randomKey(f.rng))) }

// write adds changes to tx, of which the given percentage are deletions.
func (f *familyModel) write(tx *Tx, deletions int) {
	for range 1 + f.rng.IntN(1<<f.rng.IntN(6)) {
		f.now += hlc.Timestamp(f.rng.IntN(2))
		v := version{at: f.now, deleted: true}
		if f.rng.IntN(100) >= deletions {
			v = version{at: f.now, value: fmt.Sprint(f.rng.IntN(1000))[1:]} // sometimes empty
		}
		f.m.write(tx.Writer(1, f.now), 1, f.key(), v)
	}
}

func (f *familyModel) check() {
	f.t.Helper()
	at := f.k.from + hlc.Timestamp(f.rng.Int64N(int64(f.now-f.k.from)+1))
	if n := f.rng.IntN(3); n == 0 {
		at = hlc.Latest
	} else if n == 1 && len(f.k.cuts) > 0 {
		at = f.k.cuts[f.rng.IntN(len(f.k.cuts))]
	}
	number := 255 + f.rng.Uint64N(2)
	from, to := member(number, ""), member(number+1, "")
	if f.rng.IntN(3) == 0 {
		from = f.key()
	}
	if f.rng.IntN(3) == 0 {
		to = f.key()
	}
	r := f.x.At(1, at).(*reader)
	if got, want := listing(r, from, to), f.m.list(1, from, to, at); !slices.Equal(got, want) {
		f.t.Fatalf("X10: scan %q to %q at %d:\n got %q\nwant %q", from, to, at, got, want)
	}
	if r.scanGeneration(from, to, func(_, _ []byte) bool { return false }) {
		f.covered++
	}
}

// sweep collects garbage in batches, between and within transactions that write.
func (f *familyModel) sweep(deletions int) {
	f.now++
	f.k.advance(f.rng, f.now)
	for s, more := f.x.Sweep(1, anyKey(f.k.retained)), true; more; {
		var rows [][]byte
		rows, more = s.Next(1 + f.rng.IntN(400))
		f.now++
		tx := f.x.Begin()
		tx.DeleteRows(rows)
		f.write(tx, deletions)
		mustCommit(f.t, tx)
		f.check()
	}
}

// X10: scans match the model while families grow and shrink, with sweeps, restarts, discarded
// transactions and generations that lose their heads.
func TestGenerations(t *testing.T) {
	stores(t, func(t *testing.T, kv KV) {
		f := &familyModel{t: t, x: New(kv, Config{}), m: make(model), rng: rand.New(rand.NewPCG(7, 8)), now: 100}
		for i := range 800 {
			deletions := []int{10, 95, 50, 100}[i/100%4]
			tx := f.x.Begin()
			f.write(tx, deletions)
			mustCommit(t, tx)
			f.check()
			switch n := f.rng.IntN(150); {
			case n < 3 && i > 400:
				f.sweep(deletions)
			case n < 6:
				f.x = New(kv, Config{})
			case n < 9:
				tx := f.x.Begin()
				tx.Writer(1, f.now).Put(f.key(), []byte("discarded"))
				tx.Discard()
			case n < 10:
				tx := f.x.Begin()
				family, _ := familyOf(1, f.key())
				tx.dropGenerations(family)
				tx.dropped = slices.DeleteFunc(tx.dropped, func([]byte) bool { return f.rng.IntN(2) == 0 })
				mustCommit(t, tx)
			}
		}
		if f.covered < 300 {
			t.Errorf("generations answered only %d scans", f.covered)
		}
		if err := f.x.Close(); err != nil {
			t.Fatal(err)
		}
	})
}

// churned returns an index in which 1,000 keys have passed through family 1, at timestamps up to 1001.
func churned(t *testing.T) (*Index, *Mem) {
	kv := NewMem()
	x := New(kv, Config{})
	for i := range 1001 {
		tx := x.Begin()
		w := tx.Writer(1, hlc.Timestamp(i+1))
		w.Delete(member(1, fmt.Sprint(i-1)))
		if i < 1000 {
			w.Put(member(1, fmt.Sprint(i)), nil)
		}
		mustCommit(t, tx)
	}
	if !x.any([]byte{tableGeneration}, []byte{tableGeneration + 1}) {
		t.Fatal("no generation")
	}
	return x, kv
}

// X8: nothing remains of a family without keys once its history has expired.
func TestSweepRemovesGenerations(t *testing.T) {
	x, kv := churned(t)
	k := retention{from: 2000}
	for s, more := x.Sweep(1, anyKey(k.retained)), true; more; {
		var rows [][]byte
		rows, more = s.Next(50)
		deleteRows(t, x, rows)
	}
	if kv.Len() != 1 {
		t.Errorf("%d rows remain besides the newest timestamp", kv.Len()-1)
	}
}

// X11: a sweep leaves the generation of a retained timestamp, and no other that has ended.
func TestSweepKeepsGenerations(t *testing.T) {
	x, _ := churned(t)
	k := retention{from: 2000, cuts: []hlc.Timestamp{500}}
	for s, more := x.Sweep(1, anyKey(k.retained)), true; more; {
		var rows [][]byte
		rows, more = s.Next(50)
		deleteRows(t, x, rows)
	}
	for at, want := range map[hlc.Timestamp]bool{200: false, 500: true, 800: false} {
		r := x.At(1, at).(*reader)
		if got := r.scanGeneration(member(1, ""), member(2, ""), func(_, _ []byte) bool { return true }); got != want {
			t.Errorf("generation at %d: %v, want %v", at, got, want)
		}
	}
}

// X10: generations do not outlive a change to the past.
func TestGenerationsOfRewrittenHistory(t *testing.T) {
	x, _ := churned(t)
	tx := x.Begin()
	tx.Backdated(1, 2000, 500).Put(member(1, "imported"), nil)
	mustCommit(t, tx)
	if got := listing(x.At(1, 600), member(1, ""), member(2, "")); len(got) != 2 {
		t.Errorf("after an import: %q", got)
	}

	x, kv := churned(t)
	for more := true; more; {
		tx := x.Begin()
		more = tx.Clear(1, 2000, 100)
		mustCommit(t, tx)
	}
	if kv.Len() != 1 {
		t.Errorf("%d rows remain after Clear", kv.Len()-1)
	}
}

// countingKV counts the rows that iterators visit, including the tombstones that Pebble skips.
type countingKV struct {
	*pebbleKV
	visited int
}

type countingIter struct {
	pebbleIter
	kv *countingKV
}

func (kv *countingKV) Iter(from, to []byte) (Iter, error) {
	it, err := kv.pebbleKV.Iter(from, to)
	if err != nil {
		return nil, err
	}
	return countingIter{it.(pebbleIter), kv}, nil
}

func (i countingIter) Close() error {
	i.kv.visited += int(i.Stats().InternalStats.PointCount)
	return i.pebbleIter.Close()
}

// X11: after a restart, the first scan at any timestamp visits rows in proportion to its result,
// however many keys passed through the family before and after. No commit visits many rows either.
func TestScanCostIgnoresOtherTimes(t *testing.T) {
	const keys, perTx = 6000, 8
	for _, c := range []struct {
		name   string
		random bool
		window int // keys that exist at a time
	}{{"queue", false, 3}, {"random", true, 3}, {"filled and emptied", false, keys}, {"random and wide", true, 500}} {
		t.Run(c.name, func(t *testing.T) {
			store, err := OpenPebble("index", PebbleConfig{FS: vfs.NewMem()})
			if err != nil {
				t.Fatal(err)
			}
			defer store.Close()
			kv := &countingKV{pebbleKV: store.disk}
			key := func(i int) []byte {
				if c.random {
					i = int(uint32(i) * 2654435761)
				}
				return member(1, fmt.Sprintf("%010d", i))
			}
			x, count, counts := New(kv, Config{}), 0, []int{0}
			for first := 0; first < keys+c.window; first += perTx {
				tx := x.Begin()
				w := tx.Writer(1, hlc.Timestamp(len(counts)))
				for i := first; i < first+perTx; i++ {
					if i < keys {
						w.Add(key(i), nil)
						count++
					}
					if old := i - c.window; old >= 0 && old < keys && old%1000 != 999 { // a few survive
						w.Delete(key(old))
						count--
					}
				}
				kv.visited = 0
				mustCommit(t, tx)
				// Pebble also visits the earlier values of a head, one for each commit.
				if kv.visited > 4*copyRate*2*perTx+keys/perTx {
					t.Fatalf("X11: commit %d visited %d rows", len(counts), kv.visited)
				}
				counts = append(counts, count)
			}
			if err := kv.Flush(); err != nil {
				t.Fatal(err)
			}
			x = New(kv, Config{})
			for at := len(counts) - 1; at >= 0; at -= 1 + at/16 {
				kv.visited = 0
				got := listing(x.At(1, hlc.Timestamp(at)), member(1, ""), member(2, ""))
				if len(got) != counts[at] || kv.visited > 3*minRows+2*rowsPerKey*len(got) {
					t.Errorf("X11: at %d: visited %d rows for %d of %d keys", at, kv.visited, len(got), counts[at])
				}
			}
		})
	}
}

func FuzzDecodeGeneration(f *testing.F) {
	head := family{}.head(5)
	f.Add(head, (&generation{from: 1, until: 2, rows: 3, pending: []byte("key")}).encode())
	f.Fuzz(func(t *testing.T, key, value []byte) {
		if g := decodeGeneration(key, value); g != nil && !bytes.Equal(g.encode(), value) {
			t.Errorf("%x was encoded as %x", value, g.encode())
		}
	})
}
