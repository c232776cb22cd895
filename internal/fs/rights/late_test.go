package rights_test

import (
	"cmp"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/lease/leasetest"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/recall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
	"dfs/namespace"
	"dfs/shards/router/routertest"
)

// change makes a write without any rights, as a mount does that has lost them, and returns its timestamp.
func (u *user) change() hlc.Timestamp {
	op := contents.WithAuthor(contents.Write{Ino: shared.Ino}.Encode(), ids.Author{Node: u.m.ID})
	call := u.m.Submit(sharedShard, op, []byte{1})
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
// has followed with a change of its own.
func TestAloneUntilFollowsEarlierChanges(t *testing.T) {
	runUsers(t, func(t *testing.T, _ *routertest.Cluster, other, writer *user) {
		before := other.change()
		time.Sleep(time.Millisecond)
		defer writer.Open(shared, false)()
		writer.write(shared, false)
		if until := writer.AloneUntil(shared); until < before {
			t.Errorf("the writer is alone until %v, although its grant follows a change at %v", until, before)
		}
		time.Sleep(time.Millisecond)
		late := other.change()
		writer.change()
		if until := writer.AloneUntil(shared); until < late {
			t.Errorf("the writer is alone until %v, although it has followed a change at %v", until, late)
		}
	})
}

// The nodes of the groups in leasetest.Run, which have the numbers of their groups.
const namesNode, dataNode = 1, 2

var sharedShard = ids.ShardOf(shared.Ino, leasetest.Shards)

// beginBuffering gets the right to buffer the shared file, and returns the timestamp for a write.
func (u *user) beginBuffering() hlc.Timestamp {
	u.Open(shared, false)
	u.write(shared, false)
	until := u.AloneUntil(shared)
	if until == 0 {
		u.m.T.Fatal("the mount may not buffer")
	}
	return until
}

// deliver passes a buffered write to the outbox, and returns its outcome. The write overlaps that of change.
func (u *user) deliver(until hlc.Timestamp) errs.Kind {
	call, err := u.m.Outbox.Write(u.m.T.Context(), outbox.Write{
		File: new(outbox.File), Ino: shared.Ino, Data: []byte{2}, AloneUntil: until, Buffered: true,
		Author: ids.Author{Node: u.m.ID},
	})
	if err != nil {
		return errs.KindOf(err)
	}
	result, err := call.Wait(u.m.T.Context())
	return cmp.Or(errs.KindOf(err), result.Kind)
}

// cutOff runs meanwhile while a mount reaches no group.
func (u *user) cutOff(c *routertest.Cluster, meanwhile func()) {
	synctest.Wait()
	c.Disconnect(u.m.ID, namesNode)
	c.Disconnect(u.m.ID, dataNode)
	meanwhile()
	c.Reconnect(u.m.ID, namesNode)
	c.Reconnect(u.m.ID, dataNode)
}

// overwrite takes the file from a mount that is cut off, and makes a durable change.
func (u *user) overwrite() {
	u.Open(shared, false)
	u.write(shared, false)
	u.change()
	must(0, u.m.Router.SyncOwner(u.m.T.Context(), sharedShard, 0))
}

// revokeHastily revokes the rights to the shared file. Unlike a Sharer, it does not probe the groups, which would make
// them sync. It must be the first use of the mount's rights.
func (u *user) revokeHastily() {
	share := func(op namespace.Share) namespace.ShareResult {
		op.Holder = namespace.Holder{Node: u.m.ID, Incarnation: u.m.Router.Incarnation()}
		result := must(recall.Do(u.scope(), u.m.Router.Leases(), op, recall.Optional))
		return must(namespace.DecodeShareResult(result.Body))
	}
	requests := []namespace.FileRequest{{File: shared, Uses: namespace.UsesFile}}
	recalls := share(namespace.Share{Seq: 1, Reset: true, NoRights: true, Requests: requests}).Sharing.Waits
	time.Sleep(namespace.RevokeAfter)
	share(namespace.Share{Seq: 2, Overdue: recalls})
}

// LE13: a change that has begun before the grant arrives after it, and the buffered write succeeds all the same. That
// holds if the write outlasts the term, if the mount has changed its gateway, and after a restart of the namespace.
func TestEarlierChangeFailsNoWrite(t *testing.T) {
	for name, prepare := range map[string]func(*routertest.Cluster, *user, hlc.Timestamp) hlc.Timestamp{
		"at once": func(_ *routertest.Cluster, _ *user, until hlc.Timestamp) hlc.Timestamp { return until },
		"after the term": func(c *routertest.Cluster, writer *user, until hlc.Timestamp) hlc.Timestamp {
			writer.cutOff(c, func() { time.Sleep(3 * namespace.LeaseTerm) })
			return until
		},
		"in a new view": func(c *routertest.Cluster, writer *user, _ hlc.Timestamp) hlc.Timestamp {
			c.Restart(namesNode)
			must(0, writer.m.Router.PeekLatest(writer.scope(), ids.Namespace))
			writer.write(shared, false)
			writer.AloneUntil(shared) // this write is not buffered, and makes the mount ask the namespace
			synctest.Wait()
			return writer.beginBuffering()
		},
	} {
		t.Run(name, func(t *testing.T) {
			runUsers(t, func(t *testing.T, c *routertest.Cluster, _, writer *user) {
				rightless := newUser(leasetest.NewMount(t, c, 10, true))
				must(0, rightless.BeforeChange(rightless.scope(), shared))
				until := writer.beginBuffering()
				must(0, writer.m.Router.Sync(t.Context()))
				until = prepare(c, writer, until)
				time.Sleep(time.Millisecond)
				rightless.change()
				if kind := writer.deliver(until); kind != errs.OK {
					t.Errorf("the buffered write fails with %v", kind)
				}
			})
		})
	}
}

// LE11: a mount that has lost its rights does not repeat a refused write. That holds if it has new rights by then, and
// if the namespace has forgotten the revocation.
func TestLateWriteIsNotRepeated(t *testing.T) {
	for _, forgets := range []bool{false, true} {
		for _, regains := range []bool{false, true} {
			runUsers(t, func(t *testing.T, c *routertest.Cluster, other, writer *user) {
				until := writer.beginBuffering()
				must(0, writer.m.Router.Sync(t.Context()))
				must(0, other.m.Router.Sync(t.Context(), ids.Namespace))
				writer.cutOff(c, func() {
					c.Calm(namesNode)
					other.revokeHastily()
					other.change()
					if forgets {
						other.m.Router.Close()
						c.LoseTail(namesNode)
					}
				})
				if regains {
					writer.write(shared, false)
					writer.AloneUntil(shared)
					time.Sleep(100 * time.Millisecond)
				}
				if kind := writer.deliver(until); kind != errs.Stale {
					t.Errorf("forgets %v, regains %v: the late write ends with %v", forgets, regains, kind)
				}
			})
		}
	}
}

// LE11: a mount does not repeat a refused write just because it has heard of no revocation.
func TestRepetitionAwaitsRenewal(t *testing.T) {
	runUsers(t, func(t *testing.T, c *routertest.Cluster, other, writer *user) {
		until := writer.beginBuffering()
		must(0, writer.m.Router.Sync(t.Context()))
		c.Hold(namesNode, writer.m.ID)
		other.overwrite()
		time.AfterFunc(time.Second, func() { c.Reconnect(namesNode, writer.m.ID) })
		if kind := writer.deliver(until); kind != errs.Stale {
			t.Errorf("the late write ends with %v", kind)
		}
	})
}

// LE11: a group loses operations whose timestamps the writer has seen, and then goes on with earlier timestamps.
func TestLostTimestampsLetNoLateWriteWin(t *testing.T) {
	for lost, begin := range map[ids.Group]func(*routertest.Cluster, *user) hlc.Timestamp{
		namesNode: func(c *routertest.Cluster, writer *user) hlc.Timestamp {
			must(0, writer.m.Router.PeekLatest(writer.scope(), ids.Namespace))
			c.Calm(namesNode)
			return writer.beginBuffering()
		},
		dataNode: func(c *routertest.Cluster, writer *user) hlc.Timestamp {
			writer.beginBuffering()
			third := newUser(leasetest.NewMount(writer.m.T, c, 10, true))
			third.change()
			must(0, writer.m.Router.Sync(writer.scope(), sharedShard))
			c.Calm(dataNode)
			c.StepClocks(100 * time.Millisecond) // the namespace is idle, and does not notice
			third.change()
			third.m.Router.Close()
			must(0, writer.m.Router.PeekLatest(writer.scope(), sharedShard))
			report := contents.Closed{Inos: []ids.Ino{shared.Ino}}.Encode()
			call := must(writer.m.Router.Foreground().Submit(writer.scope(), sharedShard, report, nil, recall.Optional))
			must(call.Wait(writer.scope()))
			return writer.AloneUntil(shared)
		},
	} {
		runUsers(t, func(t *testing.T, c *routertest.Cluster, other, writer *user) {
			until := begin(c, writer)
			writer.cutOff(c, func() {
				c.StepClocks(-clock.MaxStep)
				c.LoseTail(lost)
				other.overwrite()
			})
			if kind := writer.deliver(until); kind != errs.Stale && kind != errs.Fenced {
				t.Errorf("group %d has lost its tail, and the late write ends with %v", lost, kind)
			}
		})
	}
}
