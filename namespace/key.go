package namespace

import (
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
)

// InodeKey returns the key of an inode's record; DecodeInode parses its value.
func InodeKey(ino ids.Ino) []byte { return table.InoKey(table.Inode, ino, 0) }

// DirentKey returns the key of a directory entry; DecodeDirent parses its value.
func DirentKey(parent ids.Ino, name string) []byte {
	return append(table.InoKey(table.Dirent, parent, len(name)), name...)
}

// XattrKey returns the key of an extended attribute; its value is the attribute's value.
func XattrKey(ino ids.Ino, name string) []byte {
	return append(table.InoKey(table.Xattr, ino, len(name)), name...)
}

func orphanKey(ino ids.Ino) []byte { return table.InoKey(table.Orphan, ino, 0) }

// IsOrphanKey reports whether a key is that of an orphan's record.
func IsOrphanKey(key []byte) bool { return key[0] == table.Orphan }

func counterKey() []byte { return []byte{table.Counter} }

// Owner returns the inode whose attributes, directory entry or extended attribute is stored under
// key, and 0 for any other key. The owner's horizon decides how long old versions of the row are
// kept.
//
// An entry belongs to its directory. The entry's link also belongs to the directory, although the
// key begins with the file. Otherwise history could keep a link whose entry is discarded, or the
// reverse.
func Owner(key []byte) ids.Ino { return table.Owner(key) }

// Unversioned reports whether a key is stored without history.
func Unversioned(key []byte) bool { return table.Unversioned(key) }

// IsInodeKey reports whether a key was made by InodeKey.
func IsInodeKey(key []byte) bool { return key[0] == table.Inode }

// IsDirentKey reports whether a key was made by DirentKey.
func IsDirentKey(key []byte) bool { return key[0] == table.Dirent }
