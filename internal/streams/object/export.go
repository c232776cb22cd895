package object

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"io"

	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/tagged"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
)

// An export has these parts. Numbers are varints, and bytes follow their length.
//
//	exportMagic
//	exportFormat
//	the bytes of the exportHeader
//	the number of shards, and the snapshot of each
//	the SHA-256 hash of all that precedes it
const (
	exportMagic  = "dfs object export\n"
	exportFormat = 2
)

// An exportHeader has all of an export but the snapshots, which may be too large to copy.
type exportHeader struct {
	Type string        `cbor:"1,keyasint,omitempty"` // the name of the type
	Time hlc.Timestamp `cbor:"2,keyasint,omitempty"` // of the cut
}

// exportAttempts is how many cuts Export tries if a busy shard discards its history too early.
const exportAttempts = 3

// An export is the state of all shards of an object at one time.
type export struct {
	typ    string
	time   hlc.Timestamp
	shards [][]byte
}

func (x *export) write(w io.Writer) error {
	head := binary.AppendUvarint([]byte(exportMagic), exportFormat)
	head = codec.AppendBytes(head, tagged.Marshal(exportHeader{Type: x.typ, Time: x.time}))
	parts := [][]byte{binary.AppendUvarint(head, uint64(len(x.shards)))}
	for _, data := range x.shards {
		parts = append(parts, binary.AppendUvarint(nil, uint64(len(data))), data)
	}
	h := sha256.New()
	for _, part := range parts {
		if _, err := io.MultiWriter(h, w).Write(part); err != nil {
			return err
		}
	}
	_, err := w.Write(h.Sum(nil))
	return err
}

// decodeExport parses an export, which then aliases b. It fails with errs.Invalid, or with
// errs.NotSupported for a later format.
func decodeExport(b []byte) (*export, error) {
	if n := min(len(b), len(exportMagic)); string(b[:n]) != exportMagic[:n] {
		return nil, errs.New(errs.Invalid, "the data is not an export of an object")
	}
	end := len(b) - sha256.Size
	if end < len(exportMagic) || sha256.Sum256(b[:end]) != [sha256.Size]byte(b[end:]) {
		return nil, errs.New(errs.Invalid, "the export is truncated or corrupt: its checksum does not match")
	}
	d := codec.NewDecoder(b[len(exportMagic):end])
	if format := d.Uvarint(); format != exportFormat {
		return nil, errs.New(errs.NotSupported,
			"the export has format %d, and this program reads format %d; upgrade it", format, exportFormat)
	}
	header, err := tagged.Unmarshal[exportHeader](d.Bytes(d.Len()))
	if errors.Is(err, tagged.ErrUnknown) {
		return nil, errs.New(errs.NotSupported, "the export has a field that this program does not know; upgrade it")
	}
	d.Require(err == nil && len(header.Type) <= streams.MaxName)
	x := &export{typ: header.Type, time: header.Time}
	x.shards = codec.List(d.Count(MaxShards), func() []byte { return d.Bytes(d.Len()) })
	if !d.Done() || len(x.shards) == 0 {
		return nil, errs.New(errs.Invalid, "the export is malformed")
	}
	return x, nil
}

// Export writes the state of all shards at one time, which it returns. That includes every update
// that was delivered before the call. It fails like a query at a time, and with the error of w.
func (o *Object) Export(ctx context.Context, w io.Writer) (_ hlc.Timestamp, err error) {
	ctx, release := o.bound(ctx)
	var x *export
	for range exportAttempts {
		if x, err = o.cut(ctx); errs.KindOf(err) != errs.Stale {
			break
		}
	}
	if err = release(err); err != nil {
		return 0, err
	}
	return x.time, x.write(w)
}

// cut collects the states at the time of the latest entry of any shard.
func (o *Object) cut(ctx context.Context) (*export, error) {
	heads := make([]streams.Position, len(o.shards))
	err := o.eachShard(func(s *Shard) error {
		return o.node.client.Do(ctx, func(c session.Session) (err error) {
			heads[s.index], err = c.Head(ctx, s.id, 0)
			return err
		})
	})
	if err != nil {
		return nil, err
	}
	x := &export{typ: o.typ.Name, shards: make([][]byte, len(o.shards))}
	for _, head := range heads {
		x.time = max(x.time, head.Time)
	}
	return x, o.eachShard(func(s *Shard) error {
		err := o.node.client.Do(ctx, func(c session.Session) error {
			_, err := c.Head(ctx, s.id, x.time) // OB3
			return err
		})
		if err == nil {
			q := request{verb: verbExport, at: streams.Position{Time: x.time}}
			x.shards[s.index], err = s.ask(ctx, &q, slowTimeout)
		}
		return err
	})
}

// eachShard calls fn for all shards in parallel, and returns the first error.
func (o *Object) eachShard(fn func(*Shard) error) error {
	failures := make([]error, len(o.shards))
	group := tasks.Group{Scheduler: o.sched}
	for i, s := range o.shards {
		group.Go(func() { failures[i] = fn(s) })
	}
	group.Wait()
	return cmp.Or(failures...)
}

// Import creates a persistent object from an export, durably and as a whole (OB13). It fails with
//   - errs.Invalid if r yields no intact export;
//   - errs.NotSupported if a later release has written it;
//   - errs.Exists if the object exists, or the export has another type or number of shards;
//   - errs.Busy if the object is being imported or deleted;
//   - errs.NotPermitted if the options ask for a volatile object.
func (n *Node) Import(ctx context.Context, typ *Type, name string, r io.Reader, options Options) error {
	if err := cmp.Or(streams.CheckName(name), options.check()); err != nil {
		return err
	}
	if options.Volatile {
		return errs.New(errs.NotPermitted, "a volatile object has no state without hosts; import a persistent one")
	}
	x, err := readExport(typ, r, options.Shards)
	if err != nil {
		return err
	}
	final := spec{Type: typ.Name, Shards: len(x.shards), Replicas: cmp.Or(options.Replicas, DefaultReplicas)}
	staged := final
	staged.Importing = n.sched.Random() | 1
	if err := n.discardImport(ctx, name, 0); err != nil {
		return err
	}
	// One session does all the work, so no crash keeps its last operation and loses an earlier one.
	s, err := n.client.Session(ctx)
	if err == nil {
		err = n.store(ctx, s, name, x, staged, final)
	}
	if err != nil {
		cleanup, cancel := n.sched.WithTimeout(context.WithoutCancel(ctx), leaveTimeout)
		defer cancel()
		_ = n.discardImport(cleanup, name, staged.Importing) // or else the next Import or Delete does it
	}
	return err
}

// readExport reads an export, and checks that typ can load every shard. shards may be 0.
func readExport(typ *Type, r io.Reader, shards int) (*export, error) {
	b, err := io.ReadAll(r)
	if err != nil {
		return nil, errs.Wrap(errs.Invalid, err, "read the export")
	}
	x, err := decodeExport(b)
	switch {
	case err != nil:
		return nil, err
	case x.typ != typ.Name:
		return nil, errs.New(errs.Exists, "the export is of type %q, not %q", x.typ, typ.Name)
	case shards != 0 && shards != len(x.shards):
		return nil, errs.New(errs.Exists, "the export has %d shards, not %d", len(x.shards), shards)
	}
	for i, data := range x.shards {
		if _, err := restore(typ, i, bytes.NewReader(data), streams.Position{}); err != nil {
			return nil, err
		}
	}
	return x, nil
}

// discardImport deletes what an unfinished import has left: the one with an ID, or any if that is
// 0. It fails with errs.Busy if that import is running, and with errs.Exists if the name has an
// object.
func (n *Node) discardImport(ctx context.Context, name string, id uint64) error {
	planned := false
	err := n.client.DeleteAll(ctx, name, func(roster streams.State, err error) (ops []*streams.Op, _ error) {
		if err == nil {
			ops, err = planDiscard(name, id, roster)
		}
		planned = err == nil
		return ops, err
	})
	switch kind := errs.KindOf(err); {
	case !planned && kind == errs.NotFound:
		return nil
	case planned && (kind == errs.Busy || kind == errs.Stale):
		return errImporting(name)
	}
	return err
}

// planDiscard returns the operations of discardImport.
func planDiscard(name string, id uint64, roster streams.State) ([]*streams.Op, error) {
	s, err := decodeSpec(name, roster.Spec)
	switch {
	case err != nil:
		return nil, err
	case s.Importing == 0 && s.Deleting:
		return nil, errDeleting(name)
	case s.Importing == 0 || id != 0 && s.Importing != id:
		return nil, errs.New(errs.Exists, "object %q exists; delete it first, or import under another name", name)
	}
	// Every operation names what it expects, so that a late one cannot harm the next import.
	s.Deleting = false
	staged := s.op(name).Spec
	s.Deleting = true
	mark := s.replacing(name, roster.Spec)
	ops := []*streams.Op{mark}
	for i := range s.Shards {
		ops = append(ops, &streams.Op{Code: streams.Delete, Stream: streamOf(name, i), Old: staged})
	}
	return append(ops, &streams.Op{Code: streams.Delete, Stream: mark.Stream, Old: mark.Spec}), nil
}

// store creates an object with the staged specification, which Open refuses. It gives each shard
// its snapshot, and then installs the final specification.
func (n *Node) store(ctx context.Context, s session.Session, name string, x *export, staged, final spec) error {
	create := staged.op(name)
	created, err := client.Submit(ctx, n.sched, s, create, nil)
	if errs.KindOf(err) == errs.Exists {
		return errs.New(errs.Exists, "another program has created object %q meanwhile", name)
	} else if err != nil {
		return err
	}
	// As a member of the roster, the session keeps others from discarding the import.
	info := []byte(`{"status":"importing"}`)
	join := streams.Op{Code: streams.Join, Stream: create.Stream, Member: s.Self(), Info: info}
	if _, err = client.Submit(ctx, n.sched, s, &join, nil); err == nil {
		for i := 0; i < len(x.shards) && err == nil; i++ {
			shard := streams.Op{Code: streams.Create, Stream: streamOf(name, i), Spec: create.Spec, Since: created.Time}
			err = n.storeShard(ctx, s, &shard, x.shards[i])
		}
	}
	n.leave(s, create.Stream)
	if err != nil {
		return err
	}
	finish := final.replacing(name, create.Spec)
	if _, err := client.Submit(ctx, n.sched, s, finish, nil); err != nil {
		return errs.Wrap(errs.KindOf(err), err, "finish the import")
	}
	if err := s.Sync(ctx, create.Stream, created.Position); err != nil {
		return err
	}
	roster, err := s.State(ctx, create.Stream)
	if err == nil && !bytes.Equal(roster.Spec, finish.Spec) {
		err = errs.New(errs.Stale, "a crash has lost the end of the import; import the object again")
	}
	return err
}

// storeShard creates a stream whose history begins with a snapshot.
func (n *Node) storeShard(ctx context.Context, s session.Session, create *streams.Op, data []byte) error {
	id := create.Stream
	if _, err := client.Submit(ctx, n.sched, s, create, nil); err != nil {
		return err
	}
	// A snapshot needs an entry as its position.
	view, err := client.Submit(ctx, n.sched, s, &streams.Op{Code: streams.Join, Stream: id, Member: s.Self()}, nil)
	n.leave(s, id)
	if err != nil {
		return err
	}
	// This fails if the stream of that entry belongs to a later import.
	if _, err := client.Submit(ctx, n.sched, s, create, nil); err != nil {
		return err
	}
	if err := client.WriteSnapshot(ctx, n.sched, s, id, view.Position, bytes.NewReader(data)); err != nil {
		return err
	}
	_, err = client.Submit(ctx, n.sched, s, &streams.Op{Code: streams.Trim, Stream: id, At: view.Position}, nil)
	return err
}
