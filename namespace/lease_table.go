package namespace

import (
	"cmp"
	"encoding/binary"
	"maps"
	"slices"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// A leaseTable holds the lease records that one operation has changed, until save. A change does
// not read its own writes. Without the table, an Intend that recalls two leases of one holder would
// overwrite the first recall with the second.
type leaseTable struct {
	c         *change
	now       hlc.Timestamp
	dirs      map[ids.Ino][]tenure
	holdings  map[ids.NodeID]*Holding
	delegates Delegates
}

func newLeaseTable(c *change) *leaseTable {
	return &leaseTable{c, hlc.Timestamp(c.now), map[ids.Ino][]tenure{}, map[ids.NodeID]*Holding{}, GetDelegates(c.r)}
}

// holding loads a Holding for modification.
func (l *leaseTable) holding(node ids.NodeID) *Holding {
	if l.holdings[node] == nil {
		l.holdings[node] = new(GetHolding(l.c.r, node))
	}
	return l.holdings[node]
}

// enter returns the Holding of the operation's holder. It returns nil for a delayed operation of a
// mount that has since restarted. The first operation of a new incarnation ends the leases and
// intents of the previous incarnation.
func (l *leaseTable) enter(who Holder) *Holding {
	h := l.holding(who.Node)
	switch {
	case who.Incarnation < h.Incarnation:
		return nil
	case who.Incarnation > h.Incarnation:
		l.end(who.Node)
		h.Incarnation = who.Incarnation
	}
	return h
}

// end removes all leases, intents and reservations of a holder. Unanswered recalls are charged as
// if answered now. Otherwise a slow holder could avoid every ban by starting a new incarnation
// instead of answering.
func (l *leaseTable) end(node ids.NodeID) {
	h := l.holding(node)
	if len(h.Recalls) > 0 && l.chargeAnswer(h, h.Recalls[0].At) {
		l.ban(h)
	}
	h.Asked = 0
	l.endDelegation(node, false)
	l.takeAll(node, AllIntents)
}

func (l *leaseTable) tenures(dir ids.Ino) []tenure {
	if all, changed := l.dirs[dir]; changed {
		return all
	}
	return loadTenures(l.c.r, dir)
}

// update applies edit to a holder's tenure on a directory, or to an empty tenure if the holder has
// none there.
func (l *leaseTable) update(node ids.NodeID, dir ids.Ino, edit func(*tenure)) {
	all := l.tenures(dir)
	i := slices.IndexFunc(all, func(t tenure) bool { return t.node == node })
	t := tenure{node: node}
	if i >= 0 {
		t = all[i]
	}
	old := t
	edit(&t)
	switch {
	case t == old:
		return
	case i < 0:
		all = append(all, t)
		l.holding(node).Dirs++
		l.c.put(heldKey(node, dir), nil)
	case t.lease|t.intent == 0:
		all = slices.Delete(all, i, i+1)
		l.holding(node).Dirs--
		l.c.delete(heldKey(node, dir))
	default:
		all[i] = t
	}
	l.dirs[dir] = all
}

// takeAll ends all leases that a holder had before this operation, and drops the recalls of those
// leases. It also removes the given parts from all of the holder's intents.
func (l *leaseTable) takeAll(node ids.NodeID, intents Parts) {
	h := l.holding(node)
	h.Since = l.now
	h.Recalls = nil
	l.revokeDelegation(node)
	l.takeShared(node, intents)
}

// takeShared is takeAll without the exclusive leases. It answers no recall.
func (l *leaseTable) takeShared(node ids.NodeID, intents Parts) {
	if l.holding(node).Dirs == 0 {
		return
	}
	l.c.r.Scan(heldKey(node, 0), append(heldKey(node, ^ids.Ino(0)), 0), func(k, _ []byte) bool {
		dir := ids.Ino(binary.BigEndian.Uint64(k[len(k)-8:]))
		l.update(node, dir, func(t *tenure) {
			t.lease = 0
			t.intent = t.intent &^ intents
		})
		return true
	})
}

// contest handles a request for a lease that meets the tenure t of another mount, the writer. It
// returns the parts on which the writer still has an intent. If ask is set, contest asks the writer
// to return its unused intents.
//
// A dead mount would keep leases away, so its intents lapse after abandonedAfter. That is safe for
// names and attributes: if the mount is alive after all, its changes fail with errs.Leased. An
// intent on Contents must stay. The data shards cannot see leases, and would accept a write that
// makes the new holder's cache stale.
func (l *leaseTable) contest(t tenure, dir ids.Ino, ask bool) Parts {
	writer := l.holding(t.node)
	if writer.Asked != 0 && l.now-writer.Asked > hlc.Timestamp(abandonedAfter) {
		t.intent &= Contents // if the writer is alive after all, the namespace refuses its changes
		l.update(t.node, dir, func(stored *tenure) { stored.intent = t.intent })
	}
	if ask && t.intent != 0 {
		writer.Asked = cmp.Or(writer.Asked, l.now)
	}
	return t.intent
}

// recall asks a holder for parts of a lease, and returns the timestamp of the directory's
// unanswered recall. A repeated recall keeps the first timestamp. Otherwise each repetition of an
// Intend would make a new recall, and no recall would ever become overdue.
func (l *leaseTable) recall(node ids.NodeID, dir ids.Ino, parts Parts) hlc.Timestamp {
	h := l.holding(node)
	for i := range h.Recalls {
		if r := &h.Recalls[i]; r.Dir == dir {
			r.Parts |= parts
			return r.At
		}
	}
	h.Recalls = append(h.Recalls, Recall{dir, parts, l.now})
	return l.now
}

func (l *leaseTable) ban(h *Holding) { h.bannedUntil = l.now + hlc.Timestamp(LeaseBan) }

// isLate reports whether a request to a holder is so old that an answer is late.
func (l *leaseTable) isLate(asked hlc.Timestamp) bool { return l.now-asked > hlc.Timestamp(lateAnswer) }

// chargeAnswer adds the delay of an answer to the holder's debt, and reports whether the debt
// amounts to a late answer; see promptAnswer. The debt is stored as the time at which it will have
// shrunk to zero.
func (l *leaseTable) chargeAnswer(h *Holding, recalled hlc.Timestamp) (late bool) {
	excess := min(l.now-recalled, hlc.Timestamp(RevokeAfter)) - hlc.Timestamp(promptAnswer)
	if excess <= 0 {
		return false
	}
	h.forgivenAt = max(h.forgivenAt, l.now) + forgiveness*excess
	return h.forgivenAt-l.now > forgiveness*hlc.Timestamp(lateAnswer-promptAnswer)
}

// save adds the changed records to the writes of the operation.
func (l *leaseTable) save() {
	if old := GetDelegates(l.c.r); old.Ended != l.delegates.Ended || !slices.Equal(old.all, l.delegates.all) {
		l.c.put(delegatesKey, l.delegates.encode())
	}
	for _, dir := range sorted(l.dirs) {
		if all := l.dirs[dir]; len(all) > 0 {
			l.c.put(tenureKey(dir), encodeTenures(all))
		} else {
			l.c.delete(tenureKey(dir))
		}
	}
	for _, node := range slices.Sorted(maps.Keys(l.holdings)) {
		h := l.holdings[node]
		l.c.saveHolder(HoldingKey(node), h.Incarnation, h.encode())
	}
}

// saveHolder stores a record that a mount watches, or deletes the record if it has no incarnation.
func (c *change) saveHolder(key []byte, incarnation uint32, value []byte) {
	old := get(c.r, key)
	switch {
	case incarnation == 0 && old != nil:
		c.delete(key)
	// Skip an unchanged record, because each write makes the holder look for recalls.
	case incarnation != 0 && !slices.Equal(value, old):
		c.put(key, value)
	}
}
