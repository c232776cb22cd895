package membership

import (
	"strings"
	"testing"
	"time"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/hlc"
)

func sampleHello() hello {
	build := dataformat.Build{Formats: dataformat.Range{Oldest: 2, Newest: 3}}
	return hello{Build: build, Cluster: "c", Shards: 4, Clock: hlc.Timestamp(time.Hour)}
}

// The handshake rejects incompatible peers with a reason.
func TestHelloCheck(t *testing.T) {
	for want, change := range map[string]func(h *hello){
		"":                          func(h *hello) { h.Clock += hlc.Timestamp(499 * time.Millisecond) },
		"needs data format 4":       func(h *hello) { h.Build.Formats = dataformat.Range{Oldest: 4, Newest: 5} },
		"cluster needs format 2":    func(h *hello) { h.Build.Formats = dataformat.Range{Oldest: 1, Newest: 1} },
		`belongs to cluster "d"`:    func(h *hello) { h.Cluster = "d" },
		"has 2 replicas of data":    func(h *hello) { h.Replicas = 2 },
		"has 5 data shards":         func(h *hello) { h.Shards = 5 },
		`another cluster named "c"`: func(h *hello) { h.Authority = "00" },
		"node 2 is 700ms behind, the limit is 500ms": func(h *hello) {
			h.Clock -= hlc.Timestamp(700 * time.Millisecond)
		},
		"the clock of node 2 is 1h0m0s ahead": func(h *hello) { h.Clock += hlc.Timestamp(time.Hour) },
	} {
		theirs := sampleHello()
		change(&theirs)
		theirs, err := decodeHello(theirs.encode())
		if err != nil {
			t.Fatal(err)
		}
		err = sampleHello().check(2, theirs, 500*time.Millisecond)
		if (err == nil) != (want == "") || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("want %q, got %v", want, err)
		}
	}
}

func TestHelloTrailingBytes(t *testing.T) {
	for _, more := range []string{"{}", "}", "]"} {
		if _, err := decodeHello(append(sampleHello().encode(), more...)); err == nil {
			t.Errorf("trailing %q was accepted", more)
		}
	}
}

func FuzzHello(f *testing.F) {
	f.Add(sampleHello().encode())
	f.Add([]byte(`{"format":1}{}`))
	f.Fuzz(func(t *testing.T, b []byte) {
		if h, err := decodeHello(b); err == nil {
			_ = sampleHello().check(2, h, time.Second)
			if _, err := decodeHello(h.encode()); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// A hello that waited in the listen queue is not mistaken for clock skew. Both ends reject one from
// the future.
func TestQueuedHello(t *testing.T) {
	dialler := hello{Clock: hlc.Timestamp(time.Hour)}
	ours := dialler
	ours.Clock += hlc.Timestamp(2 * time.Second)
	if err := ours.check(1, dialler.discountQueueing(ours), time.Second); err != nil {
		t.Error(err)
	}
	if err := dialler.check(2, ours, time.Second); err == nil {
		t.Error("the dialer accepts a clock that is two seconds ahead")
	}
	if err := dialler.check(1, ours.discountQueueing(dialler), time.Second); err == nil {
		t.Error("the listener accepts a clock that is two seconds ahead")
	}
}
