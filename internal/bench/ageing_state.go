package bench

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"

	"dfs/internal/errs"
	"dfs/internal/hlc"
	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
	"dfs/shards"
)

const (
	filesPerDir    = 1000
	recordBytes    = 64              // size of a version and of an extent; it begins with its number
	extentStride   = 2 * recordBytes // the holes keep extents from being merged
	extentsPerCall = 100
	spoolEntries   = 3    // files in the spool directory at a time
	buildWindow    = 2000 // operations in flight while the state is built
)

// aged is a filesystem of the ageing benchmark.
type aged struct {
	*engine // nil while it is stopped
	dir     string
	size    int
	saved   engineState

	dirs                         []ids.Ino
	versioned, fragmented, spool ids.Ino
	// The timestamps of the operations that wrote these three.
	versionTimes, extentTimes, spoolTimes []hlc.Timestamp
}

func (a *aged) start(ctx context.Context) error {
	l, err := net.Listen("tcp", "127.0.0.1:0") // the only member has no peers
	if err != nil {
		return err
	}
	if a.engine, err = startEngine(ctx, a.dir, 0, []string{"alone"}, l, &a.saved); err != nil {
		_ = l.Close()
	}
	return err
}

func (a *aged) stop() error {
	e := a.engine
	if e == nil {
		return nil
	}
	a.engine = nil
	return errors.Join(e.index.Flush(), e.close())
}

// call submits an operation and waits for its success.
func (a *aged) call(ctx context.Context, sub ids.Subgroup, op []byte) (shards.Result, error) {
	call, err := a.node.Submit(ctx, sub, op)
	if err != nil {
		return shards.Result{}, err
	}
	return succeeded(ctx, call)
}

func succeeded(ctx context.Context, call *shards.Call) (shards.Result, error) {
	r, err := call.Wait(ctx)
	if err == nil && r.Kind != errs.OK {
		err = errs.New(r.Kind, "operation failed: %v", r.Kind)
	}
	return r, err
}

// pipeline submits n operations without waiting for each, and returns their timestamps.
func (a *aged) pipeline(ctx context.Context, sub ids.Subgroup, n int, next func(i int) (op, data []byte)) (
	[]hlc.Timestamp, error) {
	times, calls := make([]hlc.Timestamp, 0, n), make([]*shards.Call, buildWindow)
	for i := range n + buildWindow {
		slot := &calls[i%buildWindow]
		if i >= buildWindow {
			r, err := succeeded(ctx, *slot)
			if err != nil {
				return nil, err
			}
			times = append(times, r.Timestamp)
		}
		if i < n {
			op, data := next(i)
			var err error
			if *slot, err = a.node.Submit(ctx, sub, op, data); err != nil {
				return nil, err
			}
		}
	}
	return times, nil
}

func createOp(parent ids.Ino, name string, t namespace.Type) []byte {
	return namespace.Create{Parent: parent, Name: name, Mode: t.Mode() | 0o755}.Encode()
}

func (a *aged) create(ctx context.Context, parent ids.Ino, name string, t namespace.Type) (ids.Ino, error) {
	r, err := a.call(ctx, ids.Namespace, createOp(parent, name, t))
	if err != nil {
		return 0, err
	}
	created, err := namespace.DecodeCreateResult(r.Body)
	return created.Ino, err
}

// scatteredName returns a distinct name for each number, in no order.
func scatteredName(i int) string { return fmt.Sprintf("%08x", uint32(i)*2654435761) }

func appendRecord(p []byte, number int) []byte {
	return append(binary.BigEndian.AppendUint64(p, uint64(number)), make([]byte, recordBytes-8)...)
}

// build starts the filesystem and fills it.
func (a *aged) build(ctx context.Context, progress func(string)) error {
	if err := a.start(ctx); err != nil {
		return err
	}
	if _, err := a.call(ctx, ids.Namespace, namespace.Init{}.Encode()); err != nil {
		return err
	}
	for _, step := range []struct {
		what string
		n    int
		fn   func(ctx context.Context, n int) error
	}{
		{"files", 2 * a.size, a.buildFiles}, {"versions", a.size, a.buildVersions},
		{"extents", a.size, a.buildExtents}, {"short-lived files", a.size * 2 / 5, a.buildSpool},
	} {
		progress(fmt.Sprintf("writing %d %s", step.n, step.what))
		if err := step.fn(ctx, step.n); err != nil {
			return fmt.Errorf("write %s: %w", step.what, err)
		}
	}
	return nil
}

func (a *aged) buildFiles(ctx context.Context, n int) error {
	for i := range n / filesPerDir {
		dir, err := a.create(ctx, ids.RootIno, fmt.Sprint("dir", i), namespace.Directory)
		if err != nil {
			return err
		}
		a.dirs = append(a.dirs, dir)
	}
	_, err := a.pipeline(ctx, ids.Namespace, len(a.dirs)*filesPerDir, func(i int) (_, _ []byte) {
		return createOp(a.dirs[i/filesPerDir], scatteredName(i), namespace.Regular), nil
	})
	return err
}

func (a *aged) buildVersions(ctx context.Context, n int) (err error) {
	if a.versioned, err = a.create(ctx, ids.RootIno, "versioned", namespace.Regular); err != nil {
		return err
	}
	a.versionTimes, err = a.pipeline(ctx, a.node.DataShard(a.versioned), n, func(i int) (_, _ []byte) {
		return objects.Write{Ino: a.versioned}.Encode(), appendRecord(nil, i)
	})
	return err
}

func (a *aged) buildExtents(ctx context.Context, n int) (err error) {
	if a.fragmented, err = a.create(ctx, ids.RootIno, "fragmented", namespace.Regular); err != nil {
		return err
	}
	sub := a.node.DataShard(a.fragmented)
	a.extentTimes, err = a.pipeline(ctx, sub, n/extentsPerCall, func(i int) (_, data []byte) {
		op := objects.WriteMany{Ino: a.fragmented}
		for k := i * extentsPerCall; k < (i+1)*extentsPerCall; k++ {
			op.Parts = append(op.Parts, objects.Part{Off: int64(k * extentStride), Len: recordBytes})
			data = appendRecord(data, k)
		}
		return op.Encode(), data
	})
	return err
}

// buildSpool creates files and removes the oldest in turns. The last spoolEntries remain.
func (a *aged) buildSpool(ctx context.Context, n int) (err error) {
	if a.spool, err = a.create(ctx, ids.RootIno, "spool", namespace.Directory); err != nil {
		return err
	}
	for i := range spoolEntries {
		if _, err := a.create(ctx, a.spool, scatteredName(i), namespace.Regular); err != nil {
			return err
		}
	}
	a.spoolTimes, err = a.pipeline(ctx, ids.Namespace, 2*n, func(i int) (_, _ []byte) {
		if i%2 == 0 {
			return createOp(a.spool, scatteredName(spoolEntries+i/2), namespace.Regular), nil
		}
		return namespace.Unlink{Parent: a.spool, Name: scatteredName(i / 2)}.Encode(), nil
	})
	return err
}

func (a *aged) lookup(_ context.Context, rng *rand.Rand) error {
	i, r := rng.IntN(len(a.dirs)*filesPerDir), a.node.Applied(ids.Namespace)
	ino, _, err := namespace.Lookup(r, a.dirs[i/filesPerDir], scatteredName(i))
	if err == nil {
		_, err = namespace.Stat(r, ino)
	}
	return err
}

// readRecord reads the record at an offset of a file as of a timestamp, and checks its number.
func (a *aged) readRecord(ctx context.Context, ino ids.Ino, at hlc.Timestamp, off, number int) error {
	var piece objects.Piece
	objects.Map(a.index.At(a.node.DataShard(ino), at), ino, int64(off), recordBytes, func(p objects.Piece) bool {
		piece = p
		return false
	})
	p := make([]byte, recordBytes)
	if piece.Hole || piece.Len != recordBytes {
		return fmt.Errorf("record %d is missing", number)
	}
	if err := a.node.ReadData(ctx, piece.LSN, int(piece.Off), p); err != nil {
		return err
	}
	if got := binary.BigEndian.Uint64(p); got != uint64(number) {
		return fmt.Errorf("got record %d, want %d", got, number)
	}
	return nil
}

func (a *aged) readNewest(ctx context.Context, _ *rand.Rand) error {
	return a.readRecord(ctx, a.versioned, hlc.Latest, 0, len(a.versionTimes)-1)
}

func (a *aged) readVersion(ctx context.Context, rng *rand.Rand) error {
	i := rng.IntN(len(a.versionTimes))
	return a.readRecord(ctx, a.versioned, a.versionTimes[i], 0, i)
}

func (a *aged) readExtent(ctx context.Context, rng *rand.Rand) error {
	i := rng.IntN(len(a.extentTimes) * extentsPerCall)
	return a.readRecord(ctx, a.fragmented, hlc.Latest, i*extentStride, i)
}

// readOldExtent reads an extent as of the time when it was written.
func (a *aged) readOldExtent(ctx context.Context, rng *rand.Rand) error {
	i := rng.IntN(len(a.extentTimes) * extentsPerCall)
	return a.readRecord(ctx, a.fragmented, a.extentTimes[i/extentsPerCall], i*extentStride, i)
}

// list lists the spool directory as of a timestamp, and checks the number of entries.
func (a *aged) list(at hlc.Timestamp, want int) error {
	got := 0
	namespace.List(a.index.At(ids.Namespace, at), a.spool, "", func(string, ids.Ino, namespace.Type) bool {
		got++
		return true
	})
	if got != want {
		return fmt.Errorf("got %d entries, want %d", got, want)
	}
	return nil
}

func (a *aged) listSpool(context.Context, *rand.Rand) error { return a.list(hlc.Latest, spoolEntries) }

func (a *aged) listOldSpool(_ context.Context, rng *rand.Rand) error {
	i := rng.IntN(len(a.spoolTimes))
	return a.list(a.spoolTimes[i], spoolEntries+1-i%2)
}
