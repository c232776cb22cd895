package groups

import (
	"context"
	"encoding/binary"
	"fmt"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A run has up to smallFiles files of smallBytes each. Every write replaces all bytes by random
// ones, so the bytes tell which write a reader has seen.
const smallFiles, smallBytes = 4, 8

func smallItem(ino ids.Ino) item { return item{sub: ids.ShardOf(ino, dataShards), ino: ino} }

// createSmall creates the small files. It skips the inode numbers that workers write to without an
// intent.
func (t *tenant) createSmall(w *worker) {
	w.await(w.connected)
	for n := 0; len(t.small) < smallFiles && t.s.phase == working; n++ {
		ino := t.makeInode(w, ids.RootIno, fmt.Sprint("small", n), namespace.Regular)
		if ino == 0 {
			w.sleep(10 * time.Millisecond) // the root does not exist yet
		} else if ino > lastFileOfWorkers() && ino < leasedFiles {
			t.overwrite(w, ino)
			t.small = append(t.small, ino)
		}
	}
}

func (t *tenant) overwriteSmall(w *worker) {
	if len(t.small) > 0 {
		t.overwrite(w, pick(w.rng, t.small...))
	}
}

func (t *tenant) overwrite(w *worker, ino ids.Ino) {
	i := smallItem(ino)
	data := binary.LittleEndian.AppendUint64(nil, w.rng.Uint64())
	t.apply(w, i, contents.Write{Ino: ino}.Encode(), data, []namespace.Claim{i.contentsClaim()})
}

// readSmall reads a small file. If the mount had fetched it, readSmall at times changes a file
// through this mount, which recalls none of its leases, and reads that file too.
func (t *tenant) readSmall(w *worker) {
	if len(t.small) == 0 {
		return
	}
	if t.checkSmall(w, pick(w.rng, t.small...)) && w.rng.IntN(2) == 0 {
		ino := pick(w.rng, t.small...)
		t.overwrite(w, ino)
		t.checkSmall(w, ino)
	}
}

// checkSmall reads the attributes of a small file, as open(2) does, and then checks the contents if
// the mount has fetched them ahead.
func (t *tenant) checkSmall(w *worker, ino ids.Ino) (fetched bool) {
	i := smallItem(ino)
	if w.rng.IntN(2) == 0 { // otherwise the file has been open for a while
		t.readItem(w, i)
	}
	want := t.floors[i]
	data, ok := t.holder.SmallFile(index.NewScope(context.Background()), i.contentsClaim())
	if !ok {
		return false
	}
	t.smallReads++
	got, known := t.written[string(data)]
	if !known || got < want.ctime && want.crashes == len(t.s.crashes) {
		fail("GS22: %s has fetched file %d as of %d (%x), after %d was seen", name(w.id), i.ino, got, data, want.ctime)
	}
	return true
}
