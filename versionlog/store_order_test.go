package versionlog

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"dfs/nvm"
	"dfs/versionlog/record"
)

// traced is a trace of a log's stores to persistent memory, with the guarantees in force after each
// event.
type traced struct {
	dir       *nvm.Traced
	sizes     []int
	attempted []int // per event, the records passed to Append so far
	synced    []int // per event, the records covered by a Sync so far
}

// traceLog appends a few records across a segment boundary.
func traceLog(t *testing.T) *traced {
	w := &traced{dir: nvm.NewTraced(), sizes: []int{0, 0, 100, 5000, 0, 40_000, 30_000, 70, 1}}
	attempted, synced := 0, 0
	upTo := func() {
		for n := len(w.dir.Events()); len(w.attempted) <= n; {
			w.attempted, w.synced = append(w.attempted, attempted), append(w.synced, synced)
		}
	}
	l := open(t, w.dir)
	for i := 1; i < len(w.sizes); {
		var batch []record.Record
		for n := 1 + i%2; n > 0 && i < len(w.sizes); n-- {
			batch = append(batch, rec(i, w.sizes[i]))
			i++
		}
		upTo()
		attempted = i - 1
		l.mustAppend(t, batch...)
		upTo()
		w.attempted[len(w.attempted)-1] = attempted
		if i%3 != 0 || i == len(w.sizes) {
			l.mustSync(t)
			upTo()
			synced = i - 1
			w.synced[len(w.synced)-1] = synced
		}
	}
	if err := l.reader.close(); err != nil {
		t.Fatal(err)
	}
	upTo()
	return w
}

// recovered simulates a power failure and reports whether the recovered log meets the guarantees.
func (w *traced) recovered(after, skip int, pick func(int) int) bool {
	l, err := Open(Config{Dir: w.dir.Crash(after, skip, pick), SegmentSize: testSize})
	if err != nil {
		return false
	}
	defer l.Close()
	n := 0
	err = l.Scan(0, func(_ LSN, r record.Record) error { // verifies checksums
		n++
		if string(r.Op()) != fmt.Sprintf("operation %d", n) || !bytes.Equal(r.Data(), pattern(n, w.sizes[n])) {
			return errors.New("wrong record")
		}
		return nil
	})
	return err == nil && n >= w.synced[after] && n <= w.attempted[after]
}

// L1: however persistent memory reorders unfenced stores, recovery yields a prefix with all synced
// records. Omitting any flush or fence of a segment breaks this.
func TestStoreOrder(t *testing.T) {
	t.Parallel() // slow
	w := traceLog(t)
	events := w.dir.Events()
	limit := 1000
	if testing.Short() {
		limit = 20
	}
	rng := rand.New(rand.NewPCG(5, 5))
	tried := 0
	for after := range len(events) + 1 {
		nvm.Choices(limit, rng, func(pick func(int) int) {
			tried++
			if !w.recovered(after, -1, pick) {
				t.Fatalf("L1: after %d of %d steps", after, len(events))
			}
		})
	}
	t.Logf("%d states of %d steps", tried, len(events))
	for skip, e := range events {
		if e.Kind != nvm.Flushed && e.Kind != nvm.Fenced || !w.isRequired(skip) {
			continue
		}
		caught := false
		for after := skip + 1; after <= len(events) && !caught; after++ {
			nvm.Choices(8, rng, func(pick func(int) int) { caught = caught || !w.recovered(after, skip, pick) })
		}
		if !caught {
			t.Errorf("L1: omitting step %d of %d (%s) had no effect", skip, len(events), e.Name)
		}
	}
}

// isRequired reports whether durability depends on a step. The steps of Open protect no record yet,
// and the watermark is only a hint.
func (w *traced) isRequired(step int) bool {
	e := w.dir.Events()
	before := step - 1 // the event that the fence orders
	for before > 0 && e[before].Kind == nvm.Fenced {
		before--
	}
	return w.attempted[step] > 0 && e[before].Name != watermarkName && e[step].Name != watermarkName
}
