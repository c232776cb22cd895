package rights_test

import (
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/lease/leasetest"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/router/routertest"
)

// change makes a write without any rights, as a mount does that has lost them, and returns its timestamp.
func (u *user) change() hlc.Timestamp {
	op := contents.WithAuthor(contents.Write{Ino: shared.Ino}.Encode(), ids.Author{Node: u.m.ID})
	call := u.m.Submit(ids.ShardOf(shared.Ino, leasetest.Shards), op, []byte{1})
	return must(call.Wait(u.m.T.Context())).Timestamp
}

// LE11: the next change gets a later timestamp than a buffered write, although no time passes, and although the
// writer has heard from a group that is ahead.
func TestAloneUntilPrecedesLaterChanges(t *testing.T) {
	runUsers(t, func(t *testing.T, _ *routertest.Cluster, other, writer *user) {
		defer writer.Open(shared, false)()
		writer.write(shared, false)
		writer.m.Router.Observe(hlc.FromTime(time.Now().Add(time.Second)))
		until := writer.AloneUntil(shared)
		must(0, other.m.Router.PeekLatest(other.scope(), ids.Namespace))
		if at := other.change(); until == 0 || at <= until {
			t.Errorf("the writer is alone until %v, and a later change is at %v", until, at)
		}
	})
}

// LE11: the shard has no reason to refuse a write for a change from before the grant, or for one that the writer
// has followed with a read or a change of its own.
func TestAloneUntilFollowsEarlierChanges(t *testing.T) {
	runUsers(t, func(t *testing.T, _ *routertest.Cluster, other, writer *user) {
		before := other.change()
		time.Sleep(time.Millisecond)
		defer writer.Open(shared, false)()
		writer.write(shared, false)
		if until := writer.AloneUntil(shared); until < before {
			t.Errorf("the writer is alone until %v, although its grant follows a change at %v", until, before)
		}
		read := func() { must(0, writer.m.Router.AwaitLatest(t.Context(), ids.ShardOf(shared.Ino, leasetest.Shards))) }
		for _, follow := range []func(){read, func() { writer.change() }} {
			time.Sleep(time.Millisecond)
			late := other.change()
			follow()
			if until := writer.AloneUntil(shared); until < late {
				t.Errorf("the writer is alone until %v, although it has seen a change at %v", until, late)
			}
		}
	})
}
