package object

import (
	"slices"
	"sync/atomic"

	"dfs/internal/leaf/errs"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// hangTicks is the number of looks within Options.HangTimeout. A host counts them instead of
// reading the clock, so that a pause of its own program makes it accuse nobody.
const hangTicks = 5

// queryPatience is how many times Options.HangTimeout a replica may wait for a query. A slow query says
// nothing about the host, and callers use the other replicas meanwhile.
const queryPatience = 6

// A pulse shows whether a replica advances while it runs, or waits for, the application's code.
type pulse struct {
	beats  atomic.Uint64
	inside atomic.Bool
	queued atomic.Bool // it waits for the readers of the state, or is one itself
}

func (p *pulse) enter() {
	p.beats.Add(1)
	p.inside.Store(true)
}

func (p *pulse) exit() { p.inside.Store(false) }

// watchReplicas takes this host out of the roster while one of its replicas is stuck in the
// application's code, so that the shard map replaces it (OB12).
func (o *Object) watchReplicas() {
	beats := make([]uint64, len(o.shards))
	still := make([]int, len(o.shards))
	for o.sched.Sleep(o.ctx, o.options.HangTimeout/hangTicks) == nil {
		var stuck []*Shard
		for i, s := range o.shards {
			r := s.replica.Load()
			if r == nil {
				continue
			}
			still[i]++
			if !r.pulse.inside.Load() || r.pulse.beats.Load() != beats[i] {
				beats[i] = r.pulse.beats.Load()
				still[i] = 0
			}
			hung := still[i] >= hangTicks
			replaced := hung
			if r.pulse.queued.Load() {
				hung = still[i] > 0
				replaced = still[i] >= queryPatience*hangTicks
			}
			if replaced {
				stuck = append(stuck, s)
			}
			if r.hung.Swap(hung) != hung {
				r.log.Warn("the replica waits for a slow method, or has recovered", "waits", hung)
				r.publish(func() {})
			}
		}
		if o.hung.Swap(len(stuck) > 0) != (len(stuck) > 0) {
			o.notify()
		}
		if len(stuck) == 0 {
			continue
		}
		if s, err := o.node.client.Session(o.ctx); err == nil {
			o.evict(s, s.Self(), stuck)
		}
	}
}

// watchPeers evicts the hosts whose program does not answer although their node does (OB12).
func (o *Object) watchPeers() {
	tick := o.options.HangTimeout / hangTicks
	missed := map[streams.MemberID]int{}
	for pause := tick; o.sched.Sleep(o.ctx, pause) == nil; {
		s, err := o.node.client.Session(o.ctx)
		if err != nil {
			return
		}
		before := missed
		pause = tick
		missed = map[streams.MemberID]int{}
		for _, peer := range o.watched(s.Self()) {
			_, err := o.shards[0].call(o.ctx, s, peer, &request{verb: verbPing}, tick)
			if errs.KindOf(err) != errs.WouldBlock {
				continue
			}
			pause = 0
			missed[peer] = before[peer] + 1
			if missed[peer] == hangTicks {
				o.log.Warn("a host does not answer; replacing it", "host", peer)
				o.evict(s, peer, o.shards)
				missed[peer] = 0
			}
		}
	}
}

// watched returns the next host in the roster, and the members of this host's shards that the roster
// lacks. So each member is watched, at a cost that does not grow with the number of hosts.
func (o *Object) watched(self streams.MemberID) (peers []streams.MemberID) {
	v := o.view.Load()
	if v == nil || !slices.Contains(v.Hosts, self) {
		return nil
	}
	if next := v.Hosts[(slices.Index(v.Hosts, self)+1)%len(v.Hosts)]; next != self {
		peers = append(peers, next)
	}
	for _, s := range o.shards {
		if r := s.replica.Load(); r != nil {
			for _, m := range r.currentMembers() {
				if !slices.Contains(v.Hosts, m.ID) && !slices.Contains(peers, m.ID) {
					peers = append(peers, m.ID)
				}
			}
		}
	}
	return peers
}

// evict removes a host from some shards and from the roster. It joins again when it notices that.
// The last ready member of a volatile shard stays, because it has the only state. It stays in the
// roster too, so that nobody sends an update that it lacks.
func (o *Object) evict(s session.Session, host streams.MemberID, shards []*Shard) {
	stays := false
	for _, shard := range shards {
		op := streams.Op{Code: streams.Leave, Stream: shard.id, Member: host, Ready: o.spec.Volatile}
		_, err := client.Submit(o.ctx, o.sched, s, &op, nil) // the caller tries again
		stays = stays || errs.KindOf(err) == errs.Busy
	}
	if !stays {
		op := streams.Op{Code: streams.Leave, Stream: rosterOf(o.name), Member: host}
		_, _ = client.Submit(o.ctx, o.sched, s, &op, nil)
	}
}
