package archive

import (
	"cmp"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/ids"
)

// An extraction writes in the order of the packs, so the file whose write finds the destination full need not be the
// file that has filled it. One user's disk image may have taken the last byte just before a pack with the mail of all
// others. So the extraction gives up the largest files first, and repeats the write (BA2).

// maxLargest is how many files largestFiles remembers at least.
const maxLargest = 4096

// largestFiles remembers the largest files of an extraction. The zero value is empty.
type largestFiles struct {
	files  []sizedFile
	sorted bool // with the largest first
}

type sizedFile struct {
	ino   ids.Ino
	bytes int64
}

func (l *largestFiles) add(ino ids.Ino, bytes int64) {
	if len(l.files) == 2*maxLargest {
		l.files = l.descending()[:maxLargest]
	}
	l.files = append(l.files, sizedFile{ino, bytes})
	l.sorted = false
}

func (l *largestFiles) descending() []sizedFile {
	if !l.sorted {
		slices.SortFunc(l.files, func(a, b sizedFile) int { return cmp.Compare(b.bytes, a.bytes) })
		l.sorted = true
	}
	return l.files
}

// withRoom calls write, which changes an inode. While write fails for lack of space and a larger file has some,
// withRoom gives that file up and calls write again.
func (e *extraction) withRoom(ino ids.Ino, write func() error) error {
	for {
		err := write()
		if !errors.Is(err, unix.ENOSPC) && !errors.Is(err, unix.EDQUOT) {
			return err
		}
		inode, _ := e.stat(ino)
		victim, ok := e.findVictim(inode.file.Bytes)
		if !ok {
			return err
		}
		e.giveUp(victim, errCrowdedOut)
	}
}

var errCrowdedOut = errors.New("the destination is full, and smaller files come first")

// findVictim returns the largest file above a size that takes space in the stage, and has no name yet.
func (e *extraction) findVictim(above int64) (_ ids.Ino, ok bool) {
	for _, f := range e.largest.descending() {
		if f.bytes <= above {
			break
		}
		var st unix.Stat_t
		if e.failed[f.ino] == nil && unix.Lstat(e.stage.pathOf(f.ino), &st) == nil && st.Blocks > 0 && st.Nlink == 1 {
			return f.ino, true
		}
	}
	return 0, false
}
