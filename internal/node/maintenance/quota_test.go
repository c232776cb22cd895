package maintenance

import (
	"context"
	"errors"
	"testing"
	"time"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/usage"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/router/routertest"
)

// quotas returns the quotas in the order of their paths.
func (w *world) quotas() []usage.Quota {
	q := usage.Everything
	q.Topic = usage.TopicQuotas
	report, err := fsstore.UsageMethod.CallNamespace(w.Context(), w.Router(ids.NodeID(near)), q)
	w.must(err)
	return report.Quotas
}

func (w *world) limit(dir ids.Ino) {
	w.do(namespace.SetQuota{Dir: dir, Limits: namespace.Limits{Bytes: 1 << 30}})
}

// fill writes a file in each group.
func (w *world) fill(dir ids.Ino) {
	for _, g := range bothGroups {
		w.file(dir, g).write("data")
	}
}

// A new quota covers the files below it in all groups, also those of a nested quota.
func TestQuotaOfExistingFiles(t *testing.T) {
	simulate(t, func(w *world) {
		top := w.create(ids.RootIno, namespace.Directory)
		below := w.create(top, namespace.Directory)
		nested := w.create(below, namespace.Directory)
		for _, dir := range []ids.Ino{ids.RootIno, top, below, nested} {
			w.fill(dir)
		}
		w.limit(nested)
		w.pass(2 * inheritPeriod)
		w.limit(top)
		w.pass(2 * inheritPeriod)
		for i, files := range []uint64{6, 2} {
			if q := w.quotas()[i]; q.Bytes != files*versionSize || q.Counting || q.Partial {
				w.Errorf("got %+v, want the bytes of %d files", q, files)
			}
		}
	})
}

// A quota is not complete before every group has been charged, and a report says what it lacks.
func TestQuotaWhileGroupIsDown(t *testing.T) {
	simulate(t, func(w *world) {
		dir := w.create(ids.RootIno, namespace.Directory)
		w.fill(dir)
		w.pass(time.Second)
		heal := w.cutOff()
		w.limit(dir)
		w.pass(10 * inheritPeriod)
		if q := w.quotas()[0]; !q.Counting || !q.Partial {
			w.Errorf("without a group: %+v", q)
		}
		heal()
		w.pass(10 * inheritPeriod)
		if q := w.quotas()[0]; q.Counting || q.Partial || q.Bytes != 2*versionSize {
			w.Errorf("afterwards: %+v", q)
		}
	})
}

// A walk that could not read the index has found no files, and must not report that it has charged them all.
func TestInheritWithFailedIndex(t *testing.T) {
	c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 2, Groups: 1})
	w := &worker{Tasks: New(Config{Router: c.Router(1), Shards: 2})}
	w.Replica = Replica{Replica: c.Replica(1), IsLeader: func() bool { return true }}
	failure := errors.New("unreadable")
	w.Index.Condemn(failure)
	ctx, cancel := context.WithCancel(t.Context())
	cancel() // a submission would fail with another error
	if err := w.inherit(ctx, 5, ids.RootIno); err != failure {
		t.Errorf("inherit: %v, want %v", err, failure)
	}
}
