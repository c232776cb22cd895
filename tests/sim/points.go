package sim

import (
	"fmt"
	"strings"

	"github.com/fxamacker/cbor/v2"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/views"
)

// point is a stage of a view change at which a fault can be injected.
type point int

// The points up to pointInstalled follow the sending of a view message, and equal its kind.
const (
	pointState point = iota + 1
	pointPrepare
	pointPromise
	pointPropose
	pointAccepted
	pointDecided
	pointReady
	pointCommit
	pointInstalled
	pointPersisted // a promise, proposal or view was saved
	pointTrimmed   // records up to the trim were appended
	pointSynced    // records up to the trim were synced
	pointActivated // the rings of the next view are registered
	pointOpening   // the first row of an open view is pushed
	pointCount
)

var pointNames = [pointCount]string{
	"", "State", "Prepare", "Promise", "Propose", "Accepted", "Decided", "Ready", "Commit", "Installed",
	"persisted", "trim delivered", "trim synced", "activated", "opened",
}

// points counts how often each point was reached, and the faults injected there.
type points struct {
	share  int // inject a fault once in share times; 0 disables injection
	passed [pointCount]int
	killed [pointCount]int // crashes of the node at the point
	other  [pointCount]int // peer crashes, pauses and partitions
}

func (p *points) add(o *points) {
	for i := range p.passed {
		p.passed[i] += o.passed[i]
		p.killed[i] += o.killed[i]
		p.other[i] += o.other[i]
	}
}

// String formats the counts as a table.
func (p *points) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%-16s %9s %14s %14s\n", "point", "passed", "killed there", "other faults")
	for i := pointState; i < pointCount; i++ {
		fmt.Fprintf(&b, "%-16s %9d %14d %14d\n", pointNames[i], p.passed[i], p.killed[i], p.other[i])
	}
	return b.String()
}

// reach records that m has reached a point, and may inject a fault. peer is the message's
// recipient, or 0. To crash m in mid-step it marks m as dying: the step runs to its end, but its
// network and disk output is discarded.
func (f *faults) reach(m *machine, at point, peer ids.NodeID) {
	if m.dying || m.node == nil {
		return
	}
	p := &f.points
	p.passed[at]++
	share := p.share
	if at == pointState {
		share *= 8 // State messages are frequent
	}
	if !f.on || share == 0 || f.w.rng.IntN(share) > 0 {
		return
	}
	f.w.note(m.id, "at "+pointNames[at], uint64(peer), 0)
	victim := m
	if peer != 0 && f.w.rng.IntN(3) == 0 {
		victim = f.w.machines[peer-1]
	}
	what := f.w.rng.IntN(6)
	if what < 4 && victim == m {
		p.killed[at]++
		m.dying, m.dyingPower = true, what == 0
		incarnation := m.incarnation
		f.w.after(0, func() { // in case m is not inside a step
			if m.incarnation == incarnation && m.dying {
				f.crash(m, m.dyingPower)
			}
		})
		return
	}
	p.other[at]++
	incarnation := victim.incarnation
	f.w.after(0, func() {
		switch {
		case !f.on || victim.incarnation != incarnation:
		case what < 4:
			f.crash(victim, what == 0)
		case what == 4:
			f.stop(victim, f.outageDuration())
		default:
			f.isolate(victim)
		}
	})
}

// errDying is the result of all disk writes on a dying machine.
var errDying = errs.New(errs.IO, "injected: the process ends here")

// viewHeader has the fields of a view message that the faults depend on; see package views.
type viewHeader struct {
	Kind   point        `cbor:"1,keyasint"`
	Ballot views.Ballot `cbor:"3,keyasint"`
}

// headerOf decodes a view message. It panics if the encoding has changed, because the simulator would
// otherwise go on without any fault during view changes.
func headerOf(msg []byte) (h viewHeader) {
	if err := cbor.Unmarshal(msg[1:], &h); err != nil || h.Kind < pointState || h.Kind > pointInstalled {
		panic(fmt.Sprintf("view message of kind %d: %v", h.Kind, err))
	}
	return h
}

// viewMessage returns the point for a control message, if it is a view message. Those start with the byte 1.
func viewMessage(msg []byte) (point, bool) {
	if len(msg) < 2 || msg[0] != 1 {
		return 0, false
	}
	return headerOf(msg).Kind, true
}

// ballotOf returns the ballot of a Prepare message.
func ballotOf(msg []byte) views.Ballot { return headerOf(msg).Ballot }
