package bench

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"time"

	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/maintenance"

	"golang.org/x/sys/unix"
)

// Compression configures the benchmark of a tree that has become cold. It drops the kernel's caches, so it
// needs root.
type Compression struct {
	Binary   string // the dfs binary to measure
	Against  string // the binary of the baseline; empty means a fresh copy of the tree in the same cluster
	Dir      string // for the temporary clusters
	Tree     string // the directory to copy
	Rounds   int    // of reading; the median ratio is reported
	Progress func(text string)
}

// CompressionResult compares one figure of the cold tree with that of the baseline.
type CompressionResult struct {
	Name     string  `json:"name"`
	Unit     string  `json:"unit"`
	Cold     float64 `json:"cold"`
	Baseline float64 `json:"baseline"`
	Ratio    float64 `json:"ratio"`
}

// A treeCopy is the tree in the mount of a client.
type treeCopy struct {
	path  string
	bytes int64 // that the first node used for it before any compression
}

// Run copies the tree, waits until the nodes have compressed it, and then alternates with the baseline.
func (b Compression) Run(ctx context.Context) (rows []CompressionResult, err error) {
	err = b.withCopy(ctx, b.Binary, func(c *devcluster.Cluster, cold treeCopy) error {
		if err := b.awaitCompression(ctx, c); err != nil {
			return err
		}
		used, err := writtenBytes(c.Nodes[0].Config.Data)
		if err != nil {
			return err
		}
		compare := func(_ *devcluster.Cluster, fresh treeCopy) error {
			space := CompressionResult{Name: "space on a node", Unit: "MiB"}
			space.set(float64(used)/mib, float64(fresh.bytes)/mib)
			whole, err := b.alternate("read the tree", mebibytes, readWhole, cold.path, fresh.path)
			if err != nil {
				return err
			}
			pages, err := b.alternate("4 KiB random read", perSecond, readPages, cold.path, fresh.path)
			rows = []CompressionResult{space, whole, pages}
			return err
		}
		if b.Against != "" {
			return b.withCopy(ctx, b.Against, compare)
		}
		fresh := treeCopy{path: cold.path + "-fresh", bytes: cold.bytes}
		if err := b.copyTree(fresh.path); err != nil {
			return err
		}
		return compare(c, fresh)
	})
	return rows, err
}

func (r *CompressionResult) set(cold, baseline float64) {
	r.Cold = cold
	r.Baseline = baseline
	r.Ratio = cold / baseline
}

// withCopy calls fn with three nodes and a client that have the tree, and have been restarted since. A restart
// writes the index to the disk, and begins a period of compression.
func (b Compression) withCopy(ctx context.Context, binary string, fn func(*devcluster.Cluster, treeCopy) error) error {
	return onDeployed(ctx, binary, b.Dir, ScaleNodes, func(c *devcluster.Cluster) error {
		if err := b.copyTree(inMount(c, "tree")); err != nil {
			return err
		}
		if _, err := c.Stop(c.Nodes); err != nil {
			return err
		}
		used, err := writtenBytes(c.Nodes[0].Config.Data)
		if err != nil {
			return err
		}
		if _, err := c.Start(ctx, binary, c.Nodes); err != nil {
			return err
		}
		if err := c.DeployClient(ctx); err != nil {
			return err
		}
		return fn(c, treeCopy{path: filepath.Join(c.Clients[0].Config.Mount, "tree"), bytes: used})
	})
}

func (b Compression) copyTree(to string) error {
	return errors.Join(tool(b.Dir, "cp", "-rH", b.Tree, to), tool(b.Dir, "sync", "-f", to))
}

// awaitCompression returns once every node has saved space, and none has saved more for a while.
func (b Compression) awaitCompression(ctx context.Context, c *devcluster.Cluster) error {
	b.Progress(fmt.Sprintf("waiting %v for the tree to become cold", maintenance.CompressionPeriod))
	ctx, cancel := context.WithTimeout(ctx, 3*maintenance.CompressionPeriod)
	defer cancel()
	for before := int64(0); tasks.Sleep(ctx, 30*time.Second); {
		saved := int64(0)
		all := true
		for _, n := range c.Nodes {
			st, err := n.Status(ctx)
			if err != nil {
				return err
			}
			saved += st.Log.Saved
			all = all && st.Log.Saved > 0
		}
		if all && saved == before {
			return nil
		}
		before = saved
	}
	return fmt.Errorf("the nodes have not compressed the tree: %w", ctx.Err())
}

// writtenBytes returns the size of the logs and indexes in a data directory, without the space that the logs
// have only reserved.
func writtenBytes(data string) (total int64, err error) {
	err = filepath.WalkDir(filepath.Join(data, "groups"), func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() || d.Name() == "ballast" {
			return err
		}
		contents, err := os.ReadFile(path)
		if strings.HasPrefix(d.Name(), "segment-") {
			contents = bytes.TrimRight(contents, "\x00")
		}
		total += int64(len(contents))
		return err
	})
	return total, err
}

// alternate reads both trees in turn with empty caches, and returns the round with the median ratio.
func (b Compression) alternate(
	name, unit string, read func(tree string) (float64, error), trees ...string,
) (CompressionResult, error) {
	var rounds []CompressionResult
	for round := range max(b.Rounds, 1) {
		var rates [2]float64
		for k := range rates {
			k = (k + round) % len(rates)
			err := dropKernelCaches()
			if err == nil {
				rates[k], err = read(trees[k])
			}
			if err != nil {
				return CompressionResult{}, err
			}
		}
		r := CompressionResult{Name: name, Unit: unit}
		r.set(rates[0], rates[1])
		rounds = append(rounds, r)
	}
	return medianBy(rounds, func(r CompressionResult) float64 { return r.Ratio }), nil
}

// readWhole reads all files of a tree, and returns the MiB per second.
func readWhole(tree string) (float64, error) {
	began := time.Now()
	total := 0
	err := filepath.WalkDir(tree, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		contents, err := os.ReadFile(path)
		total += len(contents)
		return err
	})
	return float64(total) / mib / time.Since(began).Seconds(), err
}

// readPages reads a tenth of the pages in the large files of a tree at random, and returns the reads per second.
func readPages(tree string) (float64, error) {
	const largeFile = 256 << 10
	type place struct {
		f   *os.File
		off int64
	}
	var places []place
	var files []*os.File
	defer func() {
		for _, f := range files {
			_ = f.Close()
		}
	}()
	err := filepath.WalkDir(tree, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		info, err := d.Info()
		if err != nil || info.Size() < largeFile {
			return err
		}
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		files = append(files, f)
		for off := int64(0); off+page <= info.Size(); off += 10 * page {
			places = append(places, place{f, off})
		}
		return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_RANDOM)
	})
	if err != nil {
		return 0, err
	}
	if len(places) == 0 {
		return 0, fmt.Errorf("the tree has no file of %s or more", FormatSize(largeFile))
	}
	p := make([]byte, page)
	began := time.Now()
	for _, i := range rand.New(rand.NewPCG(7, 8)).Perm(len(places)) {
		if _, err := places[i].f.ReadAt(p, places[i].off); err != nil {
			return 0, err
		}
	}
	return float64(len(places)) / time.Since(began).Seconds(), nil
}
