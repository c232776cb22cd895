package maintenance

import (
	"testing"
	"time"

	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/usage"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A quiet cluster compresses files and their history, first on a disk that is low. dfs du shows the
// saving.
func TestColdDataIsCompressed(t *testing.T) {
	simulate(t, func(w *world) {
		dir := w.create(ids.RootIno, namespace.Directory)
		slow, fast := w.file(dir, near), w.file(dir, far)
		old := slow.write("old")
		slow.churn(3)
		slow.write("current")
		fast.churn(20) // more than a segment
		w.Calm(near)
		w.Calm(far)
		w.nodes[far].lowOnSpace.Store(true)
		w.pass(2*lowCompressionPeriod + 5*time.Second)
		if near, far := w.nodes[near].log.Saved(), w.nodes[far].log.Saved(); near != 0 || far == 0 {
			w.Errorf("%d bytes are saved on the disk that is low, and %d on the other", far, near)
		}
		w.nodes[far].lowOnSpace.Store(false)

		w.pass(2 * CompressionPeriod)
		slow.expectVersion(old, "old")
		slow.expectVersion(hlc.Latest, "current")
		q := usage.Everything
		q.Topic = usage.TopicTree
		report, err := fsstore.UsageMethod.CallNamespace(w.Context(), w.Router(ids.NodeID(far)), q)
		w.must(err)
		saved := w.nodes[near].log.Saved() + w.nodes[far].log.Saved()
		if top := report.Tree.Entries[0]; top.Saved != saved || saved < (top.Live+top.History)*9/10 {
			w.Errorf("the logs save %d bytes, and the tree has %+v", saved, top)
		}
	})
}
