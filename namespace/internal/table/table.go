package table

import (
	"encoding/binary"
	"strings"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// The tables of package namespace.
const (
	Waiver     = 'G'
	Sharers    = 'H'
	Sharing    = 'I'
	Exclusive  = 'J'
	Delegation = 'K'
	Tenure     = 'L'
	// The tables from Waiver to Holding must be adjacent, and precede all versioned tables.
	// Unversioned and namespace.Digest select them by range.
	Holding      = 'M'
	Dirent       = index.Listed // 'd'
	Inode        = 'i'
	Link         = 'l'
	Orphan       = 'o'
	Announcement = 'r'
	Counter      = 's'
	Quota        = 'q'
	Exclusion    = 'v'
	Xattr        = 'x'
)

// The tables of package retain.
const (
	Audit   = 'a'
	Budget  = 'b'
	Erasure = 'c'
	Keep    = 'e'
	// Scope, Purged and Horizon must be adjacent, because retain.HorizonRows scans them as one
	// range.
	Scope     = 'f'
	Purged    = 'g'
	Horizon   = 'h'
	Retention = 'k'
	Missed    = 'm'
	Pin       = 'n'
	Snapshot  = 'p'
	Hold      = 't'
	Producer  = 'u'
)

// The tables of package locks. They must come last, because namespace.Digest leaves them out by
// range.
const (
	Lock = 'y'
	Wait = 'z'
)

// Unversioned reports whether a key is stored without history.
func Unversioned(key []byte) bool {
	return key[0] == Lock || key[0] == Wait || Waiver <= key[0] && key[0] <= Holding
}

// InoKey returns the key of an inode in a table, with capacity for extra more bytes.
func InoKey(table byte, ino ids.Ino, extra int) []byte {
	k := make([]byte, 9, 9+extra)
	k[0] = table
	binary.BigEndian.PutUint64(k[1:], uint64(ino))
	return k
}

// InoRange returns the bounds of all keys of a table that belong to one inode.
func InoRange(table byte, ino ids.Ino) (from, to []byte) {
	return InoKey(table, ino, 0), InoKey(table, ino+1, 0)
}

// Range returns the bounds of a table.
func Range(table byte) (from, to []byte) { return []byte{table}, []byte{table + 1} }

// KeyIno returns the inode number with which a key begins.
func KeyIno(key []byte) ids.Ino { return ids.Ino(binary.BigEndian.Uint64(key[1:])) }

// KeyName returns the name in the key of a directory entry or xattr.
func KeyName(key []byte) string { return string(key[9:]) }

// LinkPrefix is the length of a link's key without the name: table, inode and directory.
const LinkPrefix = 17

// IsLinkKey reports whether a key is in the table Link, and is long enough for LinkDir.
func IsLinkKey(key []byte) bool { return len(key) >= LinkPrefix && key[0] == Link }

// LinkDir returns the directory in the key of a link.
func LinkDir(key []byte) ids.Ino { return ids.Ino(binary.BigEndian.Uint64(key[9:])) }

// Owner returns the inode whose history includes the row with a key, or 0; see namespace.Owner.
func Owner(key []byte) ids.Ino {
	switch key[0] {
	case Inode, Dirent, Xattr:
		return KeyIno(key)
	case Link:
		// A client can ask for any key, and LinkDir would panic on a short key.
		if IsLinkKey(key) {
			return LinkDir(key)
		}
	}
	return 0
}

// MaxName is the most bytes in a name.
const MaxName = 255

// CheckName validates the name of a directory entry or a snapshot.
func CheckName(name string) errs.Kind {
	switch {
	case name == "" || name == "." || name == ".." || strings.ContainsAny(name, "/\x00"):
		return errs.Invalid
	case len(name) > MaxName:
		return errs.NameTooLong
	}
	return errs.OK
}
