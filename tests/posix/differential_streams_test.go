package posix

import (
	"bytes"
	"cmp"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// This file has the parts of TestDifferentialFailures in which a fault begins while a program is writing.

// loseWrites makes writes fail after they have returned. The descriptor then refuses writes beyond the end
// of the file, which must change nothing.
func (c frailCluster) loseWrites(t *testing.T, rng *rand.Rand, name string, f fault) {
	var w *doomedWrite
	attempts := 0
	waitFor(t, 2*time.Minute, func() bool {
		attempts++
		w = c.create(t, fmt.Sprint(name, "-", attempts), 0, nil)
		return c.streamDuring(t, rng, w, f)
	}, func() string { return "no write has failed after it had returned" })
	c.openElsewhere(t, w)
	// The mount refuses a size within the gap in any case. So the file must end beyond the gap.
	position := w.writer.do(request{Op: "seek", FD: w.call.FD, B: unix.SEEK_CUR}).N
	w.before = append(w.before, make([]byte, int(position)+piece-len(w.before))...)
	extendElsewhere(t, rng, w)
	w.writer.do(request{Op: "setfl", FD: w.call.FD, A: unix.O_DIRECT})
	for _, way := range failingWays {
		w.writer.do(request{Op: "fstat", FD: w.call.FD})
		appendElsewhere(t, rng, w)
		got := w.writeBeyondEnd(way)
		if got.Errno != unix.EIO {
			t.Fatalf("a write by %s behind lost writes returns %s", way, summary(got))
		}
	}
	c.check(t, w, reply{})
}

func (w *doomedWrite) writeBeyondEnd(way string) reply {
	return w.writer.do(request{Op: "put", FD: w.call.FD, Way: way, A: 1 << 40, Data: []byte("text")})
}

// streamDuring writes a file from its start until a fault stops that. The file must then be a prefix of the
// writes. lost is false if all writes that have returned have succeeded, as when the mount has buffered none.
func (c frailCluster) streamDuring(t *testing.T, rng *rand.Rand, w *doomedWrite, f fault) (lost bool) {
	block := someText(rng, piece/4+1)
	blocks := 0
	write := func() reply {
		blocks++
		return w.writer.do(request{Op: "write", FD: w.call.FD, Data: block})
	}
	last := write()
	end := f.begin(t)
	for last.N == int64(len(block)) {
		last = write()
	}
	end()
	synced := w.writer.do(request{Op: "fsync", FD: w.call.FD})
	if last.Errno != 0 && last.Errno != f.errno { // a short count hides the error
		t.Errorf("the last write returns %s", summary(last))
	}
	w.before = c.read(t, "client1", w.path)
	if same := commonPrefix(w.before, bytes.Repeat(block, blocks)); same < len(w.before) {
		t.Fatalf("%s has %d bytes, which differ from the writes at %d", w.path, len(w.before), same)
	}
	returned := (blocks-1)*len(block) + int(max(last.N, 0))
	if len(w.before) < returned && synced.Errno == 0 {
		t.Fatalf("%s has %d of %d bytes, but fsync has succeeded", w.path, len(w.before), returned)
	}
	// After an outage, the lost writes may be in the file all the same.
	return len(w.before) < returned || synced.Errno != 0 && w.writeBeyondEnd("plain").Errno != 0
}

// Each slot of a file has a writer of its own. A slot is too large for the disk's reserve.
const slots, slotSize = 16, 64 << 10

// overwriteDuring makes concurrent writes on one descriptor fail. Each must get its own result.
func (c frailCluster) overwriteDuring(t *testing.T, _ *rand.Rand, name string, f fault) {
	w := c.create(t, name, unix.O_DIRECT, make([]byte, slots*slotSize))
	c.openElsewhere(t, w)
	result := w.writer.begin(request{Op: "overwrite", FD: w.call.FD})
	waitFor(t, time.Minute, func() bool { return len(result) > 0 || c.read(t, "client1", name)[0] != 0 },
		func() string { return "the writes do not begin" })
	end := f.begin(t)
	last := <-result
	end()
	if last.Errno != f.errno {
		t.Fatalf("the writes end with %s", summary(last))
	}
	text := c.read(t, "client1", name)
	if len(text) != slots*slotSize {
		t.Fatalf("the file has %d bytes, want %d", len(text), slots*slotSize)
	}
	for slot, value := range last.Data {
		// The write that has failed may have left its first bytes.
		rest := bytes.TrimLeft(text[slot*slotSize:][:slotSize], string([]byte{nextValue(value)}))
		if other := bytes.TrimLeft(rest, string([]byte{value})); len(other) > 0 {
			t.Errorf("slot %d has the value %d, but the last write that has succeeded had %d", slot, other[0], value)
		}
	}
}

// nextValue returns an ASCII character other than 0.
func nextValue(value byte) byte { return value%127 + 1 }

// overwriteSlots fills all slots of FD at once, through AIO and io_uring, with one value after the other
// until a write fails. Data has the last value that has succeeded for each slot.
func overwriteSlots(r *request, out *reply) error {
	out.Data = make([]byte, slots)
	failures := make([]error, slots)
	var writers sync.WaitGroup
	for slot := range slots {
		write := throughAIO(sync.OnceValues(newAIOContext), aioWrite)
		if slot%2 == 1 {
			write = throughRing(sync.OnceValues(func() (*uring, error) { return newUring(0) }), uringWrite, 0)
		}
		writers.Go(func() {
			for {
				value := nextValue(out.Data[slot])
				n, err := write(r.FD, bytes.Repeat([]byte{value}, slotSize), int64(slot*slotSize), 0)
				if n < slotSize {
					failures[slot] = err
					return
				}
				out.Data[slot] = value
			}
		})
	}
	writers.Wait()
	return cmp.Or(failures...)
}
