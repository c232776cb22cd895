package index

import (
	"crypto/rand"
	"sync"
	"testing"
)

// Flushes and compactions in the background do not look like damage.
func TestCheckFilesDuringCompactions(t *testing.T) {
	kv, err := OpenPebble(t.TempDir(), PebbleConfig{})
	if err != nil {
		t.Fatal(err)
	}
	defer kv.Close()
	written := make(chan struct{})
	var checker sync.WaitGroup
	defer checker.Wait()
	defer close(written)
	checker.Go(func() {
		for {
			if err := kv.CheckFiles(true); err != nil {
				t.Error(err)
				return
			}
			select {
			case <-written:
				return
			default:
			}
		}
	})
	for range 60 { // the long keys make the manifest span several blocks
		first, last := make([]byte, 500), make([]byte, 500)
		rand.Read(first[1:])
		rand.Read(last[1:])
		first[0], last[0] = 1, 2
		if err := kv.Apply([]Change{{Key: first, Value: first}, {Key: last, Value: last}}); err != nil {
			t.Fatal(err)
		}
		if err := kv.Flush(); err != nil {
			t.Fatal(err)
		}
	}
}
