package sim

import (
	"testing"
	"time"

	"dfs/internal/fs/contents"
)

// G20: a damaged replica serves until a peer has an intact copy for it. It does not take the copy of
// a peer that is damaged too, even if that peer does not know.
func TestRebuild(t *testing.T) {
	defer fatalOnFailure(t)
	w := quietWorld(1)
	first, second, intact := w.machines[0], w.machines[1], w.machines[2]
	for _, m := range w.machines {
		m.start()
	}
	w.quiet = true
	write := func(via *machine) {
		for i := range int64(4) {
			newClient(via, 99).submit(1, contents.Write{Ino: 2, Off: 8 * i}.Encode(), []byte("precious"), true)
		}
		w.runUntil(w.now()+2*suspectAfter, nil)
	}
	write(first)
	intact.crash(false)
	for _, m := range []*machine{first, second} {
		m.disk.FlipBits("segment-0000000000", 20, 1)
		m.diskFaulty = true
	}
	first.node.Rebuilder().Report(first.log.VerifyFiles())
	write(first)
	w.runUntil(w.now()+time.Minute, nil)
	for _, m := range []*machine{first, second} {
		if w.count.transfers > 0 {
			t.Fatal("a replica was replaced by a damaged one")
		}
		if damage, stuck := m.node.Rebuilder().Damage(); damage == nil || stuck == nil || !m.node.Serving() {
			t.Fatalf("node %d: damage %v, stuck %v, serving %v", m.id, damage, stuck, m.node.Serving())
		}
	}

	intact.start()
	write(second)
	w.runUntil(w.now()+time.Minute, nil)
	w.finish("a full view of rebuilt replicas")
	for _, m := range w.machines {
		if err := m.log.VerifyFiles(); err != nil {
			t.Errorf("node %d: %v", m.id, err)
		}
	}
}
