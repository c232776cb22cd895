package maintenance

import (
	"testing"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/group"
)

// capture captures the present state of a file's group, as a backup does.
func (f file) capture() *group.Capture {
	c, err := f.Replica(f.group).Capture(0, hlc.FromTime(time.Now().Add(time.Millisecond)), func(ids.Subgroup, []byte) bool { return false })
	f.must(err)
	f.pass(2 * time.Millisecond)
	return c
}

// MT6: a capture keeps expired history until it ends or the disk is low, and keeps nothing that comes after it.
func TestCaptureKeepsItsHistory(t *testing.T) {
	for _, g := range bothGroups {
		for _, low := range []bool{false, true} {
			simulate(t, func(w *world) {
				w.keepAll(5 * time.Second)
				f := w.file(ids.RootIno, g)
				at := f.write("captured")
				c := f.capture()
				f.write("later")
				f.write("current")
				w.pass(2 * minErasurePeriod)
				f.expectVersion(at, "captured")
				f.expectStored(false, "later")

				if w.nodes[g].lowOnSpace.Store(low); !low {
					c.Close()
				}
				w.pass(2 * minErasurePeriod)
				if f.expectStored(false, "captured"); (c.Err() != nil) != low {
					w.Errorf("with a low disk %v, the capture has the error %v", low, c.Err())
				}
			})
		}
	}
}

// MT5, MT6.
func TestPurgeBreaksCapture(t *testing.T) {
	for _, g := range bothGroups {
		simulate(t, func(w *world) {
			f := w.file(ids.RootIno, g)
			f.write("secret")
			c := f.capture()
			f.write("current")
			f.purge()
			f.awaitErased()
			if f.expectStored(false, "secret"); c.Err() == nil {
				w.Error("the capture does not know that it has lost data")
			}
		})
	}
}

// A new cluster can receive a backup however long it has waited.
func TestUnusedNamespaceIsNotThinned(t *testing.T) {
	simulate(t, func(w *world) {
		w.keepAll(time.Second)
		if w.pass(time.Minute); !namespace.IsUnused(w.names()) {
			w.Error("the namespace counts as used")
		}
	})
}
