package gateway_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
	"dfs/shards"
	"dfs/shards/gateway"
	"dfs/shards/group"
	"dfs/shards/router"
	"dfs/shards/router/routertest"
	"dfs/tests/filecluster"
	"dfs/versionlog"
)

// A victim is a group with one replica on a small disk, which keeps every record.
type victim struct {
	*routertest.Cluster
	log      *versionlog.Log
	full     atomic.Bool
	heldBack chan struct{} // closed when the gateway logs that it holds a client back for long
	noteHeld func()
}

func (v *victim) Write(line []byte) (int, error) {
	if text := string(line); strings.Contains(text, "slowing a client") && !strings.Contains(text, "too fast") {
		v.noteHeld()
	}
	return len(line), nil
}

func newVictim(t *testing.T) *victim {
	v := &victim{heldBack: make(chan struct{})}
	v.noteHeld = sync.OnceFunc(func() { close(v.heldBack) })
	v.Cluster = routertest.New(t, routertest.Config{
		App: fsmachine.Machine{}, Shards: 3, Groups: 1, RingBytes: 1 << 20,
		Router:  router.Config{Logger: slog.New(slog.NewTextHandler(v, nil))},
		OnStart: func(_ *router.Router, _ *group.Replica, log *versionlog.Log) { v.log = log },
		Disk: func() shards.Disk {
			if v.full.Load() {
				return shards.Disk{Total: 256 << 20}
			}
			return shards.Disk{Total: 256 << 20, Available: 128 << 20}
		},
	})
	filecluster.Do(t, v.Router(1), ids.Namespace, namespace.Init{}.Encode(), nil)
	return v
}

var admitAll = funcGuard(func(gateway.Request) (gateway.Permit, error) { return gateway.Permit{}, nil })

// flood submits operations until the gateway holds the client back, or the log has grown by most bytes.
func (v *victim) flood(t *testing.T, r *router.Router, most int, op func(i int) namespace.Op) {
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go func() {
		select {
		case <-v.heldBack:
			cancel()
		case <-ctx.Done():
		}
	}()
	for i := 0; ctx.Err() == nil && int(v.log.End()) < most; i++ {
		call, err := r.Foreground().Submit(ctx, ids.Namespace, op(i).Encode(), nil, plain)
		if err == nil && i%32 == 0 {
			_, err = call.Wait(ctx)
		}
		if err != nil && ctx.Err() == nil {
			t.Fatal(err)
		}
	}
}

// GR9: whatever useless operations a client sends, the group stores a bounded amount, and serves other clients.
func TestHostileClient(t *testing.T) {
	hostile := ids.ClientID(1)
	holder := namespace.Holder{Node: hostile, Incarnation: 1}
	claims := slices.Repeat([]namespace.Claim{{Dir: 1 << 60, Parts: namespace.AllParts, For: 1 << 60}}, namespace.MaxClaims)
	largeReturn := func(int) namespace.Op { return namespace.Return{Holder: holder, Leases: claims, Intents: claims} }
	step := namespace.Step{Called: 1, Op: namespace.Unlink{Parent: 9, Name: strings.Repeat("x", 255)}.Encode()}
	var inos []ids.Ino
	for i := range ids.Ino(retain.MaxPinned) {
		inos = append(inos, i+1)
	}
	for name, c := range map[string]struct {
		full  bool
		limit int // for the log
		op    func(i int) namespace.Op
	}{
		"large returns":  {false, 16 << 20, largeReturn},
		"on a full disk": {true, 8 << 20, largeReturn},
		"batches that fail": {false, 16 << 20, func(int) namespace.Op {
			return namespace.Batch{Holder: holder, Steps: slices.Repeat([]namespace.Step{step}, namespace.MaxSteps)}
		}},
		"pins, whose rows are eight times as large": {false, 2 << 20, func(int) namespace.Op {
			return retain.SetPins{Node: hostile, Pins: retention.Pins{{At: hlc.Latest, Inos: inos}}}
		}},
		"operations without effect": {false, 16 << 20, func(int) namespace.Op {
			return namespace.Waive{Node: hostile, Keep: inos[:namespace.MaxBatch]}
		}},
	} {
		t.Run(name, func(t *testing.T) {
			const inFlight = 2 << 20
			v := newVictim(t)
			r, _ := connectAs(t, v.Cluster, hostile, admitAll)
			v.full.Store(c.full)
			v.flood(t, r, c.limit+inFlight, c.op)

			other, _ := connectAs(t, v.Cluster, ids.ClientID(2), admitAll)
			for range 100 {
				filecluster.Do(t, other, ids.Namespace, locks.NoOp(), nil)
			}
			if stored := int(v.log.End()); stored < c.limit/2 || stored >= c.limit+inFlight {
				t.Errorf("the log has %d bytes, and the limit is %d", stored, c.limit)
			}
		})
	}
}

// A client that keeps asking for leases on a full disk is slowed while it can still return them and delete files.
func TestHonestClientIsSlowedFirst(t *testing.T) {
	client := ids.ClientID(1)
	holder := namespace.Holder{Node: client, Incarnation: 1}
	claims := slices.Repeat([]namespace.Claim{{Dir: 1 << 60, Parts: namespace.AllParts, For: 1 << 60}}, namespace.MaxClaims)
	lease := namespace.Lease{Holder: holder, Claims: claims}
	v := newVictim(t)
	r, _ := connectAs(t, v.Cluster, client, admitAll)
	filecluster.Do(t, r, ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: "a", Mode: 0o100644}.Encode(), nil)
	v.full.Store(true)
	v.flood(t, r, 10<<20, func(int) namespace.Op { return lease })
	filecluster.Do(t, r, ids.Namespace, lease.Encode(), nil)
	if why := v.Replica(1).Overdrawn(client); why != "" || !v.Replica(1).ShouldDelay(client, ids.Namespace, lease.Encode()) {
		t.Fatalf("the client is not merely slowed: %q", why)
	}
	for _, op := range []namespace.Op{
		namespace.Return{Holder: holder, Leases: claims},
		namespace.Unlink{Parent: ids.RootIno, Name: "a"},
	} {
		if v.Replica(1).ShouldDelay(client, ids.Namespace, op.Encode()) {
			t.Errorf("%T is delayed", op)
		}
		filecluster.Do(t, r, ids.Namespace, op.Encode(), nil)
	}
}

// GR9: the data of a write that fails is overhead.
func TestHostileClientLeavesGarbage(t *testing.T) {
	v := newVictim(t)
	r, _ := connectAs(t, v.Cluster, ids.ClientID(1), admitAll)
	beyondEnd := contents.Write{Ino: filecluster.File, Off: contents.MaxSize}.Encode()
	call := must(r.Foreground().Submit(t.Context(), 1, beyondEnd, make([]byte, 100<<10), plain))
	if result := must(call.Wait(t.Context())); result.Kind == errs.OK || v.Replica(1).Overhead() < 100<<10 {
		t.Errorf("after a write with the result %v, the overhead is %d", result.Kind, v.Replica(1).Overhead())
	}
}

// GR9: changes of files cost a client nothing.
func TestHonestClientIsNotCharged(t *testing.T) {
	v := newVictim(t)
	r, _ := connectAs(t, v.Cluster, ids.ClientID(1), admitAll)
	for i := range 20 {
		name := fmt.Sprintf("%0*d", 12*i+1, i)
		for _, op := range []namespace.Op{
			namespace.Create{Parent: ids.RootIno, Name: name, Mode: 0o100644},
			namespace.SetXattr{Ino: ids.RootIno, Name: "user.a", Value: make([]byte, 1000*i)},
			namespace.Rename{OldParent: ids.RootIno, OldName: name, NewParent: ids.RootIno, NewName: name + "x"},
			namespace.Unlink{Parent: ids.RootIno, Name: name + "x"},
		} {
			filecluster.Do(t, r, ids.Namespace, op.Encode(), nil)
		}
		filecluster.Do(t, r, 1, filecluster.AppendOp, make([]byte, 1+5000*i))
		filecluster.Do(t, r, 1, contents.Truncate{Ino: filecluster.File, Size: int64(i)}.Encode(), nil)
	}
	if overhead := v.Replica(1).Overhead(); overhead != 0 {
		t.Errorf("the overhead is %d bytes", overhead)
	}
}
