package stripe

import (
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// The tests that write are in package stripe_test, because package outbox imports this package.

const ChunkUse = chunkUse

func (w *Writer) SetGeometry(g Geometry) { w.cfg.Geometry = g }

// RefuseSuccessor pretends that the opening of a file's next chunk in a group has failed.
func (w *Writer) RefuseSuccessor(ino ids.Ino, g ids.Group) {
	w.streams.byFile[ino].chunks[g].successor.err = errs.OverQuota
}
