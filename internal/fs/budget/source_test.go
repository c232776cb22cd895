package budget

import (
	"fmt"
	"testing"

	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// BU1: the files of a deleted tree that fit the budget stay reachable.
func TestDeletedTreeStaysListable(t *testing.T) {
	w := newWorld(t)
	dir := w.create(ids.RootIno, "d", namespace.Directory, 0)
	var files []ids.Ino
	for i := range 20 {
		files = append(files, w.create(dir, fmt.Sprint(i), namespace.Regular, 0))
		w.overwrite(files[i], mib, 1)
	}
	then := w.now
	for i := range files {
		w.must(namespace.Unlink{Parent: dir, Name: fmt.Sprint(i)})
	}
	w.must(namespace.Rmdir{Parent: ids.RootIno, Name: "d"})
	w.reap()
	w.enforce(Limit{Bytes: 16 * mib}, w.now)
	left := 0
	for _, ino := range files {
		if w.intact(ino, then) {
			left++
		}
	}
	if !w.intact(dir, then) || left < 11 || left > 16 {
		t.Errorf("directory intact: %t; %d files of 1 MiB left in 16 MiB", w.intact(dir, then), left)
	}
}

// BU1: creating and deleting files does not push out another file deleted from the same directory.
func TestChurnSparesDeletedNeighbour(t *testing.T) {
	for name, c := range map[string]struct{ quietSize, names int }{
		"smaller file": {1000, 40}, "same size, reused name": {mib, 1},
	} {
		w := newWorld(t)
		quiet := w.create(ids.RootIno, "thesis", namespace.Regular, 0)
		w.overwrite(quiet, c.quietSize, 1)
		then := w.now
		w.must(namespace.Unlink{Parent: ids.RootIno, Name: "thesis"})
		for i := range 40 {
			tmp := fmt.Sprint(i % c.names)
			w.overwrite(w.create(ids.RootIno, tmp, namespace.Regular, 0), mib, 1)
			w.must(namespace.Unlink{Parent: ids.RootIno, Name: tmp})
			w.reap()
			w.enforce(Limit{Bytes: 8 * mib}, w.now)
		}
		if total := w.census(w.now).Total(); total > 8*mib || !w.intact(quiet, then) {
			t.Errorf("%s: %d bytes of history; neighbour intact: %t", name, total, w.intact(quiet, then))
		}
	}
}
