package archive

import (
	"cmp"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/leaf/checksum"
)

const (
	// blockBytes is the unit in which the contents of packs are cached.
	blockBytes = 4 << 10
	// fullMemory is how long a blockFile does not grow after a write has failed.
	fullMemory = time.Minute
)

// A block is the place in a blockFile of blockBytes of a pack.
type block struct {
	index int32 // in the contents of the pack
	slot  int32 // in the file
	// crc tells a fault of the temporary directory from damage of the pack. A thin volume may
	// return zeros for pages that it has accepted.
	crc uint32
}

// blocksOf returns the indexes [from, to) of the blocks that have a span.
func blocksOf(s span) (from, to int) {
	off := s.blob.off + s.off
	return off / blockBytes, blocksFor(off + s.len)
}

func blocksFor(bytes int) int { return (bytes + blockBytes - 1) / blockBytes }

// covering returns the blocks of a span, out of blocks in ascending order. ok is false if one is missing.
func covering(blocks []block, s span) (_ []block, ok bool) {
	from, to := blocksOf(s)
	i, found := slices.BinarySearchFunc(blocks, from, func(b block, index int) int { return cmp.Compare(int(b.index), index) })
	end := i + to - from
	if !found || end > len(blocks) || int(blocks[end-1].index) != to-1 {
		return nil, false
	}
	return blocks[i:end], true
}

// A blockFile keeps blocks in one temporary file, so that any number of packs needs one descriptor.
type blockFile struct {
	dir      string   // as in Archive.TempDir
	maxSlots int      // the bound of slots
	file     *os.File // nil until the first write
	slots    int      // in the file
	free     []int32  // the slots that have no block
	failed   time.Time
}

// newBlockFile returns a blockFile of at most maxBytes. It leaves half of the free space of dir to others, such as
// the program that copies files out of the mount.
func newBlockFile(dir string, maxBytes int64) *blockFile {
	var fs unix.Statfs_t
	if unix.Statfs(cmp.Or(dir, os.TempDir()), &fs) == nil && fs.Blocks > 0 {
		maxBytes = min(maxBytes, int64(fs.Bavail)*int64(fs.Bsize)/2)
	}
	return &blockFile{dir: dir, maxSlots: int(maxBytes / blockBytes)}
}

func (f *blockFile) close() {
	if f.file != nil {
		_ = f.file.Close() // nothing needs to be saved
	}
}

// capacity returns how many blocks the file can hold at present.
func (f *blockFile) capacity() int {
	if time.Since(f.failed) < fullMemory {
		return f.slots
	}
	return f.maxSlots
}

// used returns how many blocks the file holds.
func (f *blockFile) used() int { return f.slots - len(f.free) }

func (f *blockFile) release(blocks ...block) {
	for _, b := range blocks {
		f.free = append(f.free, b.slot)
	}
}

// write stores the blocks of contents that have some indexes, which must be ascending. The caller must have made room
// for them. After a failure, capacity is for some time what the file already has.
func (f *blockFile) write(contents []byte, indexes []int) ([]block, error) {
	slots := f.slots
	blocks := make([]block, len(indexes))
	reused := min(len(f.free), len(blocks))
	taken := f.free[len(f.free)-reused:]
	f.free = f.free[:len(f.free)-reused]
	slices.Sort(taken)
	for i, index := range indexes {
		blocks[i].index = int32(index)
		if i < reused {
			blocks[i].slot = taken[i]
		} else {
			blocks[i].slot = int32(f.slots)
			f.slots++
		}
	}
	err := f.fill(blocks, contents)
	if err != nil {
		f.release(blocks[:reused]...)
		f.slots = slots
		f.failed = time.Now()
		return nil, err
	}
	return blocks, nil
}

// fill writes blocks to their slots, and sets their checksums.
func (f *blockFile) fill(blocks []block, contents []byte) (err error) {
	if f.file == nil {
		f.file, err = createTemp(f.dir)
	}
	for len(blocks) > 0 && err == nil {
		run := blocks[:adjacent(blocks)]
		blocks = blocks[len(run):]
		size := len(run) * blockBytes
		data := contents[int(run[0].index)*blockBytes:]
		if len(data) < size {
			data = append(data, make([]byte, size-len(data))...)
		}
		for i := range run {
			run[i].crc = checksum.Of(data[i*blockBytes:][:blockBytes])
		}
		_, err = f.file.WriteAt(data[:size], int64(run[0].slot)*blockBytes)
		err = tempError(err)
	}
	return err
}

// read returns the bytes of some blocks.
func (f *blockFile) read(blocks []block) ([]byte, error) {
	data := make([]byte, len(blocks)*blockBytes)
	for i := 0; i < len(blocks); {
		n := adjacent(blocks[i:])
		if _, err := f.file.ReadAt(data[i*blockBytes:][:n*blockBytes], int64(blocks[i].slot)*blockBytes); err != nil {
			return nil, tempError(err)
		}
		i += n
	}
	for i, b := range blocks {
		if checksum.Of(data[i*blockBytes:][:blockBytes]) != b.crc {
			return nil, tempError(errSpoolDamaged)
		}
	}
	return data, nil
}

// adjacent returns how many of the first blocks follow each other both in their pack and in the file.
func adjacent(blocks []block) int {
	n := 1
	for n < len(blocks) && blocks[n].index == blocks[n-1].index+1 && blocks[n].slot == blocks[n-1].slot+1 {
		n++
	}
	return n
}
