package dial

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// CM1: the key outlives an enrolment that failed, and the directory admits one process.
func TestDataDirectory(t *testing.T) {
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	dir := t.TempDir()
	first, err := Open(ended, dir, true)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := Open(ended, dir, true); !errors.Is(err, errs.Busy) {
		t.Errorf("opening it twice: %v", err)
	}
	first.Close()
	if _, err := Open(ended, dir, false); !errors.Is(err, errs.NotFound) {
		t.Errorf("mounting without an enrolment: %v", err)
	}
	second, err := Open(ended, dir, true)
	if err != nil || !second.Key.Equal(first.Key) {
		t.Fatalf("the second attempt has another key: %v", err)
	}
	second.Close()
}

// CM2: the time that the handshake took is not held against either clock.
func TestSkew(t *testing.T) {
	sent := time.Unix(1_800_000_000, 0)
	received := sent.Add(3 * time.Second)
	for offset, want := range map[time.Duration]string{
		-2 * time.Second: "2s ahead of", -time.Second: "", 2 * time.Second: "", 4 * time.Second: "",
		5 * time.Second: "2s behind",
	} {
		w := clientlink.Welcome{Clock: hlc.FromTime(sent.Add(offset)), MaxSkew: time.Second}
		err := checkSkew(&w, sent, received)
		if (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("node clock at %v: got %v, want %q", offset, err, want)
		}
	}
}

// Only a client that has seen a later rotation than the node suspects a rollback.
func TestOlderKeys(t *testing.T) {
	rotated := []identity.Charter{{Generation: 2}}
	for _, c := range []struct {
		generation int
		charters   []identity.Charter
		want       bool
	}{{0, nil, false}, {1, nil, false}, {2, nil, true}, {1, rotated, false}, {2, rotated, false}, {3, rotated, true}} {
		var k trustStore
		k.Generation = c.generation
		if k.isAheadOf(c.charters) != c.want {
			t.Errorf("wrong result for %+v", c)
		}
	}
}
