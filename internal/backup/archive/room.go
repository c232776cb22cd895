package archive

import (
	"cmp"
	"errors"
	"slices"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/ids"
)

// An extraction writes in the order of the packs, so the file whose write finds the destination
// full need not be the file that has filled the destination. One user's disk image may have taken
// the last byte just before a pack with the mail of all other users. So the extraction gives up the
// largest files first, and repeats the write (BA2).

// A sizedFile is a regular file with the bytes of data that it has when it is complete.
type sizedFile struct {
	ino   ids.Ino
	bytes int64
}

func compareInodes(a, b sizedFile) int { return cmp.Compare(a.ino, b.ino) }
func compareSizes(a, b sizedFile) int {
	return cmp.Or(cmp.Compare(a.bytes, b.bytes), compareInodes(a, b))
}

// maxLargest bounds a largestFiles.
const maxLargest = 4096

// largestFiles has the largest of the files that were added to it, in the order of compareSizes.
type largestFiles []sizedFile

func (l *largestFiles) add(f sizedFile) {
	i, found := slices.BinarySearchFunc(*l, f, compareSizes)
	if !found {
		*l = slices.Insert(*l, i, f)
	}
	if len(*l) > maxLargest {
		*l = (*l)[1:]
	}
}

// takeAbove removes and returns the largest file, if its size is more than the given bytes.
func (l *largestFiles) takeAbove(bytes int64) (_ sizedFile, ok bool) {
	last := len(*l) - 1
	if last < 0 || (*l)[last].bytes <= bytes {
		return sizedFile{}, false
	}
	f := (*l)[last]
	*l = (*l)[:last]
	return f, true
}

var errCrowdedOut = errors.New("the destination is full, and smaller files come first")

func isFull(err error) bool { return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) }

// roomFor returns a number of bytes that is ample for writing some fragments, or for a name.
func roomFor(fragments []fragment) int64 {
	const slack, largeBlock = 4 << 20, 128 << 10
	room := int64(slack)
	for _, f := range fragments {
		room += int64(f.len) + 2*largeBlock
	}
	return room
}

// withRoom calls write for a file of the given size in bytes. While write fails for lack of space, and a larger file
// takes space in the stage, withRoom gives up the largest file and calls write again.
//
// Giving up files does not always help. The limit may be another user's quota, or the filesystem
// may free space only later. The loop would then delete one good file after another for nothing. So
// once a write has failed although ample bytes were freed, the extraction stops giving up files to
// make room.
func (e *extraction) withRoom(size, ample int64, write func() error) error {
	err := write()
	var freed int64
	for isFull(err) && !e.noEviction {
		if freed >= ample {
			e.noEviction = true
			break
		}
		larger, ok := e.largest.takeAbove(size)
		if !ok {
			break
		}
		if used, ok := e.stage.spaceOfUnnamed(larger.ino); ok {
			e.giveUp(larger.ino, errCrowdedOut)
			freed += used
			err = write()
		}
	}
	return err
}
