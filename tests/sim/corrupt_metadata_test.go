package sim

import (
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// W11: corrupt record metadata hides its operation and the following ones from a scan. It is
// repaired from a peer when a read or another node's catch-up encounters it.
func TestCorruptMetadata(t *testing.T) {
	defer fatalOnFailure(t)
	w := quietWorld(1)
	bad, other, away := w.machines[0], w.machines[1], w.machines[2]
	for _, m := range w.machines {
		m.start()
	}
	w.quiet = true
	var lsns []versionlog.LSN
	write := func() {
		for i := range int64(4) {
			newClient(other, 99).submit(1, contents.Write{Ino: 2, Off: 8 * i}.Encode(), []byte("precious"), true)
		}
		w.runUntil(w.now()+2*suspectAfter, nil)
		bad.flushIndex()
		lsns = nil
		if err := bad.log.ScanMetadata(0, func(lsn versionlog.LSN, r record.Record) error {
			if r.DataLen() > 0 {
				lsns = append(lsns, lsn)
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	damage := func(lsn versionlog.LSN) {
		f := flip{lsn: lsn, size: 8, file: "segment-0000000000", off: int64(lsn) + 8, bits: 1, inMetadata: true}
		f.good = bad.disk.FlipBits(f.file, f.off, f.bits) ^ f.bits
		bad.rot = append(bad.rot, f)
	}
	write()
	away.crash(false)
	write()
	damage(lsns[len(lsns)-2])
	other.crash(false) // the only catch-up source now needs a repair itself
	away.start()
	w.runUntil(w.now()+time.Second, nil)
	other.start()
	w.finish("a full view despite corrupt metadata")
	if bad.hasCorruptMetadata() {
		t.Error("metadata that a peer needed is still corrupt")
	}
	damage(lsns[1])
	w.scrub()
}
