package sim

import (
	"testing"
	"time"

	"dfs/internal/objects"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// W11: a damaged head hides an operation, and what is behind it from whoever looks for that. It is written again, as another node has it, when
// somebody comes across it: who reads, or a node that lacks what happened.
func TestDamagedHead(t *testing.T) {
	defer func() {
		if f, ok := recover().(failure); ok {
			t.Fatal(f.text)
		}
	}()
	w := quietWorld(1)
	bad, other, away := w.machines[0], w.machines[1], w.machines[2]
	for _, m := range w.machines {
		m.start()
	}
	w.quiet = true
	var lsns []versionlog.LSN
	write := func() {
		for i := range int64(4) {
			newClient(other, 99).submit(1, objects.Write{Ino: 2, Off: 8 * i}.Encode(), []byte("precious"), true)
		}
		w.runUntil(w.now()+2*suspectAfter, nil)
		bad.flushIndex()
		lsns = nil
		if err := bad.log.Heads(0, func(lsn versionlog.LSN, r record.Record) error {
			if r.DataLen() > 0 {
				lsns = append(lsns, lsn)
			}
			return nil
		}); err != nil {
			t.Fatal(err)
		}
	}
	damage := func(lsn versionlog.LSN) {
		f := flip{lsn: lsn, size: 8, file: "segment-0000000000", off: int64(lsn) + 8, bits: 1, head: true}
		f.good = bad.disk.FlipBits(f.file, f.off, f.bits) ^ f.bits
		bad.rot = append(bad.rot, f)
	}
	write()
	away.crash(false)
	write()
	damage(lsns[len(lsns)-2])
	other.crash(false) // so there is only one that can tell the third one what it lacks, and it has to ask itself
	away.start()
	w.runUntil(w.now()+time.Second, nil)
	other.start()
	w.finish("view of all, though a head is damaged")
	if bad.headless() {
		t.Error("a head is damaged still that another node needed")
	}
	damage(lsns[1])
	w.scrub()
}
