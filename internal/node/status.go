package node

import (
	"context"
	"fmt"
	"os"
	"runtime/debug"
	"runtime/metrics"
	"slices"
	"strconv"
	"strings"
	"time"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/identity"
	"dfs/internal/ids"
	"dfs/shards"
	"dfs/versionlog"
)

// statusPatience is how long the engine may take to say how it is: it may be busy, but it is never blocked for long.
const statusPatience = 2 * time.Second

// answer answers on the control socket.
func (n *instance) answer(ctx context.Context, req control.Request) (control.Response, error) {
	if req.Command == control.CommandStop {
		n.stop()
	}
	ctx, leave, ok := n.visit(ctx)
	defer leave()
	if !ok && req.Command != control.CommandStatus && req.Command != control.CommandStop {
		return control.Response{}, hint.Add(errs.New(errs.Unavailable, "the node is starting or stopping"), "try again when it serves: dfs status")
	}
	switch req.Command {
	case control.CommandToken:
		return n.makeToken(req)
	case control.CommandRemove:
		return control.Response{}, n.removeOther(ctx, req)
	case control.CommandMove:
		if n.mover == nil {
			return control.Response{}, errStaticMove(n.cfg.Cluster)
		}
		return n.mover.move(ctx, identity.Peer{Node: req.Node, Addr: req.Address})
	case control.CommandLeave:
		moving, err := n.askToLeave(ctx, req.Force)
		return control.Response{Moving: moving}, err
	case control.CommandReload:
		return control.Response{}, n.askToReload(ctx)
	case control.CommandScrub:
		return n.scrub(req)
	case control.CommandRetain:
		return control.Response{}, n.setPolicy(ctx, req.Policy)
	case control.CommandBudget:
		return control.Response{}, n.setBudget(ctx, req.Limits.History)
	case control.CommandHistory:
		h, err := n.historyReport(ctx)
		return control.Response{History: h}, err
	case control.CommandLimit:
		return control.Response{}, n.limit(ctx, req)
	case control.CommandQuotas:
		return control.Response{Quotas: n.quotas(req)}, nil
	case control.CommandMoment:
		m, err := n.moment(ctx, req)
		return control.Response{Moment: m}, err
	case control.CommandEntries:
		e, err := n.entries(ctx, req)
		return control.Response{Entries: e}, err
	case control.CommandChanges:
		c, err := n.changes(ctx, req.After)
		return control.Response{Changes: c}, err
	}
	st, err := n.status(ctx)
	if err != nil {
		return control.Response{}, err
	}
	return control.Response{Status: st}, nil
}

// visit has the engine and what it rests on stay open until leave is called. ok is false if they are not there yet, or about to be
// closed, which ends ctx.
func (n *instance) visit(ctx context.Context) (_ context.Context, leave func(), ok bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if !n.ready {
		return ctx, func() {}, false
	}
	n.visitors.Add(1)
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(n.visits, cancel)
	return ctx, func() { stop(); cancel(); n.visitors.Done() }, true
}

// closeToVisitors waits for those who look at the engine.
func (n *instance) closeToVisitors() error {
	n.mu.Lock()
	n.ready = false
	n.mu.Unlock()
	n.endVisits()
	n.visitors.Wait()
	return nil
}

// scrubPart is about how much of the log one request verifies, in bytes.
const scrubPart = 64 << 20

// scrub answers control.CommandScrub.
func (n *instance) scrub(req control.Request) (control.Response, error) {
	s, err := n.engine.Scrub(versionlog.LSN(req.From), scrubPart)
	return control.Response{Scrub: &control.Scrub{
		Next: uint64(s.Next), Done: s.Done, Records: s.Records, Bytes: s.Bytes, Repaired: s.Repaired, Damaged: s.Damaged, Lost: s.Lost,
	}}, err
}

// status collects all that the node tells about itself.
func (n *instance) status(ctx context.Context) (*control.Status, error) {
	ctx, leave, ready := n.visit(ctx)
	defer leave()
	n.mu.Lock()
	phase, swept := n.phase, n.swept
	n.mu.Unlock()
	st := &control.Status{
		Node: n.cfg.ID, Cluster: n.cfg.Cluster, Phase: phase, PID: os.Getpid(), Program: n.program,
		Incarnation: n.data.Incarnation, Started: n.began, Now: n.clock(), Mount: n.cfg.Mount, Data: n.data.Path,
		Listen: n.cfg.Listen, Consistency: n.cfg.Consistency, Memory: memory(),
		Members: []control.Member{}, Nodes: []control.Node{}, Subgroups: []control.Subgroup{}, Groups: []control.Group{},
	}
	n.addIdentity(st)
	if !ready {
		return st, nil
	}
	if phase == control.Waiting {
		st.Reason = n.waitingFor()
	}
	addLinks(st, n.fab)
	st.Log.Bytes, st.Log.Segments = n.vlog.Size()
	st.Log.Storage, st.Log.Sweep = n.storage, swept
	st.Log.End, st.Log.Durable = uint64(n.vlog.End()), uint64(n.vlog.Durable())
	st.Log.Free = max(0, n.space.disk().Room)
	st.Retention = n.retention()
	ctx, cancel := context.WithTimeout(ctx, statusPatience)
	defer cancel()
	engine, err := n.engine.Status(ctx)
	if err != nil {
		return st, nil // it is about to stop; the rest is still worth knowing
	}
	n.addEngine(st, &engine)
	return st, nil
}

// addIdentity fills in who belongs to the cluster, and how they talk.
func (n *instance) addIdentity(st *control.Status) {
	moves := n.roster.moves()
	for _, p := range withAddresses(n.roster.all(), moves) {
		st.Nodes = append(st.Nodes, control.Node{
			Node: p.Node, Address: p.Addr, MovePending: moves[p.Node] != "",
			Connected: p.Node == n.cfg.ID || n.links.connected(p.Node),
		})
	}
	if n.cfg.Listen != "" {
		st.Links = control.LinksPlain
	}
	if n.creds != nil {
		until := n.creds.Certificate().NotAfter
		st.Certificate = &until
		if !n.data.whose.Insecure {
			st.Links = control.LinksTLS
		}
	}
}

// addEngine fills in what the engine knows.
func (n *instance) addEngine(st *control.Status, engine *shards.Status) {
	if !engine.Open && st.Phase == control.Serving {
		st.Phase, st.Reason = control.Waiting, n.waitingFor() // mounted, but calls wait
	}
	if st.Phase == control.Waiting && len(engine.Blank) > 0 {
		st.Reason = fmt.Sprintf("nothing of this cluster is at %s: are the disks there mounted? If they are lost for good: dfs node recover", ids.Names(engine.Blank))
	}
	addresses := n.roster.others()
	addresses[n.cfg.ID] = n.cfg.advertised()
	st.View = engine.View.ID
	for _, m := range engine.View.Members {
		st.Members = append(st.Members, control.Member{
			Node: m.Node, Address: addresses[m.Node], Connected: m.Node == n.cfg.ID || n.links.connected(m.Node),
		})
	}
	for i := range st.Nodes {
		st.Nodes[i].InView = engine.View.Rank(st.Nodes[i].Node) >= 0
		st.Nodes[i].Full = slices.Contains(engine.Full, st.Nodes[i].Node)
	}
	if n.admission != nil {
		for _, p := range n.admission.expected() {
			st.Nodes = append(st.Nodes, control.Node{Node: p.Node, Address: p.Addr, Connected: n.links.connected(p.Node), Expected: true})
		}
	}
	for _, g := range engine.Groups {
		st.Groups = append(st.Groups, control.Group{
			Group: g.Group, Pending: g.Pending, Rings: []control.Ring{{Sender: n.cfg.ID, Used: int64(g.RingUsed), Size: int64(g.RingBytes)}},
		})
		for _, s := range g.Subgroups {
			st.Subgroups = append(st.Subgroups, control.Subgroup{
				Subgroup: s, Name: subgroupName(s), Group: g.Group,
				Replicas: engine.Subs[s].Keepers, Gaining: engine.Subs[s].Gaining,
				Delivered: g.Version.String(), Persisted: g.Durable.String(), Frontier: g.Frontier,
			})
		}
		if g.Stalled || errs.KindOf(engine.Absent) == errs.NoSpace {
			st.Reason = "the log has no room: free space on the disk of " + n.data.Path
		} else if engine.Absent != nil {
			st.Reason = "this node takes no part for now: " + engine.Absent.Error()
		}
	}
	if engine.Copied > 0 {
		st.Reason = fmt.Sprintf("getting a copy of everything from node %d: %v so far", engine.Fetches, Size(engine.Copied>>20<<20))
	}
	for _, p := range n.roster.all() {
		if p.Node == n.cfg.ID && st.Reason == "" {
			st.Reason = handingOver(p, engine)
		}
	}
	if len(engine.Awaited) > 0 && (st.Reason == "" || st.Phase == control.Waiting) {
		st.Reason = fmt.Sprintf("reads wait for data that is only at %s: start one", ids.Names(engine.Awaited))
	}
	if engine.Fetches != 0 && st.Reason == "" {
		st.Reason = fmt.Sprintf("fetching what it missed from node %d", engine.Fetches)
	}
}

// waitingFor says in words why the node does not serve yet.
func (n *instance) waitingFor() string {
	if trouble := n.links.trouble(); trouble != "" {
		if moved := n.unannouncedMove(); moved != "" && !strings.Contains(trouble, moved) {
			trouble += "; " + moved
		}
		return trouble
	}
	return "agreeing with the other nodes on where to go on"
}

// subgroupName is what people call a subgroup.
func subgroupName(s ids.Subgroup) string {
	if s == ids.Namespace {
		return "namespace"
	}
	return "data " + strconv.Itoa(int(s))
}

// memory looks at this process.
func memory() control.Memory {
	heap := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(heap)
	m := control.Memory{Heap: int64(heap[0].Value.Uint64()), Limit: debug.SetMemoryLimit(-1)}
	if text, err := os.ReadFile("/proc/self/statm"); err == nil {
		if fields := strings.Fields(string(text)); len(fields) > 1 {
			pages, _ := strconv.ParseInt(fields[1], 10, 64)
			m.Resident = pages * int64(os.Getpagesize())
		}
	}
	return m
}
