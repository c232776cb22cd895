package retain

import (
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
)

// HistoricalReader returns a reader of the namespace at a timestamp. The reader hides rows that
// garbage collection may delete, so that the answer does not depend on how far this node has got
// with deleting them.
//
//   - Get finds no record of an invisible inode.
//   - For a directory that is traversable before its horizon, Get finds the inode as of the
//     horizon, and the other records that were unchanged until then.
//   - A directory that is only on the path to a snapshot shows just the entry on that path, and
//     the entry's link.
//   - Get and Scan find a link if its directory is intact, or if the link lasted until the
//     directory's horizon.
//
// Otherwise Scan and Last hide nothing, so their callers must ask Rules for the inode's Metadata.
func HistoricalReader(x index.Source, at hlc.Timestamp) index.Reader {
	return &historicalReader{Reader: x.At(ids.Namespace, at), newest: x.At(ids.Namespace, hlc.Latest), x: x, at: at}
}

type historicalReader struct {
	index.Reader
	newest index.Reader
	x      index.Source
	at     hlc.Timestamp
}

// Timestamp returns the timestamp that the reader shows; see index.TimestampOf.
func (p *historicalReader) Timestamp() hlc.Timestamp { return p.at }

// Get implements index.Reader.
func (p *historicalReader) Get(key []byte) ([]byte, bool) {
	value, ok := p.Reader.Get(key)
	if table.IsLinkKey(key) {
		if !ok || !p.keepsLink(key) {
			return nil, false
		}
		return value, true
	}
	ino := table.Owner(key)
	// Check the visibility after each read; see Rules. If the horizon has advanced meanwhile, the
	// row at the old horizon may have been deleted, so read again at the new horizon.
	for readAt := p.at; ino != 0; {
		v, at := visibilityAt(p.newest, ino, p.at)
		if v == invisible || at == p.at && !p.shows(v, ino, key) {
			return nil, false
		}
		if at == readAt {
			break
		}
		readAt = at
		value, ok = p.x.At(ids.Namespace, at).Get(key)
		// The directory at the horizon may have entries that were created after p.at. They must not
		// appear in the past.
		if ok && key[0] == table.Dirent {
			if since, _ := p.x.Since(ids.Namespace, key, at); since > p.at {
				value = nil
				ok = false
			}
		}
	}
	return value, ok
}

// Scan implements index.Reader.
func (p *historicalReader) Scan(from, to []byte, fn func(key, value []byte) bool) {
	if len(from) == 0 || from[0] != table.Link {
		p.Reader.Scan(from, to, fn)
		return
	}
	p.Reader.Scan(from, to, func(key, value []byte) bool {
		return table.IsLinkKey(key) && !p.keepsLink(key) || fn(key, value)
	})
}

// shows reports whether a row can be read at p.at itself, given the visibility v of its inode. Here
// traversable means that the inode is a directory above the tree of a snapshot.
func (p *historicalReader) shows(v visibility, ino ids.Ino, key []byte) bool {
	if v == traversable {
		return leadsToTree(scopeRow{p.at, partPath, uint64(ino)}.get(p.newest), key)
	}
	return v == intact
}

// keepsLink reports whether a link that was just read is safe from garbage collection. A link is
// the reverse of a directory entry, and follows the horizon of the directory. Before that horizon,
// a link is safe only if the same version still existed at the horizon.
func (p *historicalReader) keepsLink(key []byte) bool {
	dir := table.LinkDir(key)
	if v, at := visibilityAt(p.newest, dir, p.at); at == p.at && p.shows(v, dir, key) {
		return true
	}
	for {
		h := HorizonOf(p.newest, dir)
		since, ok := p.x.Since(ids.Namespace, key, h.Before)
		// If the horizon has advanced meanwhile, the row at the old horizon may have been deleted,
		// so try again.
		if h == HorizonOf(p.newest, dir) {
			return ok && since <= p.at && p.at < h.Before
		}
	}
}
