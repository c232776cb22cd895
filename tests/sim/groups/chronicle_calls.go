package groups

import (
	"cmp"
	"context"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/changes"
	fscommand "dfs/internal/fs/command"
	fshistory "dfs/internal/fs/history"
	"dfs/internal/fs/purge"
	"dfs/internal/fs/restore"
	"dfs/internal/fs/state"
	"dfs/internal/fs/usage"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
	"dfs/tests/histories"
)

// A commandKernel is a kernel whose mount also serves the commands, as package fusefs does.
type commandKernel struct {
	*kernel
	commands *fscommand.Mount
	restorer *restore.Restorer
}

func newCommandKernel(k *kernel) *commandKernel {
	past := fshistory.New(fshistory.Config{
		Store: k.store, Reads: k.fs.Reads.Reader, Root: ids.RootIno, Zone: time.UTC, Kernel: historyKernel{k.host},
		Logger: k.logger(),
	})
	return &commandKernel{
		kernel:   k,
		commands: &fscommand.Mount{Store: k.store, Reads: k.fs.Reads.Reader, History: past, Root: ids.RootIno},
		restorer: restore.New(context.Background(), restore.Config{
			Store: k.store, FS: k.fs, History: past, FlushNames: func() {}, Paused: func() bool { return false },
		}),
	}
}

// historyKernel implements history.Kernel, for a kernel that caches nothing of the past.
type historyKernel struct{ *host }

func (historyKernel) WorkingDir(uint32) string      { return "" }
func (historyKernel) EntersDirectory(uint32) bool   { return false }
func (historyKernel) ReadsLink(uint32, string) bool { return false }
func (historyKernel) Knows(fshistory.Node) bool     { return false }

// A job is a command of the one shell that each machine has.
type job struct {
	*child
	mount *commandKernel
}

// Begin implements histories.Cluster. A job mostly stays on the previous mount, and may meet a fault.
func (y *chronicle) Begin() {
	if y.upgradeAt != 0 && y.syncs >= y.upgradeAt {
		y.upgradeAt = 0
		y.upgrade()
	}
	k := y.job.mount
	for k == nil || k.dead || y.rng.IntN(3) == 0 {
		k = y.kernels[pick(y.rng, y.machines...).id]
		if k.dead {
			y.runFor(20*time.Millisecond, nil)
		}
	}
	y.beginOn(k)
	if y.rng.IntN(12) == 0 {
		y.after(y.delay(pick(y.rng, y.roundTrip(), 4*(y.roundTrip()+y.sync))), y.injectFault)
	}
}

func (y *chronicle) beginOn(k *commandKernel) {
	k.host.reader.buf = y.buf
	y.job = job{k.fork(k.host.reader), k}
}

// call makes a call in the current job. The mount has heard of the latest moment, as a user would have.
func (y *chronicle) call(fn func(job) error) error { return y.callIn(y.job, fn) }

func (y *chronicle) callIn(j job, fn func(job) error) error {
	err := y.runIn(j.k.process, func(p *process) error {
		p.await(p.connected)
		p.router.Observe(y.latestMoment)
		return fn(j)
	})
	if err == nil {
		return nil
	}
	j.failed = true
	kind := state.KindOf(err)
	mayReportLoss := kind == errs.IO || kind == errs.NoSpace || kind == errs.OverQuota
	if mayReportLoss && j.k.store.Losses().Summary().Count > 0 {
		y.excuse()
	}
	// An engine takes a skip for a step of its clock, and refuses the new time until it has noticed the step.
	if kind == errs.Future && y.now() < y.skippedAt+y.engine.Heartbeat {
		y.excuse()
	}
	return errs.Wrap(kind, err, "on %s", name(j.k.id))
}

// excuse accepts the errors of the next second. A mount may report the effects of a fault long after the fault.
func (y *chronicle) excuse() { y.troubledUntil = max(y.troubledUntil, y.now()+time.Second) }

// do applies an operation to the namespace.
func (j job) do(op []byte) (at hlc.Timestamp, err error) {
	err = j.request(nil, func(ctx *state.Caller) error {
		res, err := j.k.fs.Do(ctx, ids.Namespace, op)
		at = res.Timestamp
		return err
	})
	return at, err
}

// prepare makes the directories and sets the policy, before there is any fault.
func (y *chronicle) prepare() {
	y.beginOn(y.kernels[y.nodes[0]])
	err := y.call(func(j job) (err error) {
		ops := []namespace.Op{namespace.Init{}, retain.SetPolicy{Policy: retention.Policy{All: y.config.Policy}}}
		// A node takes its first step of expiry only after some minutes.
		ops = append(ops, retain.Thin{Now: j.k.physical()})
		for i := 0; i < len(ops) && err == nil; i++ {
			_, err = j.do(ops[i].Encode())
		}
		for i := 0; i < len(histories.Dirs) && err == nil; i++ {
			err = j.inDir(histories.Dirs[i], func(dir *kernelInode, entry string) error {
				_, err := j.mkdir(dir, entry)
				return err
			})
		}
		return cmp.Or(err, j.syncRoot(true))
	})
	if err != nil {
		fail("GS64: cannot prepare the run: %v", err)
	}
}

// resolve returns the inode at a path.
func (j job) resolve(p string) (*kernelInode, error) {
	if p == "." {
		return j.k.inode(ids.RootIno), nil
	}
	return j.lookup(strings.Split(p, "/")...)
}

// inDir calls fn with the directory and the last name of a path.
func (j job) inDir(p string, fn func(dir *kernelInode, entry string) error) error {
	dir, err := j.resolve(filepath.Dir(p))
	if err != nil {
		return err
	}
	return fn(dir, filepath.Base(p))
}

// Note implements histories.Cluster. The time is just beyond the fastest clock, and the cluster hears of a
// later one. Otherwise the time could be the timestamp of a change, for which the commands search nothing.
func (y *chronicle) Note() hlc.Timestamp {
	if y.stepped {
		return 0
	}
	_, latest := y.Clocks()
	const margin = 100 // nanoseconds, for the logical part of the timestamps
	noted := max(y.latestMoment, latest) + margin
	y.latestMoment = noted + margin
	for _, m := range y.machines {
		for i := 0; m.process != nil && i < len(m.process.replicas); i++ {
			_ = m.process.replicas[i].Engine.Observe(y.latestMoment) // it refuses only after a skip of the clocks
		}
	}
	return noted
}

// Sync implements histories.Cluster.
func (y *chronicle) Sync() (at hlc.Timestamp, err error) {
	err = y.call(func(j job) (err error) {
		if err := j.syncRoot(true); err != nil {
			return err
		}
		at, err = j.do(locks.NoOp())
		if err != nil {
			return err
		}
		return j.syncRoot(false)
	})
	if err == nil {
		y.syncs++
		y.latestMoment = at
	}
	return at, err
}

// A chronicleFile implements histories.File.
type chronicleFile struct {
	y *chronicle
	j job
	d descriptor
}

// Open implements histories.Mount.
func (y *chronicle) Open(p string, create bool) (histories.File, error) {
	f := &chronicleFile{y: y, j: y.job}
	return f, y.call(func(j job) error {
		if create {
			return j.inDir(p, func(dir *kernelInode, entry string) (err error) {
				f.d, err = j.create(dir, entry, unix.O_RDWR)
				return err
			})
		}
		n, err := j.resolve(p)
		if err == nil {
			f.d, err = j.open(n, unix.O_RDWR)
		}
		return err
	})
}

func (f *chronicleFile) Ino() uint64 { return uint64(f.d.Ino) }

func (f *chronicleFile) Resume() error {
	if f.j.k.dead {
		f.y.excuse()
		return errProcessEnded
	}
	f.y.job = f.j
	return nil
}

func (f *chronicleFile) WriteAt(data []byte, off int64) error {
	return f.y.callIn(f.j, func(j job) error { return j.write(f.d, off, data) })
}

func (f *chronicleFile) Truncate(size int64) error {
	return f.y.callIn(f.j, func(j job) error { return j.truncate(f.d, size) })
}

func (f *chronicleFile) Punch(off, length int64) error {
	return f.y.callIn(f.j, func(j job) error {
		return j.removeFrom(f.d.kernelInode, "", func(ctx *state.Caller) error {
			return j.k.fs.Fallocate(ctx, f.d.handle, unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, length)
		})
	})
}

// CopyFrom implements histories.File. Like the kernel, it copies the bytes that the mount cannot share.
func (f *chronicleFile) CopyFrom(from histories.File, srcOff, off, length int64) error {
	src := from.(*chronicleFile).d
	return f.y.callIn(f.j, func(j job) (err error) {
		for copied := int64(1); length > 0 && copied > 0 && err == nil; length -= copied {
			copied = 0
			err = j.changeEntries(f.d.kernelInode, func(ctx *state.Caller) (err error) {
				copied, err = j.k.fs.Clone(ctx, &src.File, srcOff, f.d.handle, off, length)
				return err
			})
			srcOff += copied
			off += copied
		}
		if state.KindOf(err) != errs.CrossDevice {
			return err
		}
		data, err := j.readAll(src)
		if err != nil {
			return err
		}
		return j.write(f.d, off, data[srcOff:srcOff+length])
	})
}

func (f *chronicleFile) ReadAll() (data []byte, err error) {
	err = f.y.callIn(f.j, func(j job) (err error) {
		data, err = j.readAll(f.d)
		return err
	})
	return data, err
}

func (f *chronicleFile) Close() error {
	return f.y.callIn(f.j, func(j job) error { return j.close(f.d) })
}

// Link implements histories.Mount.
func (y *chronicle) Link(from, to string) error {
	return y.call(func(j job) error {
		n, err := j.resolve(from)
		if err != nil {
			return err
		}
		return j.inDir(to, func(dir *kernelInode, entry string) error {
			return j.changeEntries(dir, func(ctx *state.Caller) error {
				op := namespace.Link{Ino: n.Ino, Parent: dir.Ino, Name: entry}
				_, err := outcome(j.child, ctx, j.k.fs.Link(ctx, op))
				return err
			})
		})
	})
}

// Rename implements histories.Mount.
func (y *chronicle) Rename(from, to string) error {
	return y.call(func(j job) error {
		return j.inDir(from, func(dir *kernelInode, entry string) error {
			return j.inDir(to, func(newDir *kernelInode, newEntry string) error {
				return j.renameInto(dir, entry, newDir, newEntry)
			})
		})
	})
}

// Remove implements histories.Mount.
func (y *chronicle) Remove(p string) error {
	return y.call(func(j job) error { return j.inDir(p, j.unlink) })
}

// inView calls fn with the inode that a path has in a view, and the view's namespace and timestamp. Like package
// fusefs, it asks afterwards whether what fn has read is still retained.
func (j job) inView(v histories.View, p string, need retain.Need, fn func(index.Reader, pastInode) error) error {
	top, err := j.resolve(cmp.Or(v.Dir, "."))
	if err != nil {
		return err
	}
	return j.request(nil, func(ctx *state.Caller) error {
		names, err := j.k.fs.Reads.Latest(ctx, ids.Namespace)
		if err == nil && v.Snapshot != "" {
			var s retain.SnapshotInfo
			s, err = retain.FindSnapshot(names, top.Ino, v.Snapshot)
			v.At = s.At
		}
		if err == nil {
			names, err = j.k.fs.Reads.NamespaceAt(ctx, v.At)
		}
		past := j.mount.commands.History
		node := fshistory.Node{Kind: fshistory.Historical, Ino: ids.RootIno, At: v.At}
		for entry := range strings.SplitSeq(p, "/") {
			if err != nil {
				return err
			}
			dir := node
			node.Ino, _, err = namespace.Lookup(names, dir.Ino, entry)
			err = past.CheckRetained(ctx, dir, err)
		}
		if err != nil {
			return err
		}
		err = fn(names, pastInode{node.Ino, v.At})
		if need == retain.Contents {
			return past.CheckContentsRetained(ctx, node, err)
		}
		return past.CheckEntriesRetained(ctx, node, err)
	})
}

// A pastInode is an inode at a timestamp.
type pastInode struct {
	ino ids.Ino
	at  hlc.Timestamp
}

// List implements histories.Mount.
func (y *chronicle) List(v histories.View, dir string) (files map[string]uint64, err error) {
	files = map[string]uint64{}
	list := func(names index.Reader, dir pastInode) error {
		namespace.List(names, dir.ino, "", func(entry string, ino ids.Ino, t namespace.Type) bool {
			if t == namespace.Regular {
				files[entry] = uint64(ino)
			}
			return true
		})
		return nil
	}
	return files, y.call(func(j job) error {
		if v != (histories.View{}) {
			return j.inView(v, dir, retain.Metadata, list)
		}
		n, err := j.resolve(dir)
		if err != nil {
			return err
		}
		return j.command(func(c *fscommand.Call) error {
			names, err := c.Reads.Latest(c.Ctx, ids.Namespace)
			if err != nil {
				return err
			}
			return list(names, pastInode{ino: n.Ino})
		})
	})
}

// Read implements histories.Mount.
func (y *chronicle) Read(v histories.View, p string) (data []byte, err error) {
	err = y.call(func(j job) error {
		if v != (histories.View{}) {
			return j.inView(v, p, retain.Contents, func(_ index.Reader, f pastInode) (err error) {
				data, err = j.readPast(f)
				return err
			})
		}
		n, err := j.resolve(p)
		if err != nil {
			return err
		}
		d, err := j.open(n, unix.O_RDONLY)
		if err != nil {
			return err
		}
		data, err = j.readAll(d)
		return cmp.Or(err, j.close(d))
	})
	return data, err
}

func (j job) readPast(f pastInode) (data []byte, err error) {
	d := descriptor{kernelInode: &kernelInode{File: vfs.File{Ino: f.ino, At: f.at}}}
	d.handle = j.k.fs.NewHandle(&d.File, unix.O_RDONLY)
	err = j.request(nil, func(ctx *state.Caller) error { return j.k.fs.OpenHistorical(ctx, d.handle, f.ino) })
	if err != nil {
		return nil, err
	}
	data, err = j.readAll(d)
	return data, cmp.Or(err, j.close(d))
}

// command serves a call of a command in the root.
func (j job) command(serve func(*fscommand.Call) error) error {
	return j.request(nil, func(ctx *state.Caller) error {
		caller := fscommand.Caller{Dir: ids.RootIno, Creds: j.k.host.Credentials(0)}
		c := j.mount.commands.NewCall(ctx, caller, func(any) error { return nil })
		defer c.End()
		if err := j.k.fs.Reads.Settle(ctx, ids.RootIno); err != nil {
			return err
		}
		return serve(c)
	})
}

// query runs a command that changes nothing.
func (y *chronicle) query(serve func(*fscommand.Call) error) error {
	return y.call(func(j job) error { return j.command(serve) })
}

// configure runs a command that changes something.
func (y *chronicle) configure(serve func(*fscommand.Call, *commandKernel) error) error {
	k := y.job.mount
	return y.query(func(c *fscommand.Call) error {
		if err := k.fs.BeginChange(c.Ctx, ids.RootIno); err != nil {
			return err
		}
		return serve(c, k)
	})
}

// changeSnapshots applies an operation to the snapshots of a directory.
func (y *chronicle) changeSnapshots(dir string, op func(ids.Ino) namespace.Op) error {
	return y.call(func(j job) error {
		n, err := j.resolve(dir)
		if err == nil {
			err = j.request(nil, func(ctx *state.Caller) error { return j.k.fs.Reads.SettleAll(ctx) })
		}
		if err == nil {
			_, err = j.do(op(n.Ino).Encode())
		}
		return err
	})
}

// Snapshot implements histories.Commands.
func (y *chronicle) Snapshot(dir, name string) error {
	return y.changeSnapshots(dir, func(dir ids.Ino) namespace.Op {
		attr := retain.SnapshotAttr{Mode: namespace.Directory.Mode() | 0o755}
		return retain.Snapshot{Dir: dir, Name: name, Attr: attr}
	})
}

// RemoveSnapshot implements histories.Commands.
func (y *chronicle) RemoveSnapshot(dir, name string) error {
	return y.changeSnapshots(dir, func(dir ids.Ino) namespace.Op { return retain.RemoveSnapshot{Dir: dir, Name: name} })
}

// SetKeep implements histories.Commands.
func (y *chronicle) SetKeep(dir string, keep time.Duration) error {
	if keep == histories.Forever {
		keep = retention.Forever
	}
	return y.configure(func(c *fscommand.Call, k *commandKernel) error {
		_, err := fscommand.SetKeep(c, k.fs, mountcall.SetKeepRequest{Path: dir, Keep: keep})
		return err
	})
}

// SetQuota implements histories.Commands.
func (y *chronicle) SetQuota(dir string, q histories.Quota) error {
	req := mountcall.SetQuotaRequest{Path: dir, Bytes: new(uint64(q.Size)), History: new(uint64(q.History))}
	return y.configure(func(c *fscommand.Call, k *commandKernel) error {
		_, err := fscommand.SetQuota(c, k.fs, req)
		return err
	})
}

// Restore implements histories.Commands.
func (y *chronicle) Restore(p string, at hlc.Timestamp) error {
	return y.configure(func(c *fscommand.Call, k *commandKernel) error {
		_, err := k.restorer.Restore(c, mountcall.RestoreRequest{Path: p, At: at})
		return err
	})
}

// Complete implements histories.Commands. The step has synced, so no mount has a write to wait for.
func (y *chronicle) Complete(at hlc.Timestamp) (moment hlc.Timestamp, err error) {
	err = y.query(func(c *fscommand.Call) error {
		reply, err := changes.FindLag(c, func() {}, mountcall.LagRequest{Path: ".", At: at})
		if err == nil {
			moment = cmp.Or(reply.Lag, &mountcall.Lag{Moment: at}).Moment
		}
		return err
	})
	return moment, err
}

// Purge implements histories.Commands.
func (y *chronicle) Purge(p string) (result histories.PurgeResult, err error) {
	k := y.job.mount
	req := mountcall.PurgeRequest{Path: p, ID: y.rng.Uint64() | 1}
	req.ReadsStrays = true
	call := func(c *fscommand.Call, dryRun bool) error {
		req.DryRun = dryRun
		plan, err := fscommand.Purge(c, purge.Client{Router: k.router}, req)
		for _, shared := range plan.Shared {
			result.LosesUntil = max(result.LosesUntil, shared.LosesUntil)
		}
		result.Incomplete = plan.Spared() > 0
		return err
	}
	err = y.query(func(c *fscommand.Call) error {
		// The command stops if history has no such path. The purge goes on, so that the nodes erase all the same.
		if err := call(c, true); err != nil && state.KindOf(err) != errs.NotFound {
			return err
		}
		if err := k.fs.BeginPurge(c.Ctx); err != nil {
			return err
		}
		err := call(c, false)
		if errs.KindOf(err) != errs.Busy {
			return err
		}
		// Until the upgrade is finalized, a purge that spares a file fails after it has taken effect.
		audit, failure := fscommand.Purges(c, purge.Client{Router: k.router}, mountcall.PurgesRequest{ID: req.ID})
		if failure != nil || len(audit.Records) == 0 {
			return cmp.Or(failure, err)
		}
		result.Incomplete = true
		return nil
	})
	return result, err
}

// Erased implements histories.Commands.
func (y *chronicle) Erased() (erased bool, err error) {
	k := y.job.mount
	err = y.query(func(c *fscommand.Call) error {
		reply, err := fscommand.Purges(c, purge.Client{Router: k.router}, mountcall.PurgesRequest{})
		erased = !slices.ContainsFunc(reply.Records, func(r mountcall.PurgeRecord) bool { return len(r.Pending) > 0 })
		return err
	})
	return erased, err
}

func (y *chronicle) measure(topic usage.Topic) (report usage.Report, err error) {
	err = y.query(func(c *fscommand.Call) (err error) {
		q := usage.Query{Topic: topic, Depth: -1, Files: true}
		report, err = fscommand.Usage(c, mountcall.UsageRequest{Path: ".", Query: q})
		return err
	})
	return report, err
}

// Usage implements histories.Commands.
func (y *chronicle) Usage() (histories.Usage, error) {
	report, err := y.measure(usage.TopicTree)
	if err != nil {
		return histories.Usage{}, err
	}
	for _, e := range report.Tree.Entries {
		if e.Live+e.History > 0 {
			y.note(0, "du of %q: %d current, %d history, %d in snapshots", e.Name, e.Live, e.History, e.Snapshots)
		}
	}
	top := report.Tree.Entries[0]
	report, err = y.measure(usage.TopicRetention)
	if err != nil {
		return histories.Usage{}, err
	}
	return histories.Usage{
		Live: top.Live, History: top.History, Snapshots: top.Snapshots,
		Budgeted: report.History.Bytes, BudgetedSnapshots: report.History.Snapshots,
	}, nil
}

// Charged implements histories.Commands.
func (y *chronicle) Charged(dir string) (int64, error) {
	report, err := y.measure(usage.TopicQuotas)
	for _, q := range report.Quotas {
		if q.String() == dir {
			return int64(q.Bytes), nil
		}
	}
	return 0, cmp.Or(err, error(errs.NotFound))
}
