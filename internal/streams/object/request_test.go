package object

import (
	"bytes"
	"reflect"
	"slices"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
)

// OB14: responses that nobody fetches neither fill the memory nor hold up a state transfer.
func TestUnfetchedResponses(t *testing.T) {
	var rs responses
	long := make([]byte, responseBytes/2)
	for i, want := range []errs.Kind{errs.OK, errs.OK, errs.Busy} {
		if _, err := rs.first(verbQuery, long); errs.KindOf(err) != want {
			t.Fatalf("response %d: %v", i, err)
		}
		for _, r := range rs.pending {
			r.used += responseLifetime // however slow this test is
		}
	}
	if _, err := rs.first(verbState, long); err != nil {
		t.Fatal(err)
	}
	for _, r := range rs.pending {
		r.used = rs.sched.Now() - 2*callTimeout
	}
	if _, err := rs.first(verbQuery, long); err != nil || len(rs.pending) != 2 {
		t.Errorf("%d responses wait: %v", len(rs.pending), err)
	}
}

// OB6
func FuzzRequest(f *testing.F) {
	f.Add((&request{verb: verbQueryTime, stream: streamOf("a", 3), at: streams.Position{Time: 7}, arg: []byte("x")}).encode())
	f.Add((&request{verb: verbFetch, stream: streamOf("a", 0), handle: 1, section: 1 << 44}).encode())
	long := make([]byte, client.SectionBytes+1)
	f.Fuzz(func(t *testing.T, b []byte) {
		n := &Node{responses: responses{pending: []*response{{handle: 1, data: long}}}}
		_, handleErr := n.handle(t.Context(), b)
		q, err := decodeRequest(b)
		if err != nil {
			if errs.KindOf(handleErr) != errs.Invalid {
				t.Fatalf("a malformed request yields %v", handleErr)
			}
			return
		}
		if again, err := decodeRequest(q.encode()); err != nil || !reflect.DeepEqual(again, q) {
			t.Fatalf("%+v becomes %+v, %v", q, again, err)
		}
	})
}

func FuzzReplies(f *testing.F) {
	f.Add(appendReply(appendReply(nil, Reply{Data: []byte("a")}), Reply{Status: Panicked}), byte(2))
	f.Fuzz(func(t *testing.T, b []byte, n byte) {
		if replies, err := decodeReplies(b, int(n)); err == nil && len(replies) != int(n) {
			t.Fatalf("got %d replies, want %d", len(replies), n)
		}
	})
}

func FuzzWatch(f *testing.F) {
	f.Add(appendFilter(nil, 3, []Method{1, 1 << 31}))
	f.Add([]byte("\x02\x09\x01\x09\x05abcde\x01x"))
	f.Fuzz(func(t *testing.T, b []byte) {
		if epoch, methods, err := decodeFilter(b); err == nil {
			e, m, err := decodeFilter(appendFilter(nil, epoch, methods))
			if err != nil || e != epoch || !slices.Equal(m, methods) {
				t.Fatalf("%d, %v becomes %d, %v, %v", epoch, methods, e, m, err)
			}
		}
		if _, all, err := decodeDeliveries(b, 0); err == nil && len(all) > len(b)/methodSize {
			t.Fatalf("%d deliveries in %d bytes", len(all), len(b))
		}
	})
}

func FuzzRoster(f *testing.F) {
	f.Add(spec{Type: "t", Shards: 2, Replicas: AllHosts}.op("a").Spec,
		[]byte(`{"methods":"AQAAAAEAAAA=","local":"Aw=="}`))
	f.Fuzz(func(t *testing.T, encoded, info []byte) {
		if s, err := decodeSpec("a", encoded); err == nil {
			members := streams.Members{{ID: streams.MemberID{Node: 1}, Info: info}, {Info: bytes.ToUpper(info)}}
			if v := newView(streams.Position{}, members, s.Shards, s.Replicas); len(v.Shards) != s.Shards {
				t.Fatalf("the map has %d of %d shards", len(v.Shards), s.Shards)
			}
		}
	})
}
