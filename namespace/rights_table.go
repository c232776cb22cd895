package namespace

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
)

// A mount that keeps answering recalls of rights slowly is banned, as for leases. But the
// consequence is worse. A mount without leases is only slower. A mount without rights gets no
// recalls, so it learns of another mount's write only after the write has returned. The limits are
// therefore wider here: a busy machine, or a machine with a few outages in a row, keeps its rights.
const (
	// promptFileAnswer is the time that any answer to a FileRecall may take.
	promptFileAnswer = 250 * time.Millisecond
	// fileAnswerBudget is what the answers of a mount may take beyond promptFileAnswer, in total. A
	// revocation costs 0.95 s, so the sixth revocation in a row exceeds the budget.
	fileAnswerBudget = 5 * time.Second
)

// A rightsTable holds the records of rights that one operation has changed, until save.
type rightsTable struct {
	c      *change
	now    hlc.Timestamp
	files  map[FileRef][]sharer
	mounts map[ids.NodeID]*Sharing
}

func newRightsTable(c *change) *rightsTable {
	return &rightsTable{c, hlc.Timestamp(c.now), map[FileRef][]sharer{}, map[ids.NodeID]*Sharing{}}
}

// sharing loads the record of a mount for modification.
func (t *rightsTable) sharing(node ids.NodeID) *Sharing {
	if t.mounts[node] == nil {
		t.mounts[node] = new(GetSharing(t.c.r, node))
	}
	return t.mounts[node]
}

func (t *rightsTable) sharers(f FileRef) []sharer {
	if all, changed := t.files[f]; changed {
		return all
	}
	return loadSharers(t.c.r, f)
}

// covering returns the mounts with rights to a file, including those with rights to its directory.
func (t *rightsTable) covering(f FileRef) []sharer {
	return slices.Concat(t.sharers(f.Dir()), t.sharers(f))
}

// buffering returns the mounts that may buffer any file. The table also has a row for each grant,
// up to MaxGrants for a mount, so the loop jumps from mount to mount instead of scanning.
func (t *rightsTable) buffering() (all []sharer) {
	from, to := table.Range(table.Sharing)
	for {
		key, _, ok := t.c.r.Last(from, to)
		if !ok {
			return all
		}
		node := keyMount(key)
		if t.sharing(node).buffered > 0 {
			all = append(all, sharer{node, MayBuffer})
		}
		to = SharingKey(node)
	}
}

func (t *rightsTable) get(node ids.NodeID, f FileRef) Rights {
	for _, s := range t.sharers(f) {
		if s.node == node {
			return s.rights
		}
	}
	return 0
}

// set replaces the rights of a mount. For a single file, it also marks the directory.
func (t *rightsTable) set(node ids.NodeID, f FileRef, rights Rights) {
	if f.Ino != 0 && rights != 0 {
		t.set(node, f.Dir(), t.get(node, f.Dir())|rights.Marks())
	}
	old := t.get(node, f)
	if rights == old {
		return
	}
	if old&MayBuffer != 0 {
		t.sharing(node).buffered--
	}
	if rights&MayBuffer != 0 {
		t.sharing(node).buffered++
	}
	t.files[f] = slices.DeleteFunc(t.sharers(f), func(s sharer) bool { return s.node == node })
	if rights == 0 {
		t.sharing(node).grants--
		t.c.delete(grantKey(node, f))
		return
	}
	t.files[f] = append(t.files[f], sharer{node, rights})
	if old == 0 {
		t.sharing(node).grants++
		t.c.put(grantKey(node, f), nil)
	}
}

// keep carries out one element of Share.Keep.
func (t *rightsTable) keep(node ids.NodeID, g Grant) {
	inherited := t.get(node, g.File.Dir()) & (Uses | Privileges)
	t.set(node, g.File, g.Rights&(t.get(node, g.File)|inherited))
}

// grant records the rights that a request gets (T18). The rights cover the whole directory if no
// other mount has conflicting rights to any file there. So a mount that works alone needs no
// operation for each file.
func (t *rightsTable) grant(self ids.NodeID, q FileRequest) Grant {
	g := Grant{q.File, q.Uses}
	inDir := rightsOfOthers(t.sharers(q.File.Dir()), self)
	switch {
	case q.Writes && inDir == 0 && !q.OnlyFile:
		g = Grant{q.File.Dir(), Uses | Privileges}
	case q.Writes:
		g.Rights |= Privileges &^ rightsOfOthers(t.covering(q.File), self).Excludes()
		// No other mount uses the file, so the writer's kernel may also keep the pages that it
		// writes.
		if g.Rights&MayBuffer != 0 {
			g.Rights |= Uses
		} else if q.Outdated == 0 {
			t.askForUnused(self, q.File)
		}
	case q.Uses != 0 && inDir&(Privileges|writesSome) == 0 && !q.OnlyFile:
		g = Grant{q.File.Dir(), Uses}
	}
	t.set(self, g.File, t.get(self, g.File)|g.Rights)
	return g
}

// grantToCreator gives a mount all rights to a file that the mount is creating, and returns them with
// the mount's Sharing.Seq. It returns 0 if the mount gets nothing.
//
// Mounts that write in the same directory have rights to single files, so each would need a Share
// for every new file. Only a mount that already has a privilege to a single file there gets the
// grant. Such a mount is likely to write the new file too, and has shown that it may have rights: a
// client whose guard allows no leases never gets the first privilege.
func (c *change) grantToCreator(creator Holder, f FileRef) (_ Rights, seq uint64) {
	t := newRightsTable(c)
	self := creator.Node
	if t.get(self, f.Dir())&writesSome == 0 {
		return 0, 0
	}
	// A mount that is alone again should ask for the whole directory.
	alone := rightsOfOthers(t.sharers(f.Dir()), self) == 0
	conflicts := rightsOfOthers(t.covering(f), self).Excludes() != 0 // T18
	s := t.sharing(self)
	if alone || conflicts || s.Incarnation != creator.Incarnation || t.now < s.bannedUntil || s.grants >= MaxGrants {
		return 0, 0
	}
	t.set(self, f, Uses|Privileges)
	t.save()
	return Uses | Privileges, s.Seq
}

// recallConflicts recalls the rights of other mounts that conflict with a request (T18).
func (t *rightsTable) recallConflicts(self ids.NodeID, q FileRequest) {
	holders := t.covering(q.File)
	if q == DrainAll {
		holders = t.buffering()
	}
	for _, s := range holders {
		if s.node == self || s.rights&q.Conflicts() == 0 {
			continue
		}
		t.recall(FileRecall{s.node, self, t.now, Grant{q.File, q.Conflicts()}})
	}
}

// askForUnused asks one of the mounts that keep a writer from buffering whether that mount still
// uses the file. A live mount returns unused rights by itself. But no request conflicts with
// UsesFile, so a dead mount would keep that right, and the writer could never buffer again. The
// dead mount does not answer this recall, and is revoked.
func (t *rightsTable) askForUnused(self ids.NodeID, f FileRef) {
	for _, s := range t.covering(f) {
		if s.node != self && s.rights.Excludes() != 0 {
			t.recall(FileRecall{s.node, self, t.now, Grant{File: f}})
			return
		}
	}
}

func (t *rightsTable) recall(r FileRecall) {
	holder := t.sharing(r.Holder)
	if !slices.Contains(holder.Recalls, r) {
		waiter := t.sharing(r.Waiter)
		holder.Recalls = append(holder.Recalls, r)
		waiter.Waits = append(waiter.Waits, r)
	}
}

// withdraw removes a recall from the records of both mounts.
func (t *rightsTable) withdraw(r FileRecall) {
	same := func(other FileRecall) bool { return other == r }
	holder := t.sharing(r.Holder)
	holder.Recalls = slices.DeleteFunc(holder.Recalls, same)
	waiter := t.sharing(r.Waiter)
	waiter.Waits = slices.DeleteFunc(waiter.Waits, same)
}

// answer ends a recall, and bans the holder if its delays exceed fileAnswerBudget.
func (t *rightsTable) answer(r FileRecall) {
	t.withdraw(r)
	// Anyone who takes snapshots in a loop could otherwise get a slow writer banned; see DrainAll.
	if r.File == AllFiles {
		return
	}
	t.charge(r)
	s := t.sharing(r.Holder)
	if limit := t.now + forgiveness*hlc.Timestamp(fileAnswerBudget); s.forgivenAt > limit {
		s.forgivenAt = limit
		t.ban(s)
	}
}

// charge adds the time that a recall has taken to its holder's debt, which is stored as in
// leaseTable.chargeAnswer.
//
// Recalls that were waiting at the same time count once. Otherwise a single pause of one second
// would get a holder with ten recalls banned. One call counts at most RevokeAfter, because a waiter
// reports an overdue recall after that time. If no report has come, the namespace itself may have
// been down, and the holder could not answer.
func (t *rightsTable) charge(r FileRecall) {
	excess := min(t.uncharged(r), hlc.Timestamp(RevokeAfter)) - hlc.Timestamp(promptFileAnswer)
	if excess > 0 {
		s := t.sharing(r.Holder)
		s.chargedTo = t.now
		s.forgivenAt = max(s.forgivenAt, t.now) + forgiveness*excess
	}
}

func (t *rightsTable) uncharged(r FileRecall) hlc.Timestamp {
	return t.now - max(r.At, t.sharing(r.Holder).chargedTo)
}

func (t *rightsTable) ban(s *Sharing) { s.bannedUntil = t.now + hlc.Timestamp(LeaseBan) }

// revoke ends all rights that a mount had before this operation. The recalls of those rights count
// as answered now, so their waiters go on, and the mount is charged for the delay.
func (t *rightsTable) revoke(node ids.NodeID) {
	s := t.sharing(node)
	s.Revoked = true
	for len(s.Recalls) > 0 {
		t.answer(s.Recalls[0])
	}
	if s.grants == 0 {
		return
	}
	last := grantKey(node, FileRef{^ids.Ino(0), ^ids.Ino(0)})
	t.c.r.Scan(grantKey(node, FileRef{}), append(last, 0), func(k, _ []byte) bool {
		t.set(node, keyFile(k), 0)
		return true
	})
}

// end is like revoke, but also withdraws the recalls that the mount has made.
func (t *rightsTable) end(node ids.NodeID) {
	t.revoke(node)
	for s := t.sharing(node); len(s.Waits) > 0; {
		t.withdraw(s.Waits[0])
	}
}

// reset is like end, but keeps the recalls that were waiting during a live upgrade. The kernel's
// caches outlive the old incarnation, so the new incarnation must refresh them before the waiters
// may go on.
func (t *rightsTable) reset(node ids.NodeID) {
	s := t.sharing(node)
	inherited := slices.DeleteFunc(slices.Clone(s.Recalls), func(r FileRecall) bool { return !s.PausedFor(r) })
	s.Recalls = slices.DeleteFunc(s.Recalls, s.PausedFor)
	t.end(node)
	s.Recalls = inherited
}

// endSharing is the part of EndHolding for rights.
func (c *change) endSharing(h Holder) {
	t := newRightsTable(c)
	s := t.sharing(h.Node)
	if s.Incarnation > h.Incarnation {
		return
	}
	t.end(h.Node)
	// The record stays while it has a ban or a debt. Otherwise a client could get rid of both by
	// reconnecting.
	if t.now >= max(s.bannedUntil, s.forgivenAt) {
		*s = Sharing{}
	}
	t.save()
}

// save adds the changed records to the writes of the operation.
func (t *rightsTable) save() {
	byKey := func(a, b FileRef) int { return cmp.Or(cmp.Compare(a.Home, b.Home), cmp.Compare(a.Ino, b.Ino)) }
	for _, f := range slices.SortedFunc(maps.Keys(t.files), byKey) {
		if all := t.files[f]; len(all) > 0 {
			t.c.put(sharersKey(f), encodeSharers(all))
		} else {
			t.c.delete(sharersKey(f))
		}
	}
	for _, node := range slices.Sorted(maps.Keys(t.mounts)) {
		s := t.mounts[node]
		t.c.saveHolder(SharingKey(node), s.Incarnation, s.encode())
	}
}
