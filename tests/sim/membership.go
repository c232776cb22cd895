package sim

import (
	"context"
	"slices"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/nvm/nvmtest"
	"dfs/views"
)

// changes tracks the membership changes of a run. Spare machines join, singly or in groups; members
// leave, running or crashed; and a node that lost its disk is replaced under the same ID.
type changes struct {
	w        *world
	newest   views.View       // newest view installed on any node
	requests []*changeRequest // outstanding reconfiguration requests
	replaced *machine         // being removed, to rejoin with an empty disk
}

// changeRequest is a reconfiguration submitted to a machine during a view.
type changeRequest struct {
	by          *machine
	incarnation uint32
	view        ids.ViewID
	done        bool
}

// present returns the machines that currently exist, whether or not they are running.
func (w *world) present() (all []*machine) {
	for _, m := range w.machines {
		if !m.absent {
			all = append(all, m)
		}
	}
	return all
}

// fullyReplicated is like stableView, but also requires that every configured node is active in the
// view and has no corrupt data. Only then is it safe to lose a disk.
func (w *world) fullyReplicated() (views.View, bool) {
	v, ok := w.stableView()
	for _, p := range v.Nodes {
		m := w.machines[p.Node-1]
		m.pruneRepaired()
		if m.node == nil || m.ringView != v.ID || m.wedged || len(m.rot) > 0 || m.dying {
			return v, false
		}
	}
	return v, ok && len(v.Members) == len(v.Nodes)
}

// mayNeedCopyOf reports whether another machine has corrupt data, of which m may have the last good copy.
func (w *world) mayNeedCopyOf(m *machine) bool {
	return slices.ContainsFunc(w.present(), func(other *machine) bool {
		other.pruneRepaired()
		return other != m && len(other.rot) > 0
	})
}

// pending reports whether any reconfiguration is undecided. If the requesting machine crashed, the
// next view decides it.
func (c *changes) pending() bool {
	c.requests = slices.DeleteFunc(c.requests, func(a *changeRequest) bool {
		return a.done || (a.by.incarnation != a.incarnation || a.by.node == nil) && c.newest.ID > a.view
	})
	return len(c.requests) > 0
}

// stableView returns the newest view, and reports whether no membership change is in progress.
func (w *world) stableView() (views.View, bool) {
	v := w.changes.newest
	return v, v.ID > 0 && w.changes.replaced == nil && !w.changes.pending()
}

// follow reacts to an installed view by starting the machines that it adds and destroying those
// that it removes.
func (c *changes) follow(v views.View) {
	if v.ID <= c.newest.ID {
		return
	}
	before := c.newest
	c.newest = v
	for _, p := range v.Nodes {
		if m := c.w.machines[p.Node-1]; m.absent && !m.removed && m != c.replaced {
			c.w.after(about(c.w.faults.rng, 20*time.Millisecond), func() { c.provision(m, v.Nodes) })
		}
	}
	for _, p := range before.Nodes {
		if m := c.w.machines[p.Node-1]; !v.Configured(p.Node) {
			m.removed = m != c.replaced
			c.w.after(about(c.w.faults.rng, 20*time.Millisecond), func() { c.destroy(m) })
		}
	}
}

// provision starts an absent machine with the given initial configuration.
func (c *changes) provision(m *machine, nodes []views.Peer) {
	if m.absent && !m.removed {
		m.absent, m.nodes = false, nodes
		m.start()
	}
}

// destroy stops a machine that is no longer configured, and wipes its disk.
func (c *changes) destroy(m *machine) {
	c.w.note(m.id, "is gone", b2u(m == c.replaced), 0)
	m.absent = true
	if m == c.replaced {
		c.replaced = nil
	}
	m.halt()
	m.disk, m.kv, m.checkpoint = nvmtest.NewCrashableDir(), index.NewMem(), index.NewMem()
	m.state, m.floor, m.rot = views.PersistentState{}, 0, nil
	m.pos, m.synced, m.claimed, m.diverged, m.diskFaulty, m.badFiles, m.logLost = 0, 0, 0, false, false, false, false
	c.w.order.crashed(m)
}

// request submits a reconfiguration to the machine by.
func (c *changes) request(by *machine, what string, fn func([]views.Peer) []views.Peer) {
	change, err := by.node.ReconfigureAsync(fn)
	if err != nil {
		c.w.fail("node %d rejected a reconfiguration: %v", by.id, err)
	}
	c.w.note(by.id, what, 0, 0)
	a := &changeRequest{by: by, incarnation: by.incarnation, view: c.newest.ID}
	c.requests = append(c.requests, a)
	by.wake()
	by.await("change", change.Ready, func() {
		a.done = true
		switch err := change.Wait(context.Background()); {
		case err == nil:
			c.w.count.changed++
		case errs.KindOf(err) != errs.Unavailable:
			c.w.fail("reconfiguration on node %d failed: %v", by.id, err)
		}
	})
}

// with returns a reconfiguration that adds m.
func with(m *machine) func([]views.Peer) []views.Peer {
	return func(now []views.Peer) []views.Peer {
		if m.removed || slices.ContainsFunc(now, func(p views.Peer) bool { return p.Node == m.id }) {
			return now
		}
		return append(slices.Clone(now), views.Peer{Node: m.id})
	}
}

func without(id ids.NodeID) func([]views.Peer) []views.Peer {
	return func(now []views.Peer) []views.Peer {
		return slices.DeleteFunc(slices.Clone(now), func(p views.Peer) bool { return p.Node == id })
	}
}

// member returns a random running, configured machine other than except, or nil if there is none.
func (f *faults) member(except *machine) *machine {
	var all []*machine
	for _, p := range f.w.changes.newest.Nodes {
		if m := f.w.machines[p.Node-1]; m.node != nil && m != except && !m.dying {
			all = append(all, m)
		}
	}
	if len(all) == 0 {
		return nil
	}
	return pick(f.rng, all...)
}

// join adds a spare machine, which starts at or after the time of the request. The reconfiguration
// waits for it to catch up.
func (f *faults) join() {
	var out []*machine
	for _, m := range f.w.machines {
		if !m.removed && m != f.w.changes.replaced && !f.w.changes.newest.Configured(m.id) {
			out = append(out, m)
		}
	}
	by := f.member(nil)
	if len(out) == 0 || by == nil {
		return
	}
	m := pick(f.rng, out...)
	nodes := with(m)(f.w.changes.newest.Nodes)
	f.w.after(pick(f.rng, 0, about(f.rng, 50*time.Millisecond)), func() { f.w.changes.provision(m, nodes) })
	f.w.changes.request(by, "lets a node in", with(m))
}

// storm adds several machines at once.
func (f *faults) storm() {
	for range 3 {
		f.w.after(about(f.rng, 5*time.Millisecond), func() {
			if f.on {
				f.join()
			}
		})
	}
}

// leaving returns a reconfiguration that starts or cancels the draining of a node.
func leaving(id ids.NodeID, is bool) func([]views.Peer) []views.Peer {
	return func(now []views.Peer) []views.Peer {
		now = slices.Clone(now)
		for i := range now {
			if now[i].Node == id {
				now[i].Leaving = is
			}
		}
		return now
	}
}

// leave removes a running or crashed node. Half of the time it drains the node first, and may then
// cancel the removal.
func (f *faults) leave() {
	view, ok := f.w.fullyReplicated()
	if !ok || len(view.Nodes) < 2 {
		return
	}
	m := f.w.machines[pick(f.rng, view.Nodes...).Node-1]
	if f.rng.IntN(2) == 0 {
		f.w.changes.request(f.member(nil), "has a node hand over", leaving(m.id, true))
		f.w.after(about(f.rng, 500*time.Millisecond), func() {
			view, ok := f.w.stableView()
			by := f.member(nil)
			switch {
			case !f.on || by == nil || !view.Configured(m.id):
			case ok && len(view.Nodes) > 1 && !f.w.mayNeedCopyOf(m) && f.rng.IntN(3) > 0:
				f.w.changes.request(by, "takes a node out that has handed over", without(m.id))
			case f.rng.IntN(2) == 0:
				f.w.changes.request(by, "has a node stay", leaving(m.id, false))
			}
		})
		return
	}
	by := m
	if f.rng.IntN(2) == 0 {
		by = f.member(m)
	}
	if by != m && f.rng.IntN(2) == 0 {
		f.crash(m, f.rng.IntN(2) == 0)
	}
	f.w.changes.request(by, "takes a node out", without(m.id))
}

// replace simulates the loss of a disk: the node crashes, is removed, and rejoins empty.
func (f *faults) replace() {
	view, ok := f.w.fullyReplicated()
	if !ok || len(view.Nodes) < 3 {
		return
	}
	m := f.w.machines[pick(f.rng, view.Nodes...).Node-1]
	by := f.member(m)
	m.absent = true
	m.crash(false)
	f.w.changes.replaced = m
	f.w.count.replaced++
	f.w.changes.request(by, "takes a node out that has lost its disk", without(m.id))
	// If the removal is still undecided, bring the node back with its disk intact.
	f.w.after(4*suspectAfter+min(about(f.rng, time.Second), 4*time.Second), func() { // well within livenessTimeout
		if f.w.changes.replaced == m {
			f.w.changes.replaced = nil
			f.w.changes.provision(m, m.nodes)
		}
	})
}
