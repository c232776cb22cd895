package bench

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"

	"dfs/internal/cli/devcluster"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	dfsnode "dfs/internal/node"
	"dfs/internal/node/membership"
	"dfs/namespace"
	"dfs/shards"
	"dfs/shards/router"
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
	*devcluster.Cluster // of one node
	binary              string
	size                int
	lane                *router.Lane // while it is built

	// The timestamps of the operations that wrote "versioned", "fragmented" and "spool".
	versionTimes, extentTimes, spoolTimes []hlc.Timestamp
}

// build fills the filesystem. That would take an hour through a mount, so it runs the node in this
// process, and pipelines the operations.
func (a *aged) build(ctx context.Context, progress func(string)) error {
	cfg := a.Nodes[0].Config
	cfg.Mount = ""
	if _, err := membership.Init(cfg); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	serving, ended := make(chan *router.Router, 1), make(chan error, 1)
	go func() {
		ended <- dfsnode.Run(ctx, cfg, dfsnode.Options{Embedded: true, Router: func(r *router.Router) {
			select {
			case serving <- r:
			default: // a later incarnation; the operations of the first have failed
			}
		}})
	}()
	select {
	case err := <-ended:
		return errors.Join(err, ctx.Err())
	case r := <-serving:
		a.lane = r.Foreground()
	}
	err := a.fill(ctx, progress)
	a.lane = nil
	stop()
	return errors.Join(err, <-ended)
}

func (a *aged) shardOf(ino ids.Ino) ids.Subgroup { return ids.ShardOf(ino, a.Nodes[0].Config.Shards) }

// call submits an operation and waits for its success.
func (a *aged) call(ctx context.Context, sub ids.Subgroup, op []byte) (shards.Result, error) {
	call, err := a.lane.Submit(ctx, sub, op, nil, router.SubmitOptions{})
	if err != nil {
		return shards.Result{}, err
	}
	return succeeded(ctx, call)
}

func succeeded(ctx context.Context, call *router.Call) (shards.Result, error) {
	r, err := call.Wait(ctx)
	if err == nil && r.Kind != errs.OK {
		err = errs.New(r.Kind, "operation failed: %v", r.Kind)
	}
	return r, err
}

// pipeline submits n operations without waiting for each, and returns their timestamps.
func (a *aged) pipeline(ctx context.Context, sub ids.Subgroup, n int, next func(i int) (op, data []byte)) (
	[]hlc.Timestamp, error) {
	times, calls := make([]hlc.Timestamp, 0, n), make([]*router.Call, buildWindow)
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
			if *slot, err = a.lane.Submit(ctx, sub, op, data, router.SubmitOptions{}); err != nil {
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

func (a *aged) fill(ctx context.Context, progress func(string)) error {
	for _, step := range []struct {
		what string
		n    int
		fn   func(ctx context.Context, n int) error
	}{
		{"files", 2 * a.size, a.buildFiles}, {"versions", a.size, a.buildVersions},
		{"extents", a.size, a.buildExtents}, {"short-lived names", a.size * 2 / 5, a.buildSpool},
	} {
		progress(fmt.Sprintf("writing %d %s", step.n, step.what))
		if err := step.fn(ctx, step.n); err != nil {
			return fmt.Errorf("write %s: %w", step.what, err)
		}
	}
	return nil
}

func (a *aged) buildFiles(ctx context.Context, n int) error {
	var dirs []ids.Ino
	for i := range n / filesPerDir {
		dir, err := a.create(ctx, ids.RootIno, fmt.Sprint("dir", i), namespace.Directory)
		if err != nil {
			return err
		}
		dirs = append(dirs, dir)
	}
	_, err := a.pipeline(ctx, ids.Namespace, len(dirs)*filesPerDir, func(i int) (_, _ []byte) {
		return createOp(dirs[i/filesPerDir], scatteredName(i), namespace.Regular), nil
	})
	return err
}

func (a *aged) buildVersions(ctx context.Context, n int) error {
	ino, err := a.create(ctx, ids.RootIno, "versioned", namespace.Regular)
	if err != nil {
		return err
	}
	a.versionTimes, err = a.pipeline(ctx, a.shardOf(ino), n, func(i int) (_, _ []byte) {
		return contents.Write{Ino: ino}.Encode(), appendRecord(nil, i)
	})
	return err
}

func (a *aged) buildExtents(ctx context.Context, n int) error {
	ino, err := a.create(ctx, ids.RootIno, "fragmented", namespace.Regular)
	if err != nil {
		return err
	}
	sub := a.shardOf(ino)
	a.extentTimes, err = a.pipeline(ctx, sub, n/extentsPerCall, func(i int) (_, data []byte) {
		op := contents.WriteMany{Ino: ino}
		for k := i * extentsPerCall; k < (i+1)*extentsPerCall; k++ {
			op.Parts = append(op.Parts, contents.Part{Off: int64(k * extentStride), Len: recordBytes})
			data = appendRecord(data, k)
		}
		return op.Encode(), data
	})
	return err
}

// buildSpool adds entries and removes the oldest in turns. The last spoolEntries remain. They are
// links to one file, because deleted files would be left for the mount to reclaim while it is measured.
func (a *aged) buildSpool(ctx context.Context, n int) error {
	spool, err := a.create(ctx, ids.RootIno, "spool", namespace.Directory)
	if err != nil {
		return err
	}
	file, err := a.create(ctx, ids.RootIno, "spooled", namespace.Regular)
	if err != nil {
		return err
	}
	link := func(i int) []byte { return namespace.Link{Ino: file, Parent: spool, Name: scatteredName(i)}.Encode() }
	for i := range spoolEntries {
		if _, err := a.call(ctx, ids.Namespace, link(i)); err != nil {
			return err
		}
	}
	a.spoolTimes, err = a.pipeline(ctx, ids.Namespace, 2*n, func(i int) (_, _ []byte) {
		if i%2 == 0 {
			return link(spoolEntries + i/2), nil
		}
		return namespace.Unlink{Parent: spool, Name: scatteredName(i / 2)}.Encode(), nil
	})
	return err
}
