package nvm_test

import (
	"bytes"
	"math/rand/v2"
	"os"
	"strings"
	"testing"

	"dfs/nvm"
	"dfs/nvm/nvmtest"
)

func TestTraced(t *testing.T) {
	nvmtest.Run(t, func(*testing.T) nvm.Dir { return nvm.NewTraced() })
}

// N1, N2: in every possible crash state, completed writes are durable and each word of the write in
// progress is either old or new. Omitting any flush or fence breaks this.
func TestDAXOrder(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 1))
	tr := nvm.NewTraced()
	f, err := tr.Create("a", 4096)
	if err != nil {
		t.Fatal(err)
	}
	var done []int // length of the trace after each write
	state := make([]byte, 4096)
	states := [][]byte{bytes.Clone(state)}
	for _, w := range []struct{ off, n int }{
		{0, 64}, {3, 20}, {60, 10}, {128, 300}, {1, 2}, {1000, 0}, {1030, 700}, {100, 28}, {130, 1},
	} {
		p := make([]byte, w.n)
		for i := range p {
			p[i] = byte(1 + rng.IntN(255))
		}
		if err := f.WriteAt(int64(w.off), p[:w.n/3], p[w.n/3:]); err != nil {
			t.Fatal(err)
		}
		copy(state[w.off:], p)
		states = append(states, bytes.Clone(state))
		done = append(done, len(tr.Events()))
	}
	events := tr.Events()
	consistent := func(after, skip int) (good bool) {
		n := 0
		for n < len(done) && done[n] <= after {
			n++
		}
		old, next := states[n], states[min(n+1, len(states)-1)]
		good = true
		nvm.Choices(1000, rng, func(pick func(int) int) {
			mem := contents(t, tr.Crash(after, skip, pick))
			for i := 0; i < len(mem); i += 8 {
				w, oldWord, newWord := mem[i:i+8], old[i:i+8], next[i:i+8]
				if !bytes.Equal(w, oldWord) && !bytes.Equal(w, newWord) && !bytewiseMix(w, oldWord, newWord) {
					good = false
				}
			}
		})
		return good
	}
	for after := range len(events) + 1 {
		if !consistent(after, -1) {
			t.Fatalf("N1: crash after %d of %d events left neither old nor new data", after, len(events))
		}
	}
	for skip, e := range events {
		if e.Kind != nvm.Flushed && e.Kind != nvm.Fenced || skip > 0 && events[skip-1].Kind == nvm.Fenced {
			continue // not a flush or fence, or a fence with nothing to order
		}
		caught := false
		for _, after := range done {
			caught = caught || after > skip && !consistent(after, skip)
		}
		if !caught {
			t.Errorf("N1: omitting event %d (kind %+v) lost no data", skip, e.Kind)
		}
	}
}

// bytewiseMix reports whether each byte of w has its old or its new value. Two parts of one write
// may share a word, and they are stored separately.
func bytewiseMix(w, old, next []byte) bool {
	for i := range w {
		if w[i] != old[i] && w[i] != next[i] {
			return false
		}
	}
	return true
}

func contents(t *testing.T, d nvm.Dir) []byte {
	f, err := d.Open("a")
	if err != nil {
		t.Fatal(err)
	}
	p := make([]byte, 4096)
	if _, err := f.ReadAt(p, 0); err != nil {
		t.Fatal(err)
	}
	return p
}

// Choices tries each combination exactly once if there are fewer than the limit.
func TestChoices(t *testing.T) {
	seen := map[[3]int]int{}
	nvm.Choices(100, rand.New(rand.NewPCG(1, 2)), func(pick func(int) int) {
		a := [3]int{pick(3)}
		if a[0] > 0 {
			a[1], a[2] = pick(2), pick(4)
		}
		seen[a]++
	})
	if len(seen) != 1+2*2*4 {
		t.Errorf("tried %d combinations, want 17", len(seen))
	}
	for a, n := range seen {
		if n != 1 {
			t.Errorf("%v was tried %d times", a, n)
		}
	}
}

// The directory that OpenBest returns passes the conformance suite. If DFS_DAX is set, as in "make
// lab", it names a directory that must support DAX. Otherwise OpenBest may fall back to files, but
// must give a reason.
func TestBest(t *testing.T) {
	open := func(t *testing.T) (nvm.Dir, string) {
		dir, err := os.MkdirTemp(os.Getenv("DFS_DAX"), "best-")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = os.RemoveAll(dir) })
		d, mode, err := nvm.OpenBest(dir)
		if err != nil {
			t.Fatal(err)
		}
		if l, err := d.List(); err != nil || len(l) > 0 {
			t.Fatalf("probe file was not removed: %v, %v", l, err)
		}
		return d, mode
	}
	_, mode := open(t)
	t.Log("nvm:", mode)
	if os.Getenv("DFS_DAX") != "" && mode != "dax" || !strings.HasPrefix(mode, "file (") && mode != "dax" {
		t.Fatalf("unexpected mode %q", mode)
	}
	nvmtest.Run(t, func(t *testing.T) nvm.Dir { d, _ := open(t); return d })
}

func BenchmarkDAXAppend(b *testing.B) {
	d, mode, err := nvm.OpenBest(b.TempDir())
	if dir := os.Getenv("DFS_DAX"); dir != "" {
		d, mode, err = nvm.OpenBest(dir)
	}
	if err != nil {
		b.Fatal(err)
	}
	b.Log("nvm:", mode)
	_ = d.Remove("bench")
	f, err := d.Create("bench", 1<<20)
	if err != nil {
		b.Fatal(err)
	}
	p := make([]byte, 4096)
	b.SetBytes(int64(len(p)))
	for i := 0; b.Loop(); i++ {
		if err := f.WriteAt(int64(i%256)*4096, p); err != nil {
			b.Fatal(err)
		}
		if err := f.Persist(); err != nil {
			b.Fatal(err)
		}
	}
	_ = f.Close()
	_ = d.Remove("bench")
}
