package namespace

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
)

// absent returns the error for a row that r has not found: kind, unless a read has failed. A failed
// read also finds nothing, and must not be reported as a file that does not exist.
func absent(r index.Reader, kind error) error { return cmp.Or(r.Err(), kind) }

// Stat returns an inode, which may be an orphan. It fails with errs.NotFound.
func Stat(r index.Reader, ino ids.Ino) (Inode, error) {
	v, ok := r.Get(InodeKey(ino))
	if !ok {
		return Inode{}, absent(r, errs.NotFound)
	}
	return mustInode(ino, v), nil
}

// Lookup resolves a name, including "." and "..", in a directory. It fails with errs.NotFound,
// errs.NotDirectory, errs.NameTooLong or errs.Invalid.
func Lookup(r index.Reader, parent ids.Ino, name string) (ids.Ino, Type, error) {
	if v, ok := r.Get(DirentKey(parent, name)); ok {
		ino, t := mustDirent(parent, name, v)
		return ino, t, nil
	}
	dir, err := Stat(r, parent)
	switch {
	case err != nil:
		return 0, 0, err
	case !dir.IsDir():
		return 0, 0, errs.NotDirectory
	case name == ".":
		return parent, Directory, nil
	case name == "..":
		return dir.Parent, Directory, nil
	}
	if kind := table.CheckName(name); kind != errs.OK {
		return 0, 0, kind
	}
	return 0, 0, absent(r, errs.NotFound)
}

// Parent returns a directory's parent. The root is its own parent, and a removed directory keeps
// its last one. It fails with errs.NotFound or errs.NotDirectory.
func Parent(r index.Reader, dir ids.Ino) (ids.Ino, error) {
	n, err := Stat(r, dir)
	switch {
	case err != nil:
		return 0, err
	case !n.IsDir():
		return 0, errs.NotDirectory
	}
	return n.Parent, nil
}

// List calls fn for the entries of a directory whose names are greater than after, in byte order,
// until fn returns false. It omits "." and "..", and treats a missing directory as empty.
func List(r index.Reader, dir ids.Ino, after string, fn func(name string, ino ids.Ino, t Type) bool) {
	from, to := table.InoRange(table.Dirent, dir)
	if after != "" {
		from = append(append(from, after...), 0)
	}
	r.Scan(from, to, func(k, v []byte) bool {
		name := table.KeyName(k)
		ino, t := mustDirent(dir, name, v)
		return fn(name, ino, t)
	})
}

// ListingHash returns the number by which a mount orders a name in readdir(3), and from which the
// mount derives the entry's offset. NFS clients keep their offsets across upgrades, so the function
// must not change. The hash is cryptographic so that no user can craft a name with the same offset
// as another user's file.
func ListingHash(name string) uint64 {
	hash := sha256.Sum256([]byte(name))
	return binary.BigEndian.Uint64(hash[:])
}

// GetXattr returns the value of an extended attribute. The caller must not modify it. It fails with
// errs.NotFound or errs.NoAttribute.
func GetXattr(r index.Reader, ino ids.Ino, name string) ([]byte, error) {
	if v, ok := r.Get(XattrKey(ino, name)); ok {
		return v, nil
	}
	if _, err := Stat(r, ino); err != nil {
		return nil, err
	}
	return nil, absent(r, errs.NoAttribute)
}

// Privileged reports whether a SetAttr with the given mask would clear setuid, setgid or
// capabilities from the inode. mask is AttrKillCaps, or AttrKillPriv with or without AttrKillSetgid.
func Privileged(r index.Reader, ino ids.Ino, n Inode, mask AttrMask) bool {
	mode := n.Mode
	n.killPriv(mask)
	if n.Mode != mode {
		return true
	}
	if n.XattrBytes == 0 || n.IsDir() {
		return false
	}
	_, ok := r.Get(XattrKey(ino, CapabilityXattr))
	return ok
}

// ListXattr returns the names of the extended attributes in byte order. It fails with
// errs.NotFound.
func ListXattr(r index.Reader, ino ids.Ino) ([]string, error) {
	n, err := Stat(r, ino)
	if err != nil || n.XattrBytes == 0 {
		return nil, err
	}
	var names []string
	from, to := table.InoRange(table.Xattr, ino)
	r.Scan(from, to, func(k, _ []byte) bool {
		names = append(names, table.KeyName(k))
		return true
	})
	return names, r.Err()
}

// Orphan tracks the deletion of an inode that has no links.
type Orphan struct {
	// Since is the timestamp at which the inode became an orphan. It is 0 for a Range, and for a
	// record that was Gone before dataformat.EndTimes.
	Since hlc.Timestamp
	// KeptBy has the mounts that have made an exception for the inode, in ascending order; see Waive.
	KeptBy []ids.NodeID
	// Gone means that all members waived the inode and it is deleted, but its contents may
	// remain: contents.Drop and then Dropped must follow. Only regular files enter this state.
	Gone bool
	// Dir is the directory of the last link or of the Tmpfile. An orphan has no path, so the guard
	// decides by Dir whether a confined client may go on using the open file.
	Dir ids.Ino
	// Reserved is nonzero if the record stands for a Range that has ended, and not for an inode.
	// The range consists of the Reserved numbers just below the record's own number. The reaper
	// must drop the contents of the Unused numbers, and then submit Dropped.
	Reserved uint32
}

// Unused returns the numbers without a regular file in the Range that the record of ino stands for.
func (o Orphan) Unused(r index.Reader, ino ids.Ino) (unused []ids.Ino) {
	next := ino - ids.Ino(o.Reserved)
	skipTo := func(used ids.Ino) bool {
		for ; next < used; next++ {
			unused = append(unused, next)
		}
		next++
		return true
	}
	r.Scan(InodeKey(next), InodeKey(ino), func(k, v []byte) bool {
		n := mustInode(table.KeyIno(k), v)
		// Only a regular file makes a number used. A hostile holder may have stored contents under
		// the number of a directory, and removing the directory would not delete them.
		return n.Type() != Regular || skipTo(table.KeyIno(k))
	})
	skipTo(ino)
	return unused
}

// GetOrphan returns the orphan record of an inode, if it has one.
func GetOrphan(r index.Reader, ino ids.Ino) (Orphan, bool) {
	v, ok := r.Get(orphanKey(ino))
	if !ok {
		return Orphan{}, false
	}
	return mustOrphan(ino, v), true
}

// Orphans calls fn for the orphans numbered above after, in ascending order, until fn returns
// false.
func Orphans(r index.Reader, after ids.Ino, fn func(ino ids.Ino, o Orphan) bool) {
	from := orphanKey(after + 1)
	to := []byte{table.Orphan + 1}
	r.Scan(from, to, func(k, v []byte) bool {
		ino := table.KeyIno(k)
		return fn(ino, mustOrphan(ino, v))
	})
}

// FilesCreatedIn returns the regular files that were created in an interval and still exist, ascending.
func FilesCreatedIn(r index.Reader, interval hlc.Gap) (files []ids.Ino) {
	// Scan all inodes. Their numbers are not in the order of creation, because a holder may use a
	// reserved number long after higher numbers were given out.
	from, to := table.Range(table.Inode)
	r.Scan(from, to, func(k, v []byte) bool {
		if inode := mustInode(table.KeyIno(k), v); inode.Type() == Regular && interval.Contains(hlc.Timestamp(inode.Btime)) {
			files = append(files, table.KeyIno(k))
		}
		return true
	})
	return files
}

// Count returns the number of inodes, orphans included.
func Count(r index.Reader) uint64 { return loadCounters(r).inodes }

// Digest hashes all records except locks, leases and waiver times, for comparing replicas. It is
// independent of the storage layout and of older versions.
func Digest(r index.Reader) uint64 { return digest(r, []byte{table.Holding + 1}, []byte{table.Lock}) }

// LockDigest hashes the records of locks, leases and waiver times. They are unversioned, so only
// digests of the newest state are comparable.
func LockDigest(r index.Reader) uint64 {
	return digest(r, []byte{table.Lock}, []byte{table.Wait + 1}) + digest(r, []byte{0}, []byte{table.Holding + 1})
}

func digest(r index.Reader, from, to []byte) uint64 {
	h := sha256.New()
	var size [8]byte
	r.Scan(from, to, func(k, v []byte) bool {
		binary.BigEndian.PutUint32(size[:], uint32(len(k)))
		binary.BigEndian.PutUint32(size[4:], uint32(len(v)))
		h.Write(size[:])
		h.Write(k)
		h.Write(v)
		return true
	})
	return binary.BigEndian.Uint64(h.Sum(nil))
}

// The must functions decode records that Apply wrote, and panic if one is malformed (T6).

func mustInode(ino ids.Ino, v []byte) Inode {
	n, err := DecodeInode(v)
	if err != nil {
		panic(fmt.Sprintf("namespace: T6: inode %d: %v", ino, err))
	}
	return n
}

func mustDirent(parent ids.Ino, name string, v []byte) (ids.Ino, Type) {
	ino, t, err := DecodeDirent(v)
	if err != nil {
		panic(fmt.Sprintf("namespace: T6: entry %q of directory %d: %v", name, parent, err))
	}
	return ino, t
}

func mustOrphan(ino ids.Ino, v []byte) Orphan {
	o, err := decodeOrphan(v)
	if err != nil {
		panic(fmt.Sprintf("namespace: T6: orphan %d: %v", ino, err))
	}
	return o
}
