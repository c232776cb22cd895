package bench

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// A scaleWriter works in a new directory of one mount. It uses system calls directly, because
// package os would register each file for polling, which is a request to the mount.
type scaleWriter struct {
	dir   string
	fd    int // of the file that writeSync extends
	block []byte
	size  int64
	files int
}

var scaleWorkloads = []struct {
	name string
	step func(*scaleWriter) error
}{
	{"4 KiB write + fsync", (*scaleWriter).writeSync},
	{"create", (*scaleWriter).create},
}

func newScaleWriter(n *devcluster.Node) (_ *scaleWriter, err error) {
	w := &scaleWriter{block: make([]byte, 4<<10)}
	rand.Read(w.block)
	if w.dir, err = os.MkdirTemp(n.Config.Mount, "writer-"); err == nil {
		w.fd, err = w.open()
	}
	if err != nil {
		return nil, errs.Wrap(errs.IO, err, "create a file on %v", n)
	}
	return w, nil
}

func (w *scaleWriter) open() (fd int, err error) {
	w.files++
	return unix.Open(filepath.Join(w.dir, strconv.Itoa(w.files)), unix.O_WRONLY|unix.O_CREAT|unix.O_CLOEXEC, 0o644)
}

func (w *scaleWriter) create() error {
	fd, err := w.open()
	if err != nil {
		return err
	}
	return unix.Close(fd)
}

func (w *scaleWriter) writeSync() error {
	n, err := unix.Pwrite(w.fd, w.block, w.size)
	if err != nil {
		return err
	}
	w.size += int64(n)
	return unix.Fsync(w.fd)
}

// repeat calls step at least once, and for d. It returns the number of calls and the longest.
func (w *scaleWriter) repeat(
	ctx context.Context, d time.Duration, step func(*scaleWriter) error,
) (count int, longest time.Duration, err error) {
	for began := time.Now(); count == 0 || time.Since(began) < d; count++ {
		before := time.Now()
		if err := step(w); err != nil {
			return 0, 0, errs.Wrap(errs.IO, err, "write in %s", w.dir)
		}
		if ctx.Err() != nil {
			return 0, 0, ctx.Err()
		}
		longest = max(longest, time.Since(before))
	}
	return count, longest, nil
}

// warmUpDivisor relates the warm-up before a measurement to its duration.
const warmUpDivisor = 5

// measureCosts runs each workload once on a node.
func (s *Scale) measureCosts(ctx context.Context, c *scaleCluster, n *devcluster.Node) (all []ScaleCost, err error) {
	w, err := newScaleWriter(n)
	if err != nil {
		return nil, err
	}
	defer unix.Close(w.fd)
	for _, workload := range scaleWorkloads {
		if _, _, err := w.repeat(ctx, s.Time/warmUpDivisor, workload.step); err != nil {
			return nil, err
		}
		began, cpu := time.Now(), cpuTimeOf(c.pids)
		count, _, err := w.repeat(ctx, s.Time, workload.step)
		if err != nil {
			return nil, err
		}
		all = append(all, ScaleCost{
			Workload: workload.name, Nodes: len(c.Nodes), Writer: n.Config.ID, Namespace: c.hasNamespace(n),
			PerSecond: float64(count) / time.Since(began).Seconds(), CPU: (cpuTimeOf(c.pids) - cpu) / time.Duration(count),
		})
	}
	return all, nil
}

// measurePause adds a ScalePause for a writer on n to res, unless every node is in one of its
// groups. The measurement outlasts the pause, to include the node's return.
func (s *Scale) measurePause(ctx context.Context, c *scaleCluster, n *devcluster.Node, res *ScaleResult) error {
	w, err := newScaleWriter(n)
	if err != nil {
		return err
	}
	defer unix.Close(w.fd)
	var st unix.Stat_t
	if err := unix.Fstat(w.fd, &st); err != nil {
		return errs.Wrap(errs.IO, err, "stat a file on %v", n)
	}
	shard := ids.ShardOf(ids.Ino(st.Ino), len(c.status.Subgroups)-1)
	victim := c.lastExcept(slices.Concat(c.replicasOf(ids.Namespace), c.replicasOf(shard), []ids.NodeID{n.Config.ID}))
	if victim == nil {
		return nil
	}
	s.Progress(fmt.Sprintf("pausing %v while %v writes", victim, n))
	r := ScalePause{Writer: n.Config.ID, Namespace: c.hasNamespace(n), Paused: victim.Config.ID, Pause: s.Pause}
	if _, _, err = w.repeat(ctx, s.Time/warmUpDivisor, (*scaleWriter).writeSync); err != nil {
		return err
	}
	if _, r.Baseline, err = w.repeat(ctx, 2*s.Pause, (*scaleWriter).writeSync); err != nil {
		return err
	}
	resumed := make(chan error)
	go func() { resumed <- victim.Pause(ctx, s.Pause) }()
	_, r.Longest, err = w.repeat(ctx, 2*s.Pause, (*scaleWriter).writeSync)
	res.Pauses = append(res.Pauses, r)
	return errors.Join(err, <-resumed)
}
