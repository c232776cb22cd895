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
	"slices"
	"strings"
	"time"

	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/maintenance"

	"golang.org/x/sys/unix"
)

// Compression configures the benchmark of a tree that has become cold. It drops the kernel's
// caches, so it needs root.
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

// Run copies the tree, waits until the nodes have compressed it, and then alternates with the
// baseline.
func (b Compression) Run(ctx context.Context) (rows []CompressionResult, err error) {
	err = onDeployed(ctx, b.Binary, b.Dir, ScaleNodes, func(c *devcluster.Cluster) error {
		before, err := b.addCopy(ctx, c, b.Binary, "cold")
		if err != nil {
			return err
		}
		if err := b.awaitCompression(ctx, c); err != nil {
			return err
		}
		after, err := writtenBytes(c.Nodes[0].Config.Data)
		if err != nil {
			return err
		}
		if b.Against == "" {
			if _, err := b.addCopy(ctx, c, b.Binary, "fresh"); err != nil {
				return err
			}
			rows, err = b.compare(ctx, c, c, after, before)
			return err
		}
		return onDeployed(ctx, b.Against, b.Dir, ScaleNodes, func(base *devcluster.Cluster) error {
			fresh, err := b.addCopy(ctx, base, b.Against, "fresh")
			if err != nil {
				return err
			}
			if err := restartNodes(ctx, c, b.Binary); err != nil { // so that neither has an index in memory
				return err
			}
			rows, err = b.compare(ctx, c, base, after, fresh)
			return err
		})
	})
	return rows, err
}

// compare reads the copies in two clusters, which may be the same, through new clients.
func (b Compression) compare(
	ctx context.Context, cold, fresh *devcluster.Cluster, coldBytes, freshBytes int64,
) ([]CompressionResult, error) {
	for _, c := range slices.Compact([]*devcluster.Cluster{cold, fresh}) {
		if err := c.DeployClient(ctx); err != nil {
			return nil, err
		}
	}
	trees := []string{
		filepath.Join(cold.Clients[0].Config.Mount, "cold"), filepath.Join(fresh.Clients[0].Config.Mount, "fresh"),
	}
	space := CompressionResult{Name: "space on a node", Unit: "MiB"}
	space.set(float64(coldBytes)/mib, float64(freshBytes)/mib)
	whole, err := b.alternate(ctx, "read the tree", mebibytes, readWhole, trees)
	if err != nil {
		return nil, err
	}
	pages, err := b.alternate(ctx, "4 KiB random read", perSecond, readPages, trees)
	return []CompressionResult{space, whole, pages}, err
}

func (r *CompressionResult) set(cold, baseline float64) {
	r.Cold = cold
	r.Baseline = baseline
	r.Ratio = cold / baseline
}

// addCopy copies the tree into a cluster, restarts the nodes, and returns the bytes that the first
// one then uses. The restart writes the indexes to the disk, and begins a period of compression.
func (b Compression) addCopy(ctx context.Context, c *devcluster.Cluster, binary, name string) (int64, error) {
	to := inMount(c, name)
	err := errors.Join(tool(b.Dir, "cp", "-rH", b.Tree, to), tool(b.Dir, "sync", "-f", to))
	if err := errors.Join(err, restartNodes(ctx, c, binary)); err != nil {
		return 0, err
	}
	return writtenBytes(c.Nodes[0].Config.Data)
}

func restartNodes(ctx context.Context, c *devcluster.Cluster, binary string) error {
	if _, err := c.Stop(c.Nodes); err != nil {
		return err
	}
	_, err := c.Start(ctx, binary, c.Nodes)
	return err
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

// writtenBytes returns the size of the logs and indexes in a data directory, without the space that
// the logs have only reserved.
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
		if errors.Is(err, fs.ErrNotExist) { // the index has replaced a table
			return nil
		}
		return err
	})
	return total, err
}

// alternate reads both trees in turn with empty caches, and returns the round with the median
// ratio.
func (b Compression) alternate(
	ctx context.Context, name, unit string, read func(tree string) (float64, error), trees []string,
) (CompressionResult, error) {
	var rounds []CompressionResult
	for round := range max(b.Rounds, 1) {
		var rates [2]float64
		for k := range rates {
			k = (k + round) % len(rates)
			err := errors.Join(ctx.Err(), dropKernelCaches())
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

// readPages reads a tenth of the pages in the large files of a tree at random, and returns the
// reads per second.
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
