package shards

import (
	"slices"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/multicast"
	"dfs/namespace"
	"dfs/versionlog/record"
	"dfs/views"
)

// G2, G4: a trim is not readable until the next view opens, and is not delivered again in that
// view.
func TestBetweenViews(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	stepUntilServing(t, n, now)
	next := n.view.View
	n.applyEffects([]views.Effect{{Kind: views.DeliverTrim, Trim: wedgeAlone(n)}})
	if !n.view.trimmed {
		t.Fatal("trim was not delivered")
	}
	if n.lease.valid() {
		t.Error("G2: the read lease is still valid after the trim")
	}
	next.ID++
	n.order.stalled = []multicast.Delivery{{}} // stalled on a full log, and fetched since
	n.activate(next, false)
	if len(n.order.stalled) > 0 {
		t.Error("G4: stalled deliveries were carried into the next view")
	}
}

// G4, G9: a trim does not log already fetched records again, but does save data that only the rings
// hold.
func TestTrimSkipsFetchedRecords(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	stepUntilServing(t, n, now)
	log := fillLog(n)
	for range 2 {
		call, _, err := n.trySubmit(1, contents.Append{Ino: 7}.Encode(), []byte("precious"), SubmitOptions{})
		if err != nil || call == nil {
			t.Fatal("submit failed:", err)
		}
	}
	for range 3 {
		n.Step()
	}
	o := n.order
	if len(o.stalled) != 2 {
		t.Fatalf("%d operations are stalled", len(o.stalled))
	}
	log.full = false
	if err := n.ingest([]record.Record{o.stalled[0].Record.WithoutData()}); err != nil { // as if fetched
		t.Fatal(err)
	}
	if !n.missing.wanted.nonEmpty {
		t.Fatal("metadata-only record does not count as missing")
	}
	if !n.deliverTrim(wedgeAlone(n)) {
		t.Fatal("trim was not delivered: ", n.Err())
	}
	var kinds []record.Kind
	for _, r := range log.recs {
		kinds = append(kinds, r.Kind())
	}
	if !slices.Equal(kinds, []record.Kind{record.Op, record.Copy, record.Op}) || n.missing.wanted.nonEmpty {
		t.Errorf("G9: record kinds = %v, data missing = %v", kinds, n.missing.wanted.nonEmpty)
	}
	if at, ok := n.missing.copies.Find(log.lsns[0]); !ok || at != log.lsns[1] {
		t.Errorf("G9: copy of the first record: at %d, found = %v", at, ok)
	}
}

// G4: a local operation that stalled on a full log is resent in the next view if no peer has it.
func TestStalledOperationIsResent(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	stepUntilServing(t, n, now)
	log := fillLog(n)
	var calls []*Call
	submit := func(name string) {
		t.Helper()
		call, _, err := n.trySubmit(ids.Namespace, create(name), nil, SubmitOptions{})
		if err != nil || call == nil {
			t.Fatal("submit failed:", err)
		}
		calls = append(calls, call)
	}
	submit("stalled")
	for range 3 {
		n.Step()
	}
	if len(n.order.stalled) != 1 {
		t.Fatalf("%d operations are stalled", len(n.order.stalled))
	}
	submit("waits") // never published
	next := n.view.View
	next.ID++
	n.wedge()
	n.activate(next, false)
	log.full = false
	n.open()
	for range 5 {
		n.Step()
	}
	for i, c := range calls {
		if !c.Ready() || c.result.Version != ids.MakeVersion(next.ID, uint64(i+1)) {
			t.Errorf("G4: operation %d: done = %v, version = %v", i, c.Ready(), c.result.Version)
		}
	}
}

// A view is replaced long before its sequence numbers run out.
func TestViewRollover(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 1)
	stepUntilServing(t, n, now)
	v := n.view
	v.table.Set(v.table.Layout().Delivered(), ids.MaxSeq/2+1)
	*now += n.cfg.Heartbeat
	n.Step()
	stepUntilServing(t, n, now)
	if n.view.ID == v.ID {
		t.Error("view was not replaced")
	}
}

// The next view reuses rings, except those that the fabric may still be sending from.
func TestRingReuse(t *testing.T) {
	n, _ := newManualNode(t, &silentFabric{}, 3)
	view := viewOf(n, 2, 3)
	n.activate(view, false)
	old := slices.Clone(n.order.rings)
	n.view.table.SetQuiet(n.view.table.Layout().Forwarded(1), 1) // relayed but not acknowledged
	n.order.mc.Wedge()
	view.ID, view.Members = 3, view.Members[:2]
	n.activate(view, false)
	rings := n.order.rings
	if !slices.ContainsFunc(rings, func(r []byte) bool { return &r[0] == &old[2][0] }) {
		t.Error("idle ring was not reused")
	}
	if slices.ContainsFunc(rings, func(r []byte) bool { return &r[0] == &old[0][0] }) {
		t.Error("reused the node's own ring")
	}
	if slices.ContainsFunc(rings, func(r []byte) bool { return &r[0] == &old[1][0] }) {
		t.Error("reused a ring with relayed data in flight")
	}
}

// Close reports held results as successes. An application would otherwise think its write was lost.
func TestStopsBetweenViews(t *testing.T) {
	n, _ := newManualNode(t, &rowFabric{}, 1)
	call := &Call{latch: newLatch()}
	n.callers.held = []heldResult{{call: call, result: Result{Version: 7}}}
	n.Close()
	if r, err := call.Wait(t.Context()); err != nil || r.Version != 7 {
		t.Errorf("%+v, %v", r, err)
	}
}

// The wait for a quorum begins with the node, and not at the origin of Config.Monotonic, which may be the boot.
func TestQuorumTimeoutOfFirstView(t *testing.T) {
	n, now := newManualNode(t, &silentFabric{}, 3)
	*now += time.Hour
	cfg := n.cfg
	cfg.Log, cfg.Index, cfg.QuorumTimeout = &memLog{}, index.New(index.NewMem(), index.Config{}), time.Second
	n, err := New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	n.Start(&silentFabric{})
	n.activate(viewOf(n, 2, 3), false) // before the first tick
	for _, want := range []bool{false, true} {
		*now += cfg.QuorumTimeout * 2 / 3
		if n.Step(); n.callers.quorumLost != want {
			t.Errorf("after %v, calls fail: %v", *now-time.Hour, !want)
		}
	}
}

// M16: a survivor that has missed a null keeps the operation after it, although the trim comes from a
// ballot without that survivor. No node crashes, so node 1 must not have applied the operation in vain.
func TestLateSurvivorPassesMissedNull(t *testing.T) {
	const early, late, outsider = 1, 2, 3
	c := newSimCluster(t, 3)
	c.start(early, late, outsider)
	c.awaitView(early, late, outsider)
	c.net.Partition(outsider, early, 0)
	c.net.Partition(outsider, late, 0)
	c.awaitView(early, late)
	view := c.replicas[late].view.ID
	last := func(id ids.NodeID) ids.Version { return c.replicas[id].order.last }

	// The early node skips its slot and delivers the operation. The sender hears of neither.
	c.net.Clog(early, late)
	before := last(early)
	call, _, err := c.replicas[late].trySubmit(ids.Namespace, namespace.Init{}.Encode(), nil, SubmitOptions{})
	if call == nil {
		t.Fatal("submit failed:", err)
	}
	c.runUntil("the delivery", func() bool { return last(early) > before })
	applied := last(early)

	// The outsider accepts the early node's trim, and takes it to a ballot with the late node.
	c.net.Partition(early, late, 0)
	c.net.Heal(outsider, early)
	c.runUntil("the first ballot", func() bool {
		p := c.replicas[outsider].cfg.ViewState.Accepted
		return p != nil && p.Base.ID == view
	})
	c.net.Partition(outsider, early, 0)
	c.net.Heal(outsider, late)
	c.awaitView(late, outsider)

	c.runUntil("the result", call.Ready)
	if res, err := call.Wait(t.Context()); err != nil || res.Version != applied {
		t.Errorf("the operation has version %v (%v), but node %d has applied it as %v", res.Version, err, early, applied)
	}
}
