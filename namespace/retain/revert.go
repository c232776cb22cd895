package retain

import (
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/internal/table"
)

// IsUntouched reports whether a namespace has never had a snapshot, and has discarded no history.
func IsUntouched(r index.Reader) bool {
	return HoldsChanged(r) == 0 && windowStart(r) == 0 && GetBudget(r).Trims == 0
}

// DiscardedBefore returns a timestamp from which garbage collection keeps every version that a file
// has used, and every deletion. The exception is a deleted file whose horizon is Erased. A backup compares
// the result with the timestamp that it is uploading, to learn whether rows may have vanished
// meanwhile.
func DiscardedBefore(r index.Reader) hlc.Timestamp {
	t := max(windowStart(r), GetBudget(r).Cutoff)
	for _, p := range PurgeRecords(r) {
		t = max(t, p.At)
	}
	return t
}

// MissedKey returns the key of the row that Missed changes.
func MissedKey() []byte { return []byte{table.Missed} }

// IsRetentionKey reports whether a key is that of the row which Retained reads.
func IsRetentionKey(key []byte) bool { return key[0] == table.Retention }

// A Revert takes a copy of the filesystem, such as a backup, back from the state Later to the state
// Then, at the timestamp At.
//
// The copy has received the history after the timestamp Copied by the rules of Later. Those rules
// may have discarded versions that the rules of Then still promise. For example, a file is
// overwritten at 10:00:10, a budget discards the old version at 10:00:40, and the backup uploads at
// 10:01. The state of 10:00:20 has no horizon for the file, so a read of the old version would
// return wrong bytes instead of failing. A Revert carries such discards back into Then, or refuses
// the timestamp.
type Revert struct {
	Then, Later index.Reader
	Tree        Tree // of Then
	Copied, At  hlc.Timestamp
}

// Check fails with errs.Stale unless the copy has the whole state at At, apart from the contents of purged files.
func (r Revert) Check() error {
	if _, missed := RulesOf(r.Later).GapAt(r.At); missed {
		return errs.New(errs.Stale, "the cluster had lost its state at that time")
	}
	if r.At < windowStart(r.Later) && !isRetained(r.Later, r.At) {
		return errs.New(errs.Stale, "the cluster had discarded that moment before it was uploaded")
	}
	// Before the cutoff, only a snapshot of the root keeps the rows that belong to no inode, such as counters and quotas.
	if r.At < GetBudget(r.Later).Cutoff && SnapshotAt(r.Later, r.At) != ids.RootIno {
		return errs.New(errs.Stale, "a retention rule or a budget discarded a part of it before the upload")
	}
	// In Then, a snapshot without a scope shows every inode. If Later has the scope, the copy may
	// have received only the snapshot's tree.
	for _, h := range Holds(r.Then) {
		if h.At < r.At && r.isExposed(h.At) && h.NeedsScope(r.Then) && !h.NeedsScope(r.Later) {
			return errs.New(errs.Stale, "the cluster was still listing the files of a snapshot")
		}
	}
	return nil
}

// isExposed reports whether the copy may lack rows of the timestamp t, unless a snapshot has kept
// them. That is the case if t was copied by the rules of Later, and those rules no longer keep
// every version at t.
func (r Revert) isExposed(t hlc.Timestamp) bool {
	return t > r.Copied && t < max(windowStart(r.Later), GetBudget(r.Later).Cutoff)
}

// Discards returns the operations that repeat in Then what Later has discarded before At: the
// removals of snapshots, the horizons and the purges. Reads of the missing versions then fail
// instead of returning wrong data.
//
// The operations must be applied before NarrowRetained, because Expire skips a horizon whose
// timestamp is not retained, and NarrowRetained keeps the timestamps of the root's remaining
// snapshots. lost has the files whose contents at At are missing from the copy. Their contents are
// purged up to the time of the operations.
func (r Revert) Discards(lost map[ids.Ino]bool) (ops []Op) {
	for _, s := range AllSnapshots(r.Then) {
		if r.isExposed(s.At) && SnapshotAt(r.Later, s.At) == 0 {
			ops = append(ops, RemoveSnapshot{Dir: s.Dir, Name: s.Name})
		}
	}
	if b := GetBudget(r.Later); b.Trims != GetBudget(r.Then).Trims && b.Cutoff > r.Copied {
		ops = append(ops, Expire{Cutoff: r.At})
		for inodes := range slices.Chunk(r.horizons(), MaxTrim) {
			ops = append(ops, Expire{Cutoff: r.At, Inodes: inodes})
		}
	}
	var request PurgeRequest
	for _, p := range PurgeRecords(r.Later) {
		if p.At > r.At {
			request = p.PurgeRequest
			ops = append(ops, Purge{PurgeRequest: request})
		}
	}
	files := r.Purged()
	for i, f := range files {
		files[i].Before = min(f.Before, r.At)
		files[i].Partly = f.Before <= r.At && !r.Tree.Inode(f.Ino).Linked
		if lost[f.Ino] {
			files[i].Before = hlc.Latest
		}
	}
	for files := range slices.Chunk(files, MaxPurge) {
		ops = append(ops, Purge{request, files})
	}
	return ops
}

// horizons returns the horizons that have advanced beyond Copied between Then and Later. Each is
// limited to At, so that the restored state itself stays readable. Only an inode that is already
// deleted in Then remains Erased.
func (r Revert) horizons() (advanced []InodeHorizon) {
	last := r.Tree.LastInode()
	r.Later.Scan([]byte{table.Horizon}, table.InoKey(table.Horizon, last+1, 0), func(k, v []byte) bool {
		s := mustSpan(k, v)
		for ino := s.first; ino <= min(s.last, last); ino++ {
			h := s.Horizon
			old := spanOf(r.Then, ino)
			if h != Erased || !r.Tree.Deleted(ino) {
				h = Horizon{Before: min(h.Before, r.At), Stable: min(h.Stable, r.At)}
			}
			if h.Before > max(old.Before, r.Copied) {
				advanced = append(advanced, InodeHorizon{ino, h})
			}
			ino = max(ino, old.last)
		}
		return true
	})
	return advanced
}

// Purged returns the files of Then of which Later has purged more, in ascending order.
func (r Revert) Purged() (files []PurgedFile) {
	r.Later.Scan(PurgedKey(0), PurgedKey(r.Tree.LastInode()+1), func(k, _ []byte) bool {
		if before := purgedBefore(r.Later, table.KeyIno(k)); before > purgedBefore(r.Then, table.KeyIno(k)) {
			files = append(files, PurgedFile{Ino: table.KeyIno(k), Before: before})
		}
		return true
	})
	return files
}

// NarrowRetained limits the retained timestamps of a namespace that has gone back to t. k is what a
// later state retained. Before t, the namespace keeps only the timestamps of k and of its own
// snapshots of the root, because the copy may lack the rows of any other timestamp.
func NarrowRetained(w index.Writer, k retention.Retained, t hlc.Timestamp) {
	policy, _ := Retained(w)
	k.From = min(k.From, t)
	points := slices.Compact(slices.Sorted(slices.Values(slices.Concat(k.Points, SnapshotTimes(w)))))
	k.Points = slices.DeleteFunc(points, func(point hlc.Timestamp) bool { return point >= k.From })
	w.Put(retentionKey, encodeRetention(policy, k))
}
