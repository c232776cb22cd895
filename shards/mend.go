package shards

import (
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"time"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// A damaged head hides what an operation was, and where the next one begins. All logs have the same operations in the same order, so another
// node is asked for what lies between the good heads around it, in the words in which a log is fetched (see fetch.go). Each answers with what it has: the
// one that is to go on with its log may be the one that cannot read it.

// toMend is the number of such requests.
const toMend = math.MaxUint64

// mending is the closing of a gap in the log.
type mending struct {
	gap   versionlog.Gap
	over  []func(error)   // called by the steps
	began time.Duration   // of Monotonic
	peer  ids.NodeID      // being asked, 0 for nobody
	asked time.Duration   // when it was
	ops   []record.Record // that it has sent
	after moment          // of the last of them
	fails error           // why it comes to nothing if nobody knows better
}

// mend has a damaged head repaired, beside the steps. They call over when that is done, or has failed.
func (n *Node) mend(lsn versionlog.LSN, over func(error)) {
	gap, err := n.cfg.Log.Gap(lsn)
	n.post(event{kind: mendAsked, mending: &mending{gap: gap, over: []func(error){over}}, err: err})
}

// mendFor is mend if a damaged head is why something failed.
func (n *Node) mendFor(err error, over func(error)) {
	if damage := (*versionlog.Damage)(nil); errors.As(err, &damage) && damage.Head {
		n.mend(damage.LSN, over)
	} else if err != nil {
		over(err)
	}
}

// startMend asks the others for what lies in a gap, if nobody did.
func (n *Node) startMend(m *mending, err error) {
	if err != nil {
		m.over[0](err)
		return
	}
	for _, o := range n.mends {
		if o.gap.From == m.gap.From {
			o.over = append(o.over, m.over...)
			return
		}
	}
	n.mends = append(n.mends, m)
	m.began, m.fails = n.cfg.Monotonic(), errNoCopy
	n.askMend(m)
}

// askMend asks the next of the others.
func (n *Node) askMend(m *mending) {
	peers := slices.DeleteFunc(n.core.Connected(), func(p ids.NodeID) bool { return p <= m.peer || p == n.cfg.Self.Node })
	m.asked, m.peer = n.cfg.Monotonic(), 0
	if len(peers) > 0 {
		m.peer, m.ops, m.after = peers[0], nil, moment{m.gap.After, m.gap.Stamp}
		n.sendFetch(m.peer, toMend, 0, m.after, &n.homes)
	}
}

// tickMends asks others where one does not answer, and gives up after a while if nobody is away who may know.
func (n *Node) tickMends() {
	all := len(n.core.Connected()) == len(*n.configured.Load())
	for _, m := range slices.Clone(n.mends) {
		switch now := n.cfg.Monotonic(); {
		case all && now-m.began > repairTime, n.cfg.Soft > 0 && now-m.began > max(n.cfg.Soft, repairTime):
			n.endMend(m, m.fails)
		case now-m.asked > repairAgain:
			n.askMend(m)
		}
	}
}

// onMended asks another one if what came does not fit: its data may be damaged where it was, too.
func (n *Node) onMended(m *mending, err error) {
	if errs.KindOf(err) == errs.Corrupt {
		m.fails = err
		n.askMend(m)
		return
	}
	n.endMend(m, err)
}

func (n *Node) endMend(m *mending, err error) {
	n.mends = slices.DeleteFunc(n.mends, func(o *mending) bool { return o == m })
	if err == nil {
		n.log.Warn("a damaged place in the log was written again, as another node has it", "from", m.gap.From, "to", m.gap.To, "operations", len(m.ops))
	}
	for _, over := range m.over {
		over(err)
	}
	m.over = nil
}

// mendingBy returns the gap for which a reply to a request is meant, nil if it is meant for none.
func (n *Node) mendingBy(from ids.NodeID, number uint64, after ids.Version) *mending {
	for _, m := range n.mends {
		if number == toMend && m.peer == from && m.after.ver == after {
			return m
		}
	}
	return nil
}

// onMissed takes what another node has of what lies in a gap.
func (n *Node) onMissed(m *mending, kind byte, b []byte) error {
	ops, err := fetched(b, m.after, len(n.subs))
	if err != nil || kind > replyLast {
		n.askMend(m)
		return err
	}
	for _, r := range ops {
		h := r.Header()
		if m.after = (moment{h.Version, h.Timestamp}); h.Version <= m.gap.Last {
			m.ops = append(m.ops, slices.Clone(r))
		}
	}
	if kind == replyMore && m.after.ver < m.gap.Last {
		m.asked = n.cfg.Monotonic()
		n.sendFetch(m.peer, toMend, 0, m.after, &n.homes)
		return nil
	}
	n.cfg.Work(func() {
		n.post(event{kind: gapMended, mending: m, err: n.cfg.Log.Mend(m.gap, m.ops, n.copiesIn(m.gap))})
	})
	return nil
}

// copiesIn returns heads of the copies of data that the index knows of in a gap, by their places.
func (n *Node) copiesIn(g versionlog.Gap) map[versionlog.LSN]record.Record {
	copies := map[versionlog.LSN]record.Record{}
	for _, row := range n.cfg.Index.MetaRows(copyKey(0), copyKey(g.From)) { // they come after what they are copies of
		of := versionlog.LSN(binary.BigEndian.Uint64(row[len(row)-8:]))
		if at, ok := n.copyHere(of); ok && at >= g.From && at < g.To {
			if head, err := n.cfg.Log.Head(of); err == nil {
				copies[at] = versionlog.GoneCopyOf(head)
			}
		}
	}
	return copies
}
