package sim

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/nvm/nvmtest"
	"dfs/versionlog"
)

// TR1, TR3: a state transfer is interrupted halfway, and continues from the same source. The checkers
// compare the installed log and index with the total order.
func TestInterruptedTransfer(t *testing.T) {
	for name, interrupt := range map[string]func(receiver, source *machine){
		"broken link": func(receiver, source *machine) { receiver.w.net.Break(receiver.id, source.id) },
		"source restarts": func(_, source *machine) {
			source.crash(false)
			source.start()
		},
		"receiver loses power": func(receiver, _ *machine) {
			receiver.crash(true)
			receiver.start()
		},
	} {
		for _, rebuild := range []bool{false, true} {
			if rebuild && name == "receiver loses power" {
				continue // it would forget the injected damage
			}
			t.Run(fmt.Sprintf("%s, rebuild %t", name, rebuild), func(t *testing.T) {
				defer fatalOnFailure(t)
				interruptTransfer(t, rebuild, interrupt)
			})
		}
	}
}

func interruptTransfer(t *testing.T, rebuild bool, interrupt func(receiver, source *machine)) {
	const halfway = 6 // segments
	w := sizedWorld(1, 5)
	w.ringBytes = 64 << 10
	w.segmentSize = versionlog.MinSegmentSize
	w.catchUp = 10 * time.Millisecond
	w.quiet = true
	for _, m := range w.machines {
		m.start()
	}
	w.finish("the first view")
	writer, receiver := w.machines[0], w.machines[4]
	if !rebuild {
		receiver.crash(false)
	}
	client := newClient(writer, 99)
	write := func(count, size int) {
		for range count {
			op := contents.Write{Ino: 2, Off: int64(len(w.order.entries)) << 13}.Encode()
			data := make([]byte, size)
			for i := range data {
				data[i] = byte(w.rng.Uint32())
			}
			had := writer.pos
			client.submit(1, op, data, true)
			w.runUntil(w.now()+5*time.Second, func() bool { return writer.pos > had })
		}
	}
	write(600, 0) // records that compaction drops
	write(150, 8<<10)
	forget := retain.SetPolicy{Policy: retention.Policy{All: 20 * time.Millisecond}}
	for _, op := range []namespace.Op{forget, retain.Thin{Now: hlc.Latest}} {
		w.runUntil(w.now()+time.Second, nil)
		client.submit(ids.Namespace, op.Encode(), nil, true)
	}
	for range 3 {
		w.runUntil(w.now()+time.Second, nil)
		w.gcAll()
	}
	if rebuild {
		receiver.diskFaulty = true // it logs an error
		receiver.node.Rebuilder().Report(errs.New(errs.Corrupt, "injected damage"))
		receiver.wake()
	} else {
		receiver.start()
	}
	staged := func() bool {
		return receiver.staging.Log != nil && receiver.staging.Log.Size(segmentFile(halfway+3)) > 0
	}
	if !w.runUntil(w.now()+time.Minute, staged) {
		t.Fatal("no state transfer has begun")
	}
	source := w.machines[receiver.staging.Source-1]
	interrupt(receiver, source)
	receiver.staging.Log.FlipBits(segmentFile(2), 100, 1)
	dir := receiver.staging.Log
	var again []string
	dir.SetHook(func(op nvmtest.Op) (int, error) {
		if op.Verb == nvmtest.Create && op.Name > "segment" && op.Name < segmentFile(halfway) {
			again = append(again, op.Name)
		}
		return 0, nil
	})
	if !w.runUntil(w.now()+time.Minute, func() bool { return w.count.transfers > 0 }) {
		t.Fatal("the transfer did not complete")
	}
	if len(again) != 1 || again[0] != segmentFile(2)+".unsynced" {
		t.Errorf("TR3: received %v again, want only the damaged segment", again)
	}
	for n := range 2 * halfway {
		if !bytes.Equal(readSegment(t, receiver, n), readSegment(t, source, n)) {
			t.Errorf("TR1: segment %d differs from that of node %d", n, source.id)
		}
	}
	w.finish("the node with the new state")
}

func segmentFile(number int) string { return fmt.Sprintf("segment-%010d", number) }

func readSegment(t *testing.T, m *machine, number int) []byte {
	f, err := m.disk.Open(segmentFile(number))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	b := make([]byte, m.disk.Size(segmentFile(number)))
	_, _ = f.ReadAt(b, 0)
	return b
}
