package contents

import (
	"slices"
	"testing"

	"dfs/internal/index"
	"dfs/tests/rowspy"
)

// withinFootprint returns a writer that fails the test if an operation reads or writes a row outside of its
// footprint. The harness uses it for every operation, including those of random programs and of fuzzing.
func (h *harness) withinFootprint(w index.Writer, encoded []byte) index.Writer {
	op, err := Decode(encoded)
	if _, timed := h.t.(*testing.B); timed || err != nil {
		return w
	}
	f, before := op.Footprint(), h.r()
	named := f.Inodes()
	check := func(key []byte, ok bool) {
		if ok || Owner(key) == 0 {
			return
		}
		if _, prunes := op.(Prune); prunes && key[0] == tableUnattached {
			return
		}
		if IsExtentKey(key) {
			if _, garbage := before.Get(append([]byte{tableGarbage}, key[1:extentKeySize-8]...)); garbage {
				return
			}
		}
		h.t.Fatalf("%T%+v uses the row %q outside of its footprint %+v", op, op, key, f)
	}
	mayWrite := func(key, value []byte) bool {
		ino := Owner(key)
		hidden := slices.Contains(f.Hidden, ino)
		if ino == f.Written || key[0] != tableAttr || value == nil {
			return ino == f.Written || hidden
		}
		old, _ := Stat(before, ino)
		now, _ := DecodeAttr(value)
		same := now.Size == old.Size && now.Bytes == old.Bytes && now.Mtime == old.Mtime && now.Ctime == old.Ctime
		return slices.Contains(f.Attrs, ino) ||
			same && (slices.Contains(f.Accessed, ino) || hidden && now.Atime == old.Atime)
	}
	return rowspy.Writer{
		Writer:  w,
		OnRead:  func(key []byte) { check(key, slices.Contains(named, Owner(key))) },
		OnWrite: func(key, value []byte) { check(key, mayWrite(key, value)) },
	}
}

// Every kind of operation stays within its footprint, also those that random programs do not use.
func TestFootprints(t *testing.T) {
	for _, op := range ops {
		h := newHarness(t)
		h.must(Write{Ino: 2}, []byte("some bytes"))
		h.do(op, []byte("data"))
	}
}
