package lease

import (
	"encoding/binary"
	"hash/fnv"
	"io"
	"maps"
	"slices"
	"sync"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// Losses carries the news of a lost queue to the later Holders of a mount point. A fence or a crash fails only the
// files that are open, so "tar x -C dir && sync dir" would otherwise succeed if the mount came back in between.
//
// A Holder notes in a local file which directories and existing files its queue changes, and the next one takes
// whatever it finds there for lost. The file is never synced. It must outlast the process but not the kernel, because the
// programs that could be misled end with that.
//
// The file is a list of little-endian words of 8 bytes: a hash of the boot ID, inode numbers, and 0.
type Losses struct {
	mu   sync.Mutex // held while the file is written; may be held around Holder.mu
	file io.WriterAt
	boot uint64

	failed     bool             // the last write to the file has failed
	end        int64            // the offset of the final 0, or 0 before the first write
	queued     map[ids.Ino]bool // the inodes of the current queue that the file has
	lost       []ids.Ino        // those of earlier queues, until they and the directories above them are in unreported
	unreported map[ids.Ino]bool // the inodes whose next sync fails
}

// unreportedBit marks the words of the file that are in Losses.unreported.
const unreportedBit = 1 << 63

// NewLosses returns the Losses for one Holder. saved is what file contains now. It is ignored unless it was written
// with the same boot, which identifies one run of the kernel.
func NewLosses(file io.WriterAt, saved []byte, boot string) *Losses {
	hash := fnv.New64a()
	hash.Write([]byte(boot))
	l := &Losses{file: file, boot: hash.Sum64(), queued: map[ids.Ino]bool{}, unreported: map[ids.Ino]bool{}}
	if len(saved) < 8 || binary.LittleEndian.Uint64(saved) != l.boot {
		return l
	}
	for saved = saved[8:]; len(saved) >= 8; saved = saved[8:] {
		switch word := binary.LittleEndian.Uint64(saved); {
		case word == 0:
			return l
		case word&unreportedBit != 0:
			l.unreported[ids.Ino(word&^unreportedBit)] = true
		default:
			l.lost = append(l.lost, ids.Ino(word))
		}
	}
	return l
}

// saveLocked replaces the contents of the file.
func (l *Losses) saveLocked() error {
	b := binary.LittleEndian.AppendUint64(nil, l.boot)
	for ino := range l.unreported {
		b = binary.LittleEndian.AppendUint64(b, uint64(ino)|unreportedBit)
	}
	l.end = 0
	return l.writeLocked(b, slices.AppendSeq(slices.Clone(l.lost), maps.Keys(l.queued)))
}

// writeLocked writes b, some inodes and the final 0 at l.end.
func (l *Losses) writeLocked(b []byte, inos []ids.Ino) error {
	for _, ino := range append(inos, 0) {
		b = binary.LittleEndian.AppendUint64(b, uint64(ino))
	}
	_, err := l.file.WriteAt(b, l.end)
	l.end, l.failed = l.end+int64(len(b)-8), err != nil
	return err
}

// recordQueue brings the file up to date. The caller must not hold h.mu, because the disk may be slow.
func (h *Holder) recordQueue() error {
	l, queued := h.cfg.Losses, map[ids.Ino]bool{}
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	h.mu.Lock()
	for _, b := range h.queue.batches {
		for _, ino := range b.affected {
			queued[ino] = true
		}
	}
	h.mu.Unlock()
	if !l.failed && maps.Equal(queued, l.queued) {
		return nil
	}
	l.queued = queued
	return l.saveLocked()
}

// recordStep is like recordQueue for a change that has just been queued. It only appends what the file lacks.
func (h *Holder) recordStep(a *attempt) error {
	l := h.cfg.Losses
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	h.mu.Lock()
	applied := h.queue.applied >= a.batch // recordQueue may have run since, and nothing would remove the inodes
	h.mu.Unlock()
	var missing []ids.Ino
	for _, ino := range a.affected {
		if !applied && !l.queued[ino] {
			l.queued[ino], missing = true, append(missing, ino)
		}
	}
	switch {
	case l.failed || l.end == 0:
		return l.saveLocked()
	case missing == nil:
		return nil
	}
	return l.writeLocked(nil, missing)
}

// CheckLost fails with errs.IO if an earlier Holder may have lost queued changes to a file, such as its replacement,
// or in the tree of a directory. It does so once for each inode, as fsync(2) reports an error of write-back once. It also
// fails if a read does.
func (h *Holder) CheckLost(ctx index.Scope, ino ids.Ino) error {
	l, above := h.cfg.Losses, map[ids.Ino]bool{}
	if l == nil {
		return nil
	}
	l.mu.Lock()
	lost := l.lost
	l.mu.Unlock()
	for _, at := range lost {
		for ; at != 0 && !above[at]; at, _ = namespace.Parent(h.router.Applied(ctx, ids.Namespace), at) {
			above[at] = true
		}
	}
	if err := ctx.ReadErr(); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.lost != nil { // otherwise another call has done this
		maps.Copy(l.unreported, above)
		l.lost = nil
	}
	if !l.unreported[ino] {
		return nil
	}
	delete(l.unreported, ino)
	_ = l.saveLocked() // on failure, the next Holder reports the loss again
	return errs.New(errs.IO, "changes to or below inode %d may have been lost when an earlier mount ended", ino)
}
