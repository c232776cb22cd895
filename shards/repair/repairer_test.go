package repair

import (
	"bytes"
	"context"
	"slices"
	"testing"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/shards/internal/logmeta"
	"dfs/shards/internal/loop/looptest"
	"dfs/shards/internal/wire"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

const tick = 250 * time.Millisecond

// writeRecord returns version 7 of shard 1 with the given data.
func writeRecord(data []byte) record.Record {
	h := record.Header{Kind: record.Op, Version: 7, Timestamp: 5, Subgroup: 1}
	return record.Build(make([]byte, record.Size(2, len(data))), h, []byte("op"), data)
}

// newLackingData returns the repairer of node 1 of 3, whose log has full without its data, and that
// record's LSN.
func newLackingData(t *testing.T, full record.Record) (*Repairer, *looptest.Host, uint64) {
	dir := nvmtest.NewCrashableDir()
	log, err := versionlog.Open(versionlog.Config{Dir: dir, SegmentSize: versionlog.MinSegmentSize})
	if err != nil {
		t.Fatal(err)
	}
	lsns, err := log.Append([]record.Record{full.WithoutData()})
	if err != nil {
		t.Fatal(err)
	}
	h := looptest.New(3)
	cfg := Config{Log: log, Copies: logmeta.Copies{Index: index.New(index.NewMem(), index.Config{})}}
	return New(h.Loop, cfg, NewGapRepairer(h.Loop, cfg)), h, uint64(lsns[0])
}

// A repair also asks peers that connect later, and a local pause does not count towards its
// timeout.
func TestRepairAsksAgain(t *testing.T) {
	r, h, lsn := newLackingData(t, writeRecord([]byte("precious")))
	r.cfg.Timeout = time.Minute
	read := r.ReadDataAsync(lsn, 0, make([]byte, 8))
	h.Loop.RunEvents()
	h.Peers = []ids.NodeID{2}
	h.Now += retryInterval + tick
	r.Tick(tick)
	if !slices.Equal(h.Sent, []looptest.Message{{To: 2, Body: wire.RepairReq{Version: 7}}}) {
		t.Errorf("sent %+v, want one RepairReq", h.Sent)
	}
	for range 3 {
		h.Now += time.Hour
		r.Tick(tick)
	}
	if read.Ready() {
		t.Errorf("repair ended after three ticks: %v", read.Wait(t.Context()))
	}
}

// G9: a read of missing data takes it from a peer, unless it is wrong, erased (R6 of record) or
// reclaimed there.
func TestReadOfMissingData(t *testing.T) {
	const block = record.BlockSize
	full, other := writeRecord(bytes.Repeat([]byte("ab"), 3*block/2)), writeRecord(make([]byte, 3*block))
	tombstone := full.Tombstone()
	tombstone.Erase(full.Data()[block : 2*block])
	for _, c := range []struct {
		off  int
		sent record.Record
		want errs.Kind
	}{
		{block - 2, full, errs.OK}, {block - 1, full, errs.Stale}, {2*block - 1, full, errs.Stale},
		{2 * block, full, errs.OK}, {0, full.AsReclaimed(), errs.Stale},
	} {
		r, h, lsn := newLackingData(t, full)
		p := make([]byte, 2)
		read := r.ReadDataAsync(lsn, c.off, p)
		h.Loop.RunEvents()
		if err := r.OnResponse(2, wire.RepairResp{Version: 7, Record: other}); err != nil || read.Ready() {
			t.Fatalf("after a response with other data: %v, read is done: %t", err, read.Ready())
		}
		if err := r.OnResponse(3, wire.RepairResp{Version: 7, Record: c.sent}); err != nil || !read.Ready() {
			t.Fatalf("after a valid response: %v, read is done: %t", err, read.Ready())
		}
		if err := read.Wait(t.Context()); errs.KindOf(err) != c.want || err == nil && string(p) != "ab" {
			t.Errorf("read at %d: %q, %v; want %v", c.off, p, err, c.want)
		}
		// A move takes the bytes beside the erased ones, and would take an unfilled buffer for data.
		if want := full.Data()[c.off:][:2]; !c.sent.Reclaimed() && !bytes.Equal(p, want) {
			t.Errorf("read at %d has left %q in the buffer, want %q", c.off, p, want)
		}
	}
}

// G9: a read waits for every replica, and fails once all have denied having the data.
func TestReadWaitsForReplicas(t *testing.T) {
	r, h, lsn := newLackingData(t, writeRecord([]byte("precious")))
	// deny runs for ten minutes, during which peers answer every request without data.
	deny := func(peers ...ids.NodeID) {
		t.Helper()
		for range 10 * time.Minute / tick {
			h.Now += tick
			h.Loop.RunEvents()
			r.Tick(tick)
			for _, msg := range h.Take() {
				for _, p := range peers {
					if m, ok := msg.Body.(wire.RepairReq); ok {
						if err := r.OnResponse(p, wire.RepairResp{Version: m.Version}); err != nil {
							t.Fatal(err)
						}
					}
				}
			}
		}
	}
	read := r.ReadDataAsync(lsn, 0, make([]byte, 8))
	deny()
	h.Peers = append(h.Peers, 2)
	deny(2)
	if read.Ready() {
		t.Fatalf("the read ended while node 3 was absent: %v", read.Wait(t.Context()))
	}
	if away := r.Awaited(); !slices.Equal(away, []ids.NodeID{3}) {
		t.Errorf("readers wait for nodes %v, want 3", away)
	}
	h.Peers = append(h.Peers, 3)
	deny(2, 3)
	if !read.Ready() || errs.KindOf(read.Wait(t.Context())) != errs.IO {
		t.Errorf("after all replicas denied: done %t, want errs.IO", read.Ready())
	}

	canceled, cancel := context.WithCancel(t.Context())
	cancel()
	if err := r.ReadData(canceled, lsn, 0, make([]byte, 8)); errs.KindOf(err) != errs.Interrupted {
		t.Errorf("canceled read: %v, want errs.Interrupted", err)
	}
	if deny(); len(r.pending) > 0 {
		t.Error("the request of a canceled read remains")
	}
	h.Loop.Close()
	if err := r.ReadData(t.Context(), lsn, 0, make([]byte, 8)); errs.KindOf(err) != errs.Unavailable {
		t.Errorf("read on a stopped node: %v, want errs.Unavailable", err)
	}
}

// Readers that keep arriving share one request, and do not postpone the failure of the first.
func TestReadersShareRequest(t *testing.T) {
	r, h, lsn := newLackingData(t, writeRecord([]byte("precious")))
	h.Peers = []ids.NodeID{2, 3}
	first, requests := r.ReadDataAsync(lsn, 0, make([]byte, 8)), 0
	for ; !first.Ready() && h.Now < 2*giveUpAfter; h.Now += tick {
		r.ReadDataAsync(lsn, 0, make([]byte, 8))
		h.Loop.RunEvents()
		r.Tick(tick)
		for _, m := range h.Take() {
			requests++
			if err := r.OnResponse(m.To, wire.RepairResp{Version: 7}); err != nil {
				t.Fatal(err)
			}
		}
	}
	if !first.Ready() || requests > len(h.Peers)*int(1+h.Now/retryInterval) {
		t.Errorf("after %v and %d requests, the first read has ended: %t", h.Now, requests, first.Ready())
	}
}
