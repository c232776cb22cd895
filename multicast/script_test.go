package multicast

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/sst"
	"dfs/versionlog/record"
)

// TestScripts runs the data-driven scripts in testdata. Nodes are named A, B, C and so on. The
// commands are:
//
//	cluster n=N [ring=BYTES] [inflight=N] [batch=BYTES] [messages=N] [relay=BYTES]
//	                              start a view; relay is the minimum data size to relay
//	send A TEXT... [data=BYTES]   commit messages until the ring is full
//	reserve A TEXT [op=BYTES]     build a message without committing it
//	commit A TEXT                 commit a reserved message
//	step [A...] [nolog]           run one event loop iteration on each node, in order
//	log A                         mark A's deliveries as logged
//	transmit [A-B...] [words=N]   drain links, or transfer only N words or bytes
//	rows                          print each node's own row
//	time now=T                    set the physical clock
//	promise A                     call PromiseFrontier
//	want A t=T                    call WantFrontier
//	frontier                      print each node's TimeFrontier
//	persist A seq=N               call SetPersisted
//	wantpersisted A seq=N         call WantPersisted
//	willwantpersisted A seq=N     call WillWantPersisted
//	persisted                     print each node's PersistedByAll and NeedsSync
//	wantdelivered A               call WantDelivered for all received messages
//	wedge A...                    wedge the nodes and push their rows
//	trim A N...                   call Trim
//	unsent A                      print Unsent
//	received A                    print ReceivedVector
func TestScripts(t *testing.T) {
	datadriven.Walk(t, "testdata/scripts", func(t *testing.T, path string) {
		var p *scriptRunner
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			if d.Cmd == "cluster" {
				p = newScriptRunner(t, d)
				return ""
			}
			p.t, p.out = t, strings.Builder{}
			p.exec(d)
			return p.out.String()
		})
	})
}

// scriptRunner drives a cluster and prints its events instead of checking them.
type scriptRunner struct {
	*cluster
	pushed   map[int][]uint64 // last row pushed by each node
	out      strings.Builder
	reserved map[string]Reservation
	pending  [][][2]uint64 // of the first trim
}

func newScriptRunner(t *testing.T, d *datadriven.TestData) *scriptRunner {
	n, ring := 3, 4096
	d.ScanArgs(t, "n", &n)
	d.MaybeScanArgs(t, "ring", &ring)
	p := &scriptRunner{
		cluster:  newCluster(t, rand.New(rand.NewPCG(1, 1)), n, ring),
		reserved: map[string]Reservation{}, pushed: map[int][]uint64{},
	}
	d.MaybeScanArgs(t, "inflight", &p.limits.MaxInFlight)
	d.MaybeScanArgs(t, "batch", &p.limits.MaxBatchBytes)
	d.MaybeScanArgs(t, "messages", &p.limits.MaxBatch)
	p.limits.Relay = RelayOff
	d.MaybeScanArgs(t, "relay", &p.limits.RelayFrom)
	if p.limits.RelayFrom > 0 {
		p.limits.Relay = RelayOn
	}
	p.now = 1000
	p.install()
	return p
}

func name(i int) string { return string(rune('A' + i)) }

func (p *scriptRunner) printf(format string, args ...any) { fmt.Fprintf(&p.out, format+"\n", args...) }

func (p *scriptRunner) node(s string) *testNode { return p.nodes[s[0]-'A'] }

func (p *scriptRunner) exec(d *datadriven.TestData) {
	var words []string // arguments without a value
	for _, a := range d.CmdArgs {
		if len(a.Vals) == 0 {
			words = append(words, a.Key)
		}
	}
	number := func(key string) int {
		n := 0
		d.MaybeScanArgs(p.t, key, &n)
		return n
	}
	switch d.Cmd {
	case "send":
		p.sendAll(p.node(words[0]), words[1:], number("data"))
	case "reserve":
		p.reserveOne(p.node(words[0]), words[1], number("op"))
	case "commit":
		p.node(words[0]).g.Outbox().Commit(p.reserved[words[1]])
	case "step":
		p.stepNodes(words)
	case "log":
		p.log(p.node(words[0]))
	case "transmit":
		p.transmitLinks(words, number("words"))
	case "rows":
		p.printRows()
	case "received":
		p.printf("%v", p.node(words[0]).g.ReceivedVector(nil))
	default:
		p.execControl(d.Cmd, words, number)
	}
}

func (p *scriptRunner) execControl(cmd string, words []string, number func(string) int) {
	switch cmd {
	case "time":
		p.now = hlc.Timestamp(number("now"))
	case "promise":
		p.node(words[0]).g.PromiseFrontier(p.now)
	case "want":
		p.node(words[0]).g.WantFrontier(hlc.Timestamp(number("t")))
	case "frontier":
		for _, a := range p.nodes {
			p.printf("%s: everything up to %d is applied", name(a.id), a.g.TimeFrontier())
		}
	case "persist":
		p.node(words[0]).g.SetPersisted(Seq(number("seq")))
	case "wantdelivered":
		g := p.node(words[0]).g
		g.WantDelivered(g.Acknowledged())
	case "wantpersisted":
		p.node(words[0]).g.WantPersisted(Seq(number("seq")))
	case "willwantpersisted":
		p.node(words[0]).g.WillWantPersisted(Seq(number("seq")))
	case "persisted":
		for _, a := range p.nodes {
			p.printf("%s: persisted by all up to #%d, sync now: %v", name(a.id), a.g.PersistedByAll(), a.g.NeedsSync())
		}
	case "wedge":
		for _, w := range words {
			a := p.node(w)
			a.g.Wedge()
			a.table.Set(a.table.Layout().Wedged(), 1)
			p.push(a, true)
		}
	case "trim":
		p.trimOne(p.node(words[0]), words[1:])
	case "unsent":
		for _, r := range p.node(words[0]).g.Unsent() {
			p.printf("%s", r.Op())
		}
	default:
		p.t.Fatalf("unknown command %q", cmd)
	}
}

func (p *scriptRunner) sendAll(a *testNode, texts []string, dataLen int) {
	for _, s := range texts {
		r, ok := a.g.Outbox().Reserve(len(s), dataLen)
		if !ok {
			p.printf("%s: no ring space for %s", name(a.id), s)
			return
		}
		record.Build(r.Buf, record.Header{Kind: record.Op}, []byte(s), make([]byte, dataLen))
		a.g.Outbox().Commit(r)
	}
}

func (p *scriptRunner) reserveOne(a *testNode, s string, opLen int) {
	op := append([]byte(s), make([]byte, max(0, opLen-len(s)))...)
	r, ok := a.g.Outbox().Reserve(len(op), 0)
	if !ok {
		p.printf("%s: no ring space for %s", name(a.id), s)
		return
	}
	record.Build(r.Buf, record.Header{Kind: record.Op}, op)
	p.reserved[s] = r
}

func (p *scriptRunner) stepNodes(words []string) {
	var nodes []*testNode
	nolog := false
	for _, w := range words {
		if w == "nolog" {
			nolog = true
		} else {
			nodes = append(nodes, p.node(w))
		}
	}
	if nodes == nil {
		nodes = p.nodes
	}
	for _, a := range nodes {
		p.stepNode(a, nolog)
	}
}

// stepNode runs one iteration of a's event loop and prints its effects.
func (p *scriptRunner) stepNode(a *testNode, nolog bool) {
	if a.g.Collect() {
		p.printf("%s: ring space released", name(a.id))
	}
	if err := a.table.Snapshot(a.snap); err != nil {
		p.t.Fatal(err)
	}
	e, err := a.g.Step(a.snap, p.now)
	if err != nil {
		p.printf("%s: %v", name(a.id), err)
	}
	a.g.Arrived(func(sender ids.Rank, r record.Record) {
		p.printf("%s: receives %q from %s", name(a.id), short(r.Op()), name(int(sender)))
	})
	p.printWrites(a)
	if a.table.Dirty() {
		p.printf("%s: pushes %s", name(a.id), p.changes(a))
	}
	p.write(a)
	p.push(a, false)
	p.deliveries(a, e.Deliveries)
	if e.More {
		p.printf("%s: needs another step", name(a.id))
	}
	if !nolog {
		p.log(a)
	}
}

// printWrites prints a's ring writes to each peer, or just once if they are the same for all.
func (p *scriptRunner) printWrites(a *testNode) {
	var all []string
	for _, b := range p.nodes {
		if a == b {
			continue
		}
		text := ""
		a.g.WritesFor(b.rank, func(ring ids.Rank, w Range) {
			owner := "its ring"
			if ring != a.rank {
				owner = name(int(ring)) + "'s ring"
			}
			text += fmt.Sprintf("%s: writes %d bytes of %s at %d", name(a.id), w.Len, owner, w.Off) + "%s\n"
		})
		all = append(all, text)
	}
	if len(slices.Compact(slices.Clone(all))) == 1 {
		p.out.WriteString(strings.ReplaceAll(all[0], "%s", ""))
		return
	}
	for i, b := range slices.DeleteFunc(slices.Clone(p.nodes), func(b *testNode) bool { return b == a }) {
		p.out.WriteString(strings.ReplaceAll(all[i], "%s", " to "+name(b.id)))
	}
}

func short(op []byte) []byte { return op[:min(len(op), 8)] }

func (p *scriptRunner) deliveries(a *testNode, all []Delivery) {
	for _, d := range all {
		p.printf("%s: delivers #%d %q from %s, slot %d, time %d",
			name(a.id), d.Seq, short(d.Record.Op()), name(int(d.Sender)), d.Record.Position(), d.Timestamp)
	}
	a.unlogged = append(a.unlogged, all...)
}

func (p *scriptRunner) log(a *testNode) {
	if n := len(a.unlogged); n > 0 {
		a.g.Logged(a.unlogged[n-1].Seq)
		a.unlogged = nil
	}
}

// changes formats the columns of a's row that changed since its last push.
func (p *scriptRunner) changes(a *testNode) string {
	var all []string
	before := p.pushed[a.id]
	if before == nil {
		before = make([]uint64, len(a.table.Row()))
	}
	for _, c := range p.columns(a.table.Layout()) {
		if v := a.table.Get(c.at); v != before[c.at] {
			all = append(all, fmt.Sprintf("%s %d", c.name, v))
		}
	}
	p.pushed[a.id] = append([]uint64(nil), a.table.Row()...)
	return strings.Join(all, ", ")
}

type namedColumn struct {
	name string
	at   sst.Column
}

func (p *scriptRunner) columns(l sst.Layout) []namedColumn {
	all := []namedColumn{{"tail", l.Tail()}, {"sent", l.Sent()}}
	for i := range p.nodes {
		all = append(all, namedColumn{"received " + name(i), l.Received(ids.Rank(i))})
	}
	for i := range p.nodes {
		all = append(all, namedColumn{"forwarded " + name(i), l.Forwarded(ids.Rank(i))})
	}
	return append(all,
		namedColumn{"delivered", l.Delivered()},
		namedColumn{"persisted", l.Persisted()},
		namedColumn{"frontier", l.Frontier()},
		namedColumn{"wantPersisted", l.WantPersisted()},
		namedColumn{"wantFrontier", l.WantFrontier()},
		namedColumn{"wantDelivered", l.WantDelivered()},
		namedColumn{"wedged", l.Wedged()})
}

func (p *scriptRunner) printRows() {
	for _, a := range p.nodes {
		var all []string
		for _, c := range p.columns(a.table.Layout()) {
			if v := a.table.Get(c.at); v != 0 {
				all = append(all, fmt.Sprintf("%s %d", c.name, v))
			}
		}
		p.printf("%s: %s", name(a.id), strings.Join(all, ", "))
	}
}

func (p *scriptRunner) transmitLinks(pairs []string, size int) {
	if len(pairs) == 0 {
		p.transmitAll()
	}
	for _, pair := range pairs {
		a, to := p.node(pair[:1]), int(pair[2]-'A')
		if size > 0 {
			p.transmit(a, to, size)
			continue
		}
		for p.transmit(a, to, 1<<30) {
		}
	}
}

func (p *scriptRunner) trimOne(a *testNode, words []string) {
	var trim []uint64
	for _, w := range words {
		v, err := strconv.ParseUint(w, 10, 64)
		if err != nil {
			p.t.Fatal(err)
		}
		trim = append(trim, v)
	}
	if p.pending == nil {
		p.pending = p.pendingBelow(trim)
	}
	all, err := a.g.Trim(trim, p.pending)
	if err != nil {
		p.printf("%s: %v: %v", name(a.id), errs.KindOf(err), err)
	}
	p.deliveries(a, all)
	p.log(a)
}

// pendingBelow returns the pending slots of a wedged node that could have contributed to a trim, or nil.
func (p *scriptRunner) pendingBelow(trim []uint64) [][][2]uint64 {
	for _, a := range p.nodes {
		atLeast := func(received, trimmed uint64) bool { return received >= trimmed }
		if a.g.Wedged() && slices.EqualFunc(a.g.ReceivedVector(nil), trim, atLeast) {
			return a.g.PendingSlots()
		}
	}
	return nil
}
