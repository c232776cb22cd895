package bench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"dfs/internal/cli/devcluster"

	"golang.org/x/sys/unix"
)

// History configures the benchmark of dfs diff and dfs restore, on a temporary cluster of three
// nodes with TCP and TLS. Their baselines are diff -rq and cp -a.
type History struct {
	Binary string // the dfs binary
	// Against is another dfs binary, on whose cluster cp -a runs. If it is empty, cp -a runs on the
	// cluster of Binary, and is told not to share data.
	Against  string
	Dir      string        // directory for the temporary data
	Only     []string      // cases to run; empty means all
	Scale    float64       // multiplier for the number of files and bytes, normally 1
	Rounds   int           // repetitions; the median is reported
	Limit    time.Duration // after which a baseline is stopped, and not repeated
	Progress func(text string)
}

// HistoryCases lists the values for History.Only.
var HistoryCases = []string{"diff", "large", "small", "du"}

// HistoryResult is the result of one case.
type HistoryResult struct {
	Name     string        `json:"name"`
	Time     time.Duration `json:"time_ns"`
	Baseline string        `json:"baseline"`
	BaseTime time.Duration `json:"baseline_ns"`
	// Stopped means that the baseline reached History.Limit, so BaseTime and Ratio are lower bounds.
	Stopped bool    `json:"stopped,omitempty"`
	Ratio   float64 `json:"ratio"` // BaseTime divided by Time

	// For a restore: the size of the files, and by how much the log and the index files of one node
	// grew during the command and during the baseline, in bytes.
	Bytes     int64 `json:"bytes,omitempty"`
	Added     int64 `json:"added_bytes,omitempty"`
	BaseAdded int64 `json:"baseline_added_bytes,omitempty"`
}

// Run measures the selected cases, each on new clusters.
func (h History) Run(ctx context.Context) (rows []HistoryResult, err error) {
	for _, name := range h.Only {
		if !slices.Contains(HistoryCases, name) {
			return nil, fmt.Errorf("unknown case %q; available: %s", name, strings.Join(HistoryCases, ", "))
		}
	}
	scaled := func(full, least int) int { return max(int(float64(full)*h.Scale), least) }
	for _, name := range HistoryCases {
		if len(h.Only) > 0 && !slices.Contains(h.Only, name) {
			continue
		}
		var r HistoryResult
		err := onDeployed(ctx, h.Binary, h.Dir, ScaleNodes, func(c *devcluster.Cluster) (err error) {
			switch name {
			case "diff":
				r, err = h.diff(ctx, c, fileSet{scaled(100_000, diffChanges), 256})
			case "du":
				both, err := h.space(ctx, c, fileSet{scaled(500_000, duFiles), 256})
				rows = append(rows, both...)
				return err
			case "large":
				r, err = h.restore(ctx, c, fileSet{8, scaled(128, 1) * mib})
			case "small":
				r, err = h.restore(ctx, c, fileSet{scaled(10_000, 10), page})
			}
			rows = append(rows, r)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
	}
	return rows, nil
}

// onDeployed calls fn with a new cluster in a temporary directory below dir.
func onDeployed(ctx context.Context, binary, dir string, nodes int, fn func(*devcluster.Cluster) error) error {
	return onDeployedWith(ctx, binary, dir, devcluster.Options{Nodes: nodes, Replicas: ScaleNodes}, fn)
}

// onDeployedWith is onDeployed for any options.
func onDeployedWith(
	ctx context.Context, binary, dir string, o devcluster.Options, fn func(*devcluster.Cluster) error,
) (err error) {
	if dir, err = os.MkdirTemp(dir, "dfs-bench-cluster-"); err != nil {
		return err
	}
	starting, cancel := context.WithTimeout(ctx, scaleTimeout)
	defer cancel()
	c, err := devcluster.Deploy(starting, binary, dir, o)
	if err != nil {
		return errors.Join(err, os.RemoveAll(dir))
	}
	defer func() {
		_, stopErr := c.Stop(c.All())
		err = errors.Join(err, stopErr, c.Close(), os.RemoveAll(dir))
	}()
	return fn(c)
}

// inMount returns a path in the mount of the first node.
func inMount(c *devcluster.Cluster, names ...string) string {
	return filepath.Join(c.Nodes[0].Config.Mount, filepath.Join(names...))
}

// A fileSet is a directory "tree" with files of equal size, in subdirectories of setFanOut files.
type fileSet struct{ count, size int }

const setFanOut = 100

func (s fileSet) String() string { return fmt.Sprintf("%d files of %s", s.count, FormatSize(s.size)) }

func (fileSet) path(c *devcluster.Cluster, i int) string {
	return inMount(c, "tree", fmt.Sprint("dir", i/setFanOut), fmt.Sprint("file", i))
}

// write creates the files, and then the snapshot "before".
func (s fileSet) write(ctx context.Context, c *devcluster.Cluster) error {
	p := randomBytes(s.size + s.count)
	err := inParallel(threads, func(k int) (err error) {
		for i := 0; i < s.count && err == nil; i++ {
			if i/setFanOut%threads != k { // the kernel serializes the creates in one directory
				continue
			}
			if i%setFanOut == 0 {
				err = os.MkdirAll(filepath.Dir(s.path(c, i)), 0o755)
			}
			err = errors.Join(err, ctx.Err(), writeFile(s.path(c, i), p[i:][:s.size]))
		}
		return err
	})
	if err != nil {
		return err
	}
	return os.Mkdir(inMount(c, "@snapshots", "before"), 0o755)
}

// check compares the number and the size of the files below dir with the set.
func (s fileSet) check(dir string) error {
	count := 0
	err := filepath.WalkDir(dir, func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		info, err := d.Info()
		count++
		if err == nil && info.Size() != int64(s.size) {
			err = fmt.Errorf("%s has %d bytes, not %d", name, info.Size(), s.size)
		}
		return err
	})
	if err == nil && count != s.count {
		err = fmt.Errorf("%s has %d files, not %d", dir, count, s.count)
	}
	return err
}

// A timing is one run of a program.
type timing struct {
	elapsed time.Duration
	stopped bool  // at the limit
	added   int64 // see storedBytes
	output  []byte
}

func (t timing) seconds() float64 { return t.elapsed.Seconds() }

// timeProgram runs a program that should exit with a code, and stops it after limit unless that is 0.
func timeProgram(ctx context.Context, c *devcluster.Cluster, limit time.Duration, code int, args ...string) (
	t timing, _ error) {
	unix.Sync()
	before, err := storedBytes(ctx, c)
	if err != nil {
		return t, err
	}
	limited := ctx
	if limit > 0 {
		var cancel func()
		limited, cancel = context.WithTimeout(ctx, limit)
		defer cancel()
	}
	var stderr bytes.Buffer
	cmd := exec.CommandContext(limited, args[0], args[1:]...)
	cmd.Stderr = &stderr
	start := time.Now()
	t.output, err = cmd.Output()
	t.elapsed = time.Since(start)
	if cmd.ProcessState.ExitCode() != code {
		t.stopped = limited.Err() != nil
		if !t.stopped {
			return t, fmt.Errorf("%s: want exit status %d: %v: %s", strings.Join(args, " "), code, err,
				bytes.TrimSpace(stderr.Bytes()))
		}
	}
	after, err := storedBytes(ctx, c)
	t.added = max(after-before, 0)
	return t, errors.Join(ctx.Err(), err)
}

// storedBytes returns the bytes that the first node has ever logged, plus the size of its index files.
func storedBytes(ctx context.Context, c *devcluster.Cluster) (int64, error) {
	data := c.Nodes[0].Config.Data
	st, err := c.Nodes[0].Status(ctx)
	if err != nil {
		return 0, err
	}
	total := int64(st.Log.End)
	err = filepath.WalkDir(data, func(path string, f os.DirEntry, err error) error {
		if err == nil && filepath.Base(filepath.Dir(path)) == "index" {
			var info os.FileInfo
			if info, err = f.Info(); err == nil {
				total += info.Size()
			}
		}
		if errors.Is(err, os.ErrNotExist) { // compaction has deleted it
			return nil
		}
		return err
	})
	return total, err
}

// alternate runs a command and its baseline in turns, and stores the medians in r.
func (h History) alternate(r *HistoryResult, command, baseline func(round int) (timing, error)) error {
	var ours, theirs []timing
	for round := range max(h.Rounds, 1) {
		h.Progress(fmt.Sprintf("round %d: %s", round+1, r.Name))
		t, err := command(round)
		ours = append(ours, t)
		if err == nil && (round == 0 || !theirs[len(theirs)-1].stopped) {
			h.Progress(fmt.Sprintf("round %d: %s", round+1, r.Baseline))
			t, err = baseline(round)
			theirs = append(theirs, t)
		}
		if err != nil {
			return err
		}
	}
	t, base := medianBy(ours, timing.seconds), medianBy(theirs, timing.seconds)
	r.Time, r.BaseTime, r.Stopped = t.elapsed, base.elapsed, base.stopped
	r.Ratio = float64(r.BaseTime) / float64(r.Time)
	if r.Bytes > 0 {
		added := func(t timing) float64 { return float64(t.added) }
		r.Added, r.BaseAdded = medianBy(ours, added).added, medianBy(theirs, added).added
	}
	return nil
}

// diffChanges is the number of changes between the moments that are compared.
const diffChanges = 100

func (h History) diff(ctx context.Context, c *devcluster.Cluster, s fileSet) (HistoryResult, error) {
	r := HistoryResult{Name: fmt.Sprintf("diff of %d changes in %d files", diffChanges, s.count), Baseline: "diff -rq"}
	h.Progress("writing " + s.String())
	err := s.write(ctx, c)
	for k := 0; k < diffChanges && err == nil; k++ {
		switch name := s.path(c, k*s.count/diffChanges); k % 5 {
		case 0:
			err = os.Remove(name)
		case 1:
			err = os.Rename(name, name+".renamed")
		case 2:
			err = writeFile(name+".added", nil)
		default:
			err = writeFile(name, make([]byte, s.size))
		}
	}
	if err == nil {
		err = os.Mkdir(inMount(c, "@snapshots", "after"), 0o755)
	}
	if err != nil {
		return r, err
	}
	err = h.alternate(&r, func(int) (timing, error) {
		t, err := timeProgram(ctx, c, 0, 0, h.Binary, "diff", "--from", "before", "--to", "after", inMount(c, "tree"))
		found := 0
		for line := range bytes.Lines(t.output) {
			if bytes.Contains(line, []byte("/file")) {
				found++
			}
		}
		if err == nil && found != diffChanges {
			err = fmt.Errorf("dfs diff reports %d changes to files, not %d", found, diffChanges)
		}
		return t, err
	}, func(int) (timing, error) {
		return timeProgram(ctx, c, h.Limit, 1, "diff", "-rq", inMount(c, "@snapshots", "before", "tree"),
			inMount(c, "@snapshots", "after", "tree"))
	})
	return r, err
}

func (h History) restore(ctx context.Context, c *devcluster.Cluster, s fileSet) (HistoryResult, error) {
	r := HistoryResult{Name: "restore of " + s.String(), Bytes: int64(s.count) * int64(s.size)}
	// The files are deleted first, so that only history has them.
	prepare := func(c *devcluster.Cluster) error {
		h.Progress("writing " + s.String())
		if err := s.write(ctx, c); err != nil {
			return err
		}
		return os.RemoveAll(inMount(c, "tree"))
	}
	measure := func(base *devcluster.Cluster, cp ...string) error {
		r.Baseline = strings.Join(cp, " ")
		return h.alternate(&r, func(round int) (timing, error) {
			to := inMount(c, fmt.Sprint("restored", round))
			t, err := timeProgram(ctx, c, 0, 0, h.Binary, "restore", "--at", "before", inMount(c, "tree"), "--to", to)
			if err == nil {
				err = s.check(to)
			}
			return t, err
		}, func(round int) (timing, error) {
			from, to := inMount(base, "@snapshots", "before", "tree"), inMount(base, fmt.Sprint("copied", round))
			return timeProgram(ctx, base, h.Limit, 0, append(cp, from, to)...)
		})
	}
	err := prepare(c)
	if err == nil && h.Against == "" {
		err = measure(c, "cp", "-a", "--reflink=never")
	} else if err == nil {
		err = onDeployed(ctx, h.Against, h.Dir, ScaleNodes, func(base *devcluster.Cluster) error {
			if err := prepare(base); err != nil {
				return err
			}
			return measure(base, "cp", "-a")
		})
	}
	return r, err
}
