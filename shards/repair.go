package shards

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// Damaged data is fetched again from another replica:
//
//	request  version u64
//	reply    version u64 | the record, or nothing
//
// The request goes to all nodes that there is a link to; the first good copy wins. As with data that is not here, readers wait while
// somebody may have one.

// repairTime is how long the others are asked at least.
const repairTime = 5 * time.Second

// repairAgain is how often the others are asked for it.
const repairAgain = time.Second

// repair is a reader that waits for a copy of a record.
type repair struct {
	answer
	version ids.Version
	sub     ids.Subgroup
	lsn     versionlog.LSN
}

// askRepair asks the others for a copy of a record.
func (n *Node) askRepair(lsn versionlog.LSN) *repair {
	r := &repair{answer: newAnswer(), lsn: lsn}
	_, err := n.cfg.Log.Head(lsn)
	if kind := errs.KindOf(err); kind != errs.Corrupt && kind != errs.IO {
		n.askForData(r)
		return r
	}
	n.mend(lsn, func(err error) {
		if err != nil {
			r.finish(err)
			return
		}
		n.cfg.Work(func() {
			if _, err := n.cfg.Log.Record(lsn); err != nil { // its data is damaged, too
				n.askForData(r)
				return
			}
			r.finish(nil)
		})
	})
	return r
}

func (n *Node) askForData(r *repair) {
	head, err := n.cfg.Log.Head(r.lsn)
	if err != nil {
		r.finish(err)
		return
	}
	h := head.Header()
	r.version, r.sub = h.Version, h.Subgroup
	n.post(event{kind: repairAsked, repair: r})
}

// startRepair asks the others, if there are any.
func (n *Node) startRepair(r *repair) {
	if len(*n.configured.Load()) == 1 {
		r.finish(errNoCopy)
		return
	}
	w := n.repairs[r.version]
	if w == nil {
		w = &repairs{sub: r.sub}
		n.repairs[r.version] = w
	}
	w.waiting = append(w.waiting, r)
	n.askForCopies(r.version, w)
}

func (n *Node) askForCopies(v ids.Version, w *repairs) {
	w.asked, w.denied = n.cfg.Monotonic(), nil
	msg := binary.LittleEndian.AppendUint64([]byte{forCopy}, uint64(v))
	for _, p := range n.core.Connected() {
		if p != n.cfg.Self.Node {
			n.fab.Send(p, msg)
		}
	}
}

// tickRepairs asks again, for there may be links to others now, and ends those that have waited for too long.
func (n *Node) tickRepairs(passed time.Duration) {
	now := n.cfg.Monotonic()
	for _, v := range slices.Sorted(maps.Keys(n.repairs)) { // a simulation is to be repeatable
		w := n.repairs[v]
		w.waited += passed
		w.waiting = slices.DeleteFunc(w.waiting, func(r *repair) bool { return r.left.Load() })
		switch {
		case len(w.waiting) == 0:
			delete(n.repairs, v)
		case now-w.asked <= repairAgain:
		case w.waited > repairTime && !n.mayCome(w.sub, w.denied), n.cfg.Soft > 0 && w.waited > max(n.cfg.Soft, repairTime):
			n.endRepairs(v, errNoCopy)
		default:
			n.askForCopies(v, w)
		}
	}
}

var errNoCopy = errs.New(errs.Unavailable, "no other node has sent a good copy")

func (n *Node) endRepairs(v ids.Version, err error) {
	for _, r := range n.repairs[v].waiting {
		r.finish(err)
	}
	delete(n.repairs, v)
}

// repairs are the readers that wait for the same record.
type repairs struct {
	sub     ids.Subgroup
	waited  time.Duration
	asked   time.Duration // the others were, last
	denied  []ids.NodeID  // who has said since that it has no good copy
	waiting []*repair
}

// onCopy repairs a record with another replica's copy, if that is good.
func (n *Node) onCopy(from ids.NodeID, b []byte) error {
	if len(b) < 8 {
		return errs.New(errs.Corrupt, "copy of a record in %d bytes", len(b))
	}
	version := ids.Version(binary.LittleEndian.Uint64(b))
	w := n.repairs[version]
	if w == nil || len(w.waiting) == 0 {
		return nil // nobody waits any more
	}
	w.denied = append(w.denied, from) // a good copy ends it all
	if len(b) == 8 {
		return nil
	}
	r, err := record.Parse(b[8:])
	if err == nil && r.Gone() {
		n.endRepairs(version, errs.New(errs.Stale, "nobody needs the data of version %v any more", version))
		return nil
	}
	if err == nil {
		err = r.VerifyData()
	}
	if err != nil {
		return err // another one's copy may be better
	}
	lsn := w.waiting[0].lsn
	n.cfg.Work(func() { // it may have to wait for a Sweep
		n.post(event{kind: repairMade, version: version, err: n.cfg.Log.Repair(lsn, r)})
	})
	return nil
}

// onRepairMade tells those who wait for a record.
func (n *Node) onRepairMade(version ids.Version, err error) {
	switch {
	case errs.KindOf(err) == errs.Corrupt:
		n.log.Warn("a copy was refused", "version", version, "err", err) // another one's may be better
	case n.repairs[version] != nil:
		n.endRepairs(version, err)
	}
}

// Scrubbed is what a part of a Scrub found.
type Scrubbed struct {
	Next     versionlog.LSN // where to go on
	Done     bool           // that was the end of the log
	Records  int64
	Bytes    int64
	Repaired int64
	Damaged  []string // what could not be repaired
	Lost     int64    // of that, what no other node had a good copy of
}

// repairSoon repairs a record if somebody who is there has a good copy.
func (n *Node) repairSoon(lsn versionlog.LSN) error {
	ctx, cancel := context.WithTimeout(context.Background(), repairTime)
	defer cancel()
	err := n.await(ctx, &n.askRepair(lsn).answer)
	if errs.KindOf(err) == errs.Interrupted {
		return errNoCopy
	}
	return err
}

// Scrub verifies the log from a position on, about budget bytes of it, and repairs what is damaged. 0 is the beginning.
// At the beginning it also has data asked for again that no node had. It returns early after damage that is not repaired.
func (n *Node) Scrub(from versionlog.LSN, budget int64) (Scrubbed, error) {
	s := Scrubbed{Next: from}
	if from == 0 {
		n.post(event{kind: missingWanted})
	}
	for {
		err := n.cfg.Log.Scan(s.Next, func(lsn versionlog.LSN, r record.Record) error {
			s.Next = lsn + versionlog.LSN(r.Size())
			s.Records++
			s.Bytes += int64(r.Size())
			if s.Bytes >= budget {
				return errEnough
			}
			return nil
		})
		var damage *versionlog.Damage
		switch {
		case err == nil:
			s.Done = true
			return s, nil
		case errors.Is(err, errEnough):
			return s, nil
		case !errors.As(err, &damage):
			return s, err
		}
		fail := n.repairSoon(damage.LSN)
		if fail != nil && damage.Head {
			fail = errs.Wrap(errs.KindOf(fail), fail, "what is in the %d bytes from there to the next good record is not known", damage.Next-damage.LSN)
		}
		if fail != nil {
			if errs.KindOf(fail) != errs.Stale {
				s.Damaged = append(s.Damaged, fmt.Sprintf("%v: %v", err, fail))
			}
			if errs.KindOf(fail) == errs.Unavailable {
				s.Lost++
			}
			s.Next = damage.Next
			return s, nil // it may have taken long, and there may be more of these
		}
		s.Next = damage.LSN
		s.Repaired++
	}
}
