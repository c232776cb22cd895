package guard

import (
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A link is a directory entry. The zero value is none.
type link struct {
	dir  ids.Ino
	name string
}

// maxLinks limits the links of one inode in a proof. A mount may use several at a time, such as the
// present one and one in a snapshot.
const maxLinks = 4

// A proof lists the links under which a client has found inodes, newest first. Its encoding is a
// sequence of inode number, directory and name.
type proof map[ids.Ino][]link

func appendLink(b []byte, ino ids.Ino, l link) []byte {
	return codec.AppendBytes(codec.AppendUvarints(b, uint64(ino), uint64(l.dir)), l.name)
}

// decodeProof fails with errs.Invalid.
func decodeProof(b []byte) (proof, error) {
	if len(b) == 0 {
		return nil, nil
	}
	p, d := proof{}, codec.NewDecoder(b)
	for d.Len() > 0 {
		ino, l := ids.Ino(d.Uvarint()), link{ids.Ino(d.Uvarint()), d.String(namespace.MaxName)}
		d.Require(len(p[ino]) < maxLinks)
		p[ino] = append(p[ino], l)
	}
	if !d.Done() {
		return nil, errs.New(errs.Invalid, "malformed proof of %d bytes", len(b))
	}
	return p, nil
}
