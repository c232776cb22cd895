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
// A Holder keeps the directories of its queue in a local file, and the next one takes whatever it finds there for lost.
// The file is never synced. It must outlast the process but not the kernel, because the programs that could be misled end
// with that.
//
// The file is a list of little-endian words of 8 bytes: a hash of the boot ID, inode numbers, and 0.
type Losses struct {
	mu   sync.Mutex // held while the file is written; may be held around Holder.mu
	file io.WriterAt
	boot uint64

	failed     bool             // the last write to the file has failed
	queued     []ids.Ino        // the directories of the current queue that the file has, in ascending order
	lost       []ids.Ino        // those of earlier queues, until they and the directories above them are in unreported
	unreported map[ids.Ino]bool // the directories whose next sync fails
}

// unreportedBit marks the words of the file that are in Losses.unreported.
const unreportedBit = 1 << 63

// NewLosses returns the Losses for one Holder. saved is what file contains now. It is ignored unless it was written
// with the same boot, which identifies one run of the kernel.
func NewLosses(file io.WriterAt, saved []byte, boot string) *Losses {
	hash := fnv.New64a()
	hash.Write([]byte(boot))
	l := &Losses{file: file, boot: hash.Sum64(), unreported: map[ids.Ino]bool{}}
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

func (l *Losses) saveLocked(queued []ids.Ino) error {
	b := binary.LittleEndian.AppendUint64(nil, l.boot)
	for _, dir := range slices.Sorted(maps.Keys(l.unreported)) {
		b = binary.LittleEndian.AppendUint64(b, uint64(dir)|unreportedBit)
	}
	for _, dir := range slices.Concat(l.lost, queued, []ids.Ino{0}) {
		b = binary.LittleEndian.AppendUint64(b, uint64(dir))
	}
	_, err := l.file.WriteAt(b, 0)
	l.queued, l.failed = queued, err != nil
	return err
}

// recordQueue brings the file up to date. For a change that has just been queued, it is enough that the file has its
// directories. The caller must not hold h.mu, because the disk may be slow.
func (h *Holder) recordQueue(dirs []ids.Ino) error {
	l := h.cfg.Losses
	if l == nil {
		return nil
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	missing := func(dir ids.Ino) bool { _, found := slices.BinarySearch(l.queued, dir); return !found }
	if len(dirs) > 0 && !l.failed && !slices.ContainsFunc(dirs, missing) {
		return nil
	}
	h.mu.Lock()
	queued := h.queue.dirs()
	h.mu.Unlock()
	if !l.failed && slices.Equal(queued, l.queued) {
		return nil
	}
	return l.saveLocked(queued)
}

// CheckLost fails with errs.IO if an earlier Holder may have lost queued changes in the tree of dir. It does so once for
// each directory, as fsync(2) reports an error of write-back once. It also fails if a read does.
func (h *Holder) CheckLost(ctx index.Scope, dir ids.Ino) error {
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
	if !l.unreported[dir] {
		return nil
	}
	delete(l.unreported, dir)
	_ = l.saveLocked(l.queued) // on failure, the next Holder reports the loss again
	return errs.New(errs.IO, "changes in or below directory %d may have been lost when an earlier mount ended", dir)
}
