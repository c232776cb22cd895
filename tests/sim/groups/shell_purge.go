package groups

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/router"
)

// maxPurges limits the purges of a run.
const maxPurges = 6

// A shellPurge is a run of dfs purge for a name that a private file has lost.
//
// These runs have no maintenance, so a task of a node stands in for the purge.Service. The task finds the
// file in the directory's history, submits the real retain.Purge, and then lets the namespace's group erase the data.
type shellPurge struct {
	retain.PurgeRequest
	dir     ids.Ino
	entry   string
	durable bool
}

// beginPurge does what a mount does for dfs purge, and does not wait for the node.
func (c *child) beginPurge(f *privateFile, dir *kernelInode, entry string) (*shellPurge, error) {
	y := c.y
	err := c.request(nil, func(ctx *state.Caller) error {
		if err := c.k.fs.Reads.Settle(ctx, ids.RootIno); err != nil {
			return err
		}
		return c.k.fs.BeginPurge(ctx)
	})
	if err != nil {
		return nil, err
	}
	y.purges++
	y.note(c.k.id, "job %d purges %s", c.shell.self.ID, entry)
	f.purged = true
	q := &shellPurge{PurgeRequest: retain.PurgeRequest{ID: uint64(y.purges), Origin: c.k.id}, dir: dir.Ino, entry: entry}
	if p := y.node(pick(c.rng, y.nodes...)).process; p != nil {
		p.spawn(func() { y.servePurge(p, q) })
	}
	return q, nil
}

// servePurge gives up if the node has no replica of the namespace, or at the first error.
func (y *mounting) servePurge(p *process, q *shellPurge) {
	ctx := context.Background()
	if p.router.AwaitLatest(ctx, ids.Namespace) != nil {
		return
	}
	r := p.namespaceReplica()
	if r == nil {
		return
	}
	op := retain.Purge{PurgeRequest: q.PurgeRequest}
	namespace.Entries(r.index, q.dir, q.entry, func(e namespace.Entry, _ namespace.Type) {
		op.Files = []retain.PurgedFile{{Ino: e.Ino, Before: e.Until}} // no name is used twice
	})
	call, err := p.router.Background().Submit(ctx, ids.Namespace, op.Encode(), nil, router.SubmitOptions{})
	if err != nil {
		return
	}
	if res, err := call.Wait(ctx); err != nil || res.Kind != errs.OK || p.router.Sync(ctx, ids.Namespace) != nil {
		return
	}
	q.durable = len(op.Files) > 0
	for _, id := range y.nodes {
		if p := y.node(id).process; p != nil {
			p.spawn(func() { y.erase(p) })
		}
	}
	y.wakeAll()
}

// namespaceReplica returns the node's replica that has the namespace, or nil.
func (p *process) namespaceReplica() *replica {
	g, _ := p.router.Locate(ids.Namespace)
	if r := p.replica(g); r != nil && r.Engine.Serving() && r.State(ids.Namespace).Readable() {
		return r
	}
	return nil
}

// erase makes a node remove the purged data from its replica of the namespace's group.
func (y *mounting) erase(p *process) {
	r := p.namespaceReplica()
	if r == nil {
		return
	}
	e := r.Engine.GC().NewErasure(nil)
	for runs := 0; runs < 3 && !e.Done && y.phase == working; runs++ {
		p.sleep(y.delay(50 * time.Millisecond))
		if r != p.namespaceReplica() {
			return
		}
		r.sweepFor(e)
	}
	if e.Done {
		y.erasures++
	}
}

// mayPurge may purge the name that a file has just lost. The job goes on while the purge is under way.
func (c *child) mayPurge(f *privateFile, dir *kernelInode, entry string) (err error) {
	if c.y.purging && c.y.purges < maxPurges && c.rng.IntN(3) == 0 {
		_, err = c.beginPurge(f, dir, entry)
	}
	return err
}

// leak writes a secret, and removes and purges the file while the file is open and still being written. The secret must
// then be unreadable, both through the descriptor and in an earlier snapshot.
func (c *child) leak() error {
	if c.y.purges >= maxPurges {
		return nil
	}
	path := []string{c.anyDir()}
	dir, err := c.lookup(path...)
	if err != nil {
		return err
	}
	f, d, err := c.createPrivate(dir, path, unix.O_RDWR)
	if err != nil {
		return err
	}
	return c.closeAfter(d, c.purgeOpen(f, dir, d))
}

// purgeOpen is the part of leak during which the file is open.
func (c *child) purgeOpen(f *privateFile, dir *kernelInode, d descriptor) (err error) {
	y := c.y
	length := pick(c.rng, 60, 3000, 34000)
	for left := 1 + c.rng.IntN(3); left > 0 && err == nil; left-- {
		err = c.extend(f, d, length)
	}
	var snapshot hlc.Timestamp
	if err == nil && c.rng.IntN(3) == 0 {
		snapshot, err = c.snapshot(fmt.Sprint("snapshot", c.rng.Uint32()))
	}
	if err != nil {
		return err
	}
	secret := f.state.data
	if err := c.alter(f, "removal", privateState{}, func() error { return c.unlink(dir, f.names[0]) }); err != nil {
		return err
	}
	removal := f.history[len(f.history)-1]
	q, err := c.beginPurge(f, dir, f.names[0])
	for left := c.rng.IntN(4); left > 0 && err == nil; left-- { // these writes change no byte, so the model omits them
		off := c.rng.IntN(len(secret)/length) * length
		err = c.write(d, int64(off), secret[off:off+length])
		c.pause(y.link)
	}
	if err != nil {
		return err
	}
	c.k.awaitFor(time.Second, func() bool { return q.durable })
	c.pause(pick(c.rng, 0, 200*time.Millisecond)) // at times until the data is erased
	// Only a mount that has heard of the purge must refuse, and a crash may have brought the name back.
	if !q.durable || c.k.router.AwaitLatest(context.Background(), ids.Namespace) != nil ||
		y.mayBeForgotten(removal.time) {
		return nil
	}
	data, err := c.readAll(d)
	if snapshot != 0 && state.KindOf(err) == errs.Stale {
		data, err = c.readAt(snapshot, f.pathTo(f.names[0])...)
	}
	if err == nil {
		fail("GS58: %s reads %s of %s after the purge", name(c.k.id), describeContents(data), f.names[0])
	}
	if state.KindOf(err) == errs.Stale {
		y.refusedReads++
		return nil
	}
	return err
}

// mayBePurged reports whether a look may be refused the contents of a file. A file that still has a name loses only its
// history.
func (f *privateFile) mayBePurged(l look) bool {
	removed := slices.ContainsFunc(f.history[1:], func(s privateStep) bool { return s.after.name == "" })
	return f.purged && (removed || l.past)
}
