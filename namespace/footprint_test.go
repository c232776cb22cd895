package namespace

import (
	"slices"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
	"dfs/tests/rowspy"
)

// withinFootprint returns a writer that fails the test if an operation reads or writes a row outside of its
// footprint. The harness uses it for every operation, including those of random programs and of fuzzing.
func (h *harness) withinFootprint(w index.Writer, encoded []byte) index.Writer {
	op, err := Decode(encoded)
	if _, timed := h.t.(*testing.B); timed || err != nil {
		return w
	}
	f, before := op.Footprint(), h.r()
	const read, hidden, accessed, changed = 1, 2, 3, 4
	uses, last := map[ids.Ino]int{}, LastInode(before)
	allow := func(use int, inos ...ids.Ino) {
		for _, ino := range inos {
			uses[ino] = max(uses[ino], use)
		}
	}
	allow(read, f.Read...)
	allow(hidden, f.Hidden...)
	allow(accessed, f.Accessed...)
	allow(changed, append(f.Dirs(), f.Attrs...)...)
	for use, names := range map[int][]footprint.Name{read: f.Added, changed: f.Removed} {
		for _, at := range names {
			ino, _, _ := Lookup(before, at.Dir, at.Name)
			allow(use, ino)
		}
	}
	if f.Entries != 0 {
		List(before, f.Entries, "", func(_ string, ino ids.Ino, _ Type) bool { allow(hidden, ino); return true })
	}
	for _, dir := range f.Inodes() {
		for f.Ancestors && dir > ids.RootIno {
			dir, _ = Parent(before, dir)
			allow(read, dir)
		}
	}
	mayWrite := func(key, value []byte) bool {
		use := uses[table.KeyIno(key)]
		if use == changed {
			return true
		}
		old, _ := Stat(before, table.KeyIno(key))
		now, _ := DecodeInode(value)
		switch use {
		case hidden:
			now.Quota = old.Quota
			return old.Nlink == 0 || now == old
		case accessed:
			now.Atime = old.Atime
			return now == old
		}
		return false
	}
	// Any operation may walk up from exclusive directories, and reserved numbers count as new.
	delegated, reserved := GetDelegates(before).HasOther(0), Ranges{}
	for _, r := range GetDelegation(before, reader.Node).Ranges {
		reserved = append(reserved, Range{Next: r.Next, End: r.End + 1})
	}
	check := func(key, value []byte, writes bool) {
		if len(key) > 8 && reserved.Contains(table.KeyIno(key)) || delegated && !writes {
			return
		}
		ok := true
		switch key[0] {
		case table.Dirent:
			at := footprint.Name{Dir: table.KeyIno(key), Name: table.KeyName(key)}
			ok = slices.Contains(f.Removed, at) || !writes && at.Dir == f.Entries ||
				slices.Contains(f.Added, at) && (!writes || get(before, key) == nil)
		case table.Inode, table.Xattr, table.Link, table.Orphan:
			ok = table.KeyIno(key) > last || uses[table.KeyIno(key)] != 0 && (!writes || mayWrite(key, value))
		}
		if !ok {
			h.t.Fatalf("%T%+v uses the row %q (writes: %v) outside of its footprint %+v", op, op, key, writes, f)
		}
	}
	return rowspy.Writer{
		Writer:  w,
		OnRead:  func(key []byte) { check(key, nil, false) },
		OnWrite: func(key, value []byte) { check(key, value, true) },
	}
}

// Every kind of operation stays within its footprint, also those that random programs do not use.
func TestFootprints(t *testing.T) {
	for _, op := range ops {
		h := newWithRoot(t)
		for _, name := range []string{"a", "b", "u", "f"} {
			h.create(Create{Parent: 1, Name: name, Mode: 0o100644})
		}
		h.do(op)
	}
}
