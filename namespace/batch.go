package namespace

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
	"dfs/namespace/retain"
)

const (
	// MaxSteps limits a Batch, and so the time for which one batch delays all other operations.
	MaxSteps = 256
	// maxStep bounds, in bytes, both the encoded operation of a step and what the step adds to a
	// Meter. isNear relies on this bound to keep enough room for a queue.
	maxStep = 1024
	// MaxCallAge is by how much the Step.Called of a client may precede its arrival at a gateway, which raises an
	// earlier time. A client that could set a ctime far back would hide a change from the next incremental backup.
	// An honest queue is older only after an outage.
	MaxCallAge = time.Minute
	// maxCallLead limits how far Step.Called may be ahead of the batch's timestamp. stat(2) shows
	// the later of the inode's ctime and the contents' ctime. If a holder could set the former far
	// into the future, later writes would not change the ctime that programs see.
	maxCallLead = time.Second
)

// Batch applies the operations that a holder has queued under its exclusive leases. All steps take
// effect at one timestamp, or none does.
//
// Result: see DecodeStop. Errors: Stale if the leases were revoked, or if an earlier batch is
// missing, on whose changes these steps may depend. OverQuota if the holder has ignored a request
// to stop. Otherwise the error of the first step that fails.
type Batch struct {
	Holder Holder
	Number uint64 // how many batches of the delegation precede this batch
	Steps  []Step // at most MaxSteps

	// Format is the format by whose rules the holder has previewed the steps. The steps are applied
	// by the same rules, even if the cluster has activated a newer format since, or if the holder is
	// a client of an earlier release. Otherwise a call that has returned could fail, or have another
	// effect than the one that the program has seen.
	Format dataformat.Format
}

// Since implements dataformat.Versioned.
func (o Batch) Since() dataformat.Format { return o.Format }

// rules returns the format for the steps, in a group of format f. A hostile holder gets no older rules
// than an honest client may use.
func (o Batch) rules(f dataformat.Format) dataformat.Format { return max(o.Format, f.OldestClient()) }

// A Step is a queued operation.
type Step struct {
	Op     []byte  // encoded, with the holder as its author
	Called int64   // the time of the call in Unix nanoseconds, which stat(2) shows; see Inode.ChangeTime
	Ino    ids.Ino // the reserved number, for a Create

	// Written and Closed say that the program has written and closed the regular file that the step
	// creates. The contents were stored before the file had a name, so watchers of the directory
	// learn of those events from the step.
	Written, Closed bool
}

// String shows the operation, for dumps of the log.
func (s Step) String() string {
	op, _ := Decode(s.Op)
	return strings.TrimPrefix(fmt.Sprintf("%T%+v", op, op), "namespace.")
}

// A Row is a record that a step writes or deletes.
type Row struct {
	Key, Value []byte
	Deleted    bool
}

// A Preview is what a step does.
type Preview struct {
	Kind    errs.Kind
	Result  []byte
	Rows    []Row     // in order, without the counters of the filesystem and of quotas
	Dirs    []ids.Ino // the directories that need an exclusive lease; nil if the operation cannot be a step
	Targets []ids.Ino // the existing inodes that the step changes, other than in their entries
	// MovesDir means that the step renames or removes a directory.
	MovesDir bool
}

// PreviewStep runs a step on a holder's copy of the state, and changes nothing. f must become the
// Batch.Format, and quota is the Delegation.Quota of the holder. The caller must check r.Err.
//
// If the holder has the exclusive leases on Preview.Dirs, no other mount can change what the step
// has read, so the step has the same outcome in a Batch (T17). Without those leases, r may mix
// cached rows of different states. Only Dirs is then valid, and tells the holder which leases to
// acquire.
func PreviewStep(f dataformat.Format, r index.Reader, s Step, quota ids.Quota) (p Preview) {
	c := newChange(f, &steadyReader{Reader: r}, s.Called)
	op := c.loadStep(s, &p)
	if op == nil {
		return Preview{}
	}
	// Use empty stand-ins for the inode counters and the quota. Other mounts change the real
	// records, so reading them would take a round trip. Neither can refuse the step: the delegation
	// has reserved inode numbers, and the quota keeps room for the queue.
	c.count = &counters{}
	c.accounts = []*account{{id: quota}}
	for _, n := range c.inodes {
		if !n.IsDir() && n.Quota != quota && c.account(n.Quota) != nil {
			// The file predates its directory's quota, and is charged to another quota, which need
			// not have room for this queue. OverQuota makes the holder send the operation directly.
			return Preview{Dirs: p.Dirs, Kind: errs.OverQuota}
		}
	}
	p.Kind, p.Result = c.runDecoded(op, s.Op)
	if c.refused {
		p.Kind = errs.OverQuota
	}
	if p.Kind == errs.OK {
		c.count = nil
		c.accounts = nil
		c.eachWrite(func(w write) { p.Rows = append(p.Rows, Row{w.key, w.value, w.remove}) })
	}
	return p
}

// RemovalKey returns the key that PreviewStep reads to remove a directory, apart from inodes and
// entries. A holder fetches the row in advance, so that rm -r needs no round trip for each
// directory.
func RemovalKey(dir ids.Ino) []byte { return retain.SummaryKey(dir) }

// A steadyReader repeats its first answer for each directory entry. A preview reads an entry twice:
// loadStep checks that the entry's inode exists, and the operation then relies on that. If another
// mount replaced the entry in between, the operation might find no inode, and panic (T2).
type steadyReader struct {
	index.Reader
	entries []Row
}

func (r *steadyReader) Get(key []byte) ([]byte, bool) {
	for _, row := range r.entries {
		if bytes.Equal(row.Key, key) {
			return row.Value, !row.Deleted
		}
	}
	value, ok := r.Reader.Get(key)
	if key[0] == table.Dirent {
		r.entries = append(r.entries, Row{key, value, !ok})
	}
	return value, ok
}

// decodeStep returns nil for an operation whose kind cannot be queued.
func decodeStep(encoded []byte) (Op, ids.Author) {
	if !TakesAuthor(encoded) || Bulky(encoded) || len(encoded) > maxStep {
		return nil, ids.Author{}
	}
	op, author, _ := decode(encoded)
	switch o := op.(type) {
	case Tmpfile, SetFlags:
		op = nil
	case Create:
		if !o.Exclusive {
			op = nil
		}
	case Rename:
		if o.Flags&RenameWhiteout != 0 {
			op = nil
		}
	}
	return op, author
}

// loadStep loads the inodes that a step uses, and describes them in p. It returns nil if the step cannot be queued.
func (c *change) loadStep(s Step, p *Preview) (op Op) {
	op, c.author = decodeStep(s.Op)
	if op == nil {
		return nil
	}
	c.called = s.Called
	c.number = s.Ino
	f := op.Footprint()
	for _, dir := range f.Dirs() {
		if c.inode(dir) == nil {
			return nil
		}
	}
	for _, at := range f.Removed {
		if ino, t, ok := c.entry(at.Dir, at.Name); ok {
			if c.inode(ino) == nil {
				return nil
			}
			p.Targets = append(p.Targets, ino)
			p.MovesDir = p.MovesDir || t == Directory
		}
	}
	for _, ino := range f.Attrs {
		// A step that names a file by number also needs the lease on the directory that has the
		// file's name. Suppose that a file was created inside a confined client's root, and then
		// moved out. The file keeps its Home, so with the lease on Home alone, the client could
		// still chmod the file.
		//
		// Inode.Parent is the directory into which the file was moved. After a Link, the inode no
		// longer tells where its names are, so such a file's changes are not queued.
		n := c.inode(ino)
		if n == nil || n.Nlink == 0 || n.Relinked {
			return nil
		}
		p.Targets = append(p.Targets, ino)
		if !n.IsDir() && n.Parent != 0 {
			p.Dirs = append(p.Dirs, n.Parent)
		}
	}
	if o, ok := op.(Rename); ok && p.MovesDir && o.OldParent != o.NewParent {
		// The check that a directory does not move below itself reads all ancestors of the new
		// parent. The holder need not have their leases, so the batch could fail where the preview
		// succeeded.
		return nil
	}
	if _, ok := op.(Create); ok && c.inheritsLongACL(c.inodes[0]) {
		return nil
	}
	for _, n := range c.inodes {
		p.Dirs = append(p.Dirs, ClaimFor(n.ino, &n.Inode, 0).Dir)
	}
	p.Dirs = slices.Compact(p.Dirs)
	return op
}

// inheritsLongACL reports whether a new inode in dir might add more than maxStep to a Meter.
func (c *change) inheritsLongACL(dir *loadedInode) bool {
	return dir.XattrBytes > 0 && len(get(c.r, XattrKey(dir.ino, ACLDefault))) > maxStep/4
}

// A batchRun is a Batch that is being applied. As an index.Reader, it shows each step the writes of
// the earlier steps. Only Get does so, and a step must therefore not scan.
type batchRun struct {
	index.Reader
	holder     ids.NodeID
	delegation Delegation
	refused    bool // see change.refused

	writes []write // the last write to each key
	byKey  map[string]int
}

func (b *batchRun) Get(key []byte) ([]byte, bool) {
	if i, ok := b.byKey[string(key)]; ok {
		return b.writes[i].value, !b.writes[i].remove
	}
	return b.Reader.Get(key)
}

func (b *batchRun) add(w write) {
	if i, ok := b.byKey[string(w.key)]; ok {
		w.isNew = b.writes[i].isNew
		b.writes[i] = w
	} else {
		b.byKey[string(w.key)] = len(b.writes)
		b.writes = append(b.writes, w)
	}
}

func (o Batch) apply(c *change) (errs.Kind, []byte) {
	node := o.Holder.Node
	b := &batchRun{Reader: c.r, holder: node, delegation: GetDelegation(c.r, node), byKey: make(map[string]int, 2*len(o.Steps))}
	d := &b.delegation
	if !d.IsActive() || d.batches != o.Number || GetHolding(c.r, node).Incarnation != o.Holder.Incarnation {
		return errs.Stale, nil
	}
	for _, s := range o.Steps {
		if kind := b.applyStep(o.rules(c.format), s, c.now); kind != errs.OK {
			return kind, nil
		}
	}
	near := newChange(c.format, b, c.now).lacksRoom(d.Quota, GetDelegates(c.r), 0)
	// Near a limit, the batch still succeeds, because its calls have already returned. The result
	// tells the holder to stop. An honest holder has at most MaxQueued steps under way, so only
	// steps beyond that number are refused.
	if b.refused || d.overdraft > 0 || len(d.dirs) > MaxExclusive || near {
		d.overdraft += uint64(len(o.Steps))
	}
	if d.overdraft > MaxQueued {
		return errs.OverQuota, nil
	}
	d.batches++
	c.writes = b.writes
	// A history budget would have refused these steps, had their calls not returned already.
	// Without a ban, the holder could start a new delegation, and get another MaxQueued steps
	// accepted.
	if b.refused {
		l := newLeaseTable(c)
		l.ban(l.holding(node))
		l.save()
	}
	c.put(delegationKey(node), d.encode())
	return errs.OK, codec.AppendBool(nil, d.overdraft > 0)
}

func (b *batchRun) applyStep(f dataformat.Format, s Step, now int64) errs.Kind {
	var p Preview
	c := newChange(f, b, now)
	d := &b.delegation
	s.Called = min(s.Called, now+int64(maxCallLead))
	op := c.loadStep(s, &p)
	create, creates := op.(Create)
	foreign := func(dir ids.Ino) bool { return !slices.Contains(d.dirs, dir) }
	// The guard does not check which inodes a step uses. These checks are what keeps a hostile
	// holder within its own directories and inode numbers.
	if op == nil || c.author.Node != b.holder || slices.ContainsFunc(p.Dirs, foreign) || creates && !d.Ranges.Contains(s.Ino) {
		return errs.NotPermitted
	}
	if kind, _ := c.runDecoded(op, s.Op); kind != errs.OK {
		return kind
	}
	if creates {
		// Ranges.After forgets the ranges below this number. A hostile client may have stored
		// contents under numbers that it has skipped there, so the reaper must look at those
		// ranges.
		if b.holder.IsClient() {
			c.orphanRanges(d.Ranges, s.Ino)
		}
		d.Ranges = d.Ranges.After(s.Ino)
	}
	if creates && create.Mode&ModeType == Directory.Mode() {
		d.dirs = append(d.dirs, s.Ino)
		c.putExclusive(s.Ino, b.holder)
		// No entry has the empty name. Deleting that key tells the holder's cache that the new
		// directory is empty, so lookups there need no round trip; see index.Family.
		c.delete(DirentKey(s.Ino, ""))
	}
	b.refused = b.refused || c.refused
	c.eachWrite(b.add)
	return errs.OK
}

// Encode implements Op.
func (o Batch) Encode() []byte {
	b := codec.AppendUvarints(o.Holder.begin(opcode.Batch), o.Number, uint64(o.Format), uint64(len(o.Steps)))
	last := int64(0)
	for _, s := range o.Steps {
		b = binary.AppendUvarint(binary.AppendVarint(codec.AppendBytes(b, s.Op), s.Called-last), uint64(s.Ino))
		b = codec.AppendBool(codec.AppendBool(b, s.Written), s.Closed)
		last = s.Called
	}
	return b
}

func (d *decoder) batch(h Holder) Batch {
	o := Batch{Holder: h, Number: d.Uvarint(), Format: dataformat.Format(d.Uint32())}
	last := int64(0)
	o.Steps = codec.List(d.Count(MaxSteps), func() Step {
		s := Step{Op: d.Bytes(maxStep), Called: last + d.Varint(), Ino: d.ino(), Written: d.Bool(), Closed: d.Bool()}
		last = s.Called
		d.Require(s.Called > 0 && TakesAuthor(s.Op))
		return s
	})
	return o
}

// Footprint implements Op.
func (o Batch) Footprint() (all footprint.Set) {
	for _, s := range o.Steps {
		if op, _ := decodeStep(s.Op); op != nil {
			f := op.Footprint()
			all.Added = append(all.Added, f.Added...)
			all.Removed = append(all.Removed, f.Removed...)
			all.Attrs = append(all.Attrs, f.Attrs...)
		}
	}
	return all
}

// StepsOf returns the steps of an encoded Batch, and nil for any other operation.
func StepsOf(encoded []byte) []Step {
	batch, _ := decodeBatch(encoded)
	return batch.Steps
}

// decodeBatch returns false for an operation that is no Batch.
func decodeBatch(encoded []byte) (_ Batch, ok bool) {
	if opcode.Of(encoded) != opcode.Batch {
		return Batch{}, false
	}
	op, _ := Decode(encoded)
	batch, ok := op.(Batch)
	return batch, ok
}

// DecodeStop parses the result of Batch. It returns true if a limit is near, so that the holder
// must stop queueing and return its delegation. Steps that are already queued are still accepted.
func DecodeStop(b []byte) (bool, error) {
	d := decoder{codec.NewDecoder(b)}
	stop := d.Bool()
	return stop, d.resultErr("batch", b)
}
