package prefetch_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/lease/leasetest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/router/routertest"
)

func textOf(file ids.Ino, size int) []byte { return bytes.Repeat([]byte{byte(file)}, size) }

func overwrite(m *leasetest.Mount, dir, file ids.Ino, data []byte) {
	m.TimeIntent(leasetest.ContentsOf(dir, file))
	defer m.Release(leasetest.ContentsOf(dir, file))
	m.Do(ids.ShardOf(file, leasetest.Shards), contents.Write{Ino: file}.Encode(), data)
}

// fillDir creates a directory with files of one size.
func fillDir(m *leasetest.Mount, name any, count, size int) (files []namespace.Claim) {
	dir := m.Create(ids.RootIno, fmt.Sprint(name), namespace.Directory)
	for i := range count {
		files = append(files, leasetest.ContentsOf(dir, m.Create(dir, fmt.Sprint(i), namespace.Regular)))
	}
	for _, c := range files {
		overwrite(m, dir, c.For, textOf(c.For, size))
	}
	return files
}

// readAll opens and reads files of one size, and returns how many the mount had not fetched.
func readAll(m *leasetest.Mount, files []namespace.Claim, size int) (missed int) {
	m.T.Helper()
	for _, c := range files {
		if m.Remaining(c) == 0 {
			m.Missed(m.Scope(), leasetest.ListingOf(c.Dir), ids.RootIno)
			m.MustGet(c)
		}
		must(0, m.Sharer().Cache(m.Scope(), namespace.FileRef{Home: c.Dir, Ino: c.For}))
		data, ok := m.SmallFile(m.Scope(), c)
		if !ok {
			missed++
		} else if !bytes.Equal(data, textOf(c.For, size)) {
			m.T.Fatalf("file %d has %d bytes: %.8x", c.For, len(data), data)
		}
		if kept := m.Stats().FetchedAhead; kept > 8<<20 {
			m.T.Fatalf("the mount keeps %d bytes", kept)
		}
	}
	return missed
}

// The requests include those for leases and rights, and one for each file that was not fetched.
func TestSmallFilesShareRequests(t *testing.T) {
	for _, c := range []struct {
		dirs, files, size int
		shuffled          bool
		limit             int
	}{
		{dirs: 1, files: 1000, size: 4096, limit: 30},
		{dirs: 20, files: 50, size: 4096, limit: 50},
		{dirs: 200, files: 5, size: 4096, limit: 120},
		{dirs: 1, files: 300, size: 64 << 10, limit: 60}, // far more than the mount keeps
		{dirs: 1, files: 300, size: 4096, shuffled: true, limit: 40},
	} {
		leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *leasetest.Mount) {
			var files []namespace.Claim
			for d := range c.dirs {
				files = append(files, fillDir(writer, d, c.files, c.size)...)
			}
			if c.shuffled {
				rand.New(rand.NewPCG(1, 2)).Shuffle(len(files), func(i, j int) {
					files[i], files[j] = files[j], files[i]
				})
			}
			missed := readAll(reader, files, c.size)
			requests := missed + int(reader.Router.Requests())
			t.Logf("%+v: %d requests, %d misses", c, requests, missed)
			if requests > c.limit {
				t.Errorf("%+v: %d requests", c, requests)
			}
		})
	}
}

// Random reads in many directories make the mount fetch only a bounded amount in vain.
func TestRandomReadsFetchLittle(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *leasetest.Mount) {
		const size = 32 << 10
		var files []namespace.Claim
		for d := range 150 {
			files = append(files, fillDir(writer, d, 20, size)...)
		}
		rand.New(rand.NewPCG(1, 2)).Shuffle(len(files), func(i, j int) { files[i], files[j] = files[j], files[i] })
		files = files[:600]
		readAll(reader, files, size)
		if fetched, read := reader.Stats().FetchedBytes, uint64(len(files)*size); fetched > 2*read {
			t.Errorf("the mount has fetched %d KiB for programs that read %d KiB", fetched>>10, read>>10)
		}
	})
}

// LE12: a fetched file shows no old bytes after a change through either mount. One read fetches
// nothing, and two fetch little.
func TestSmallFileChanges(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *leasetest.Mount) {
		files := fillDir(writer, "d", 100, 4096)
		for i, most := range []int{0, 256 << 10} {
			readAll(reader, files[i:i+1], 4096)
			synctest.Wait()
			if kept := reader.Stats().FetchedAhead; kept > most || kept < most/2 {
				t.Errorf("after read %d, the mount keeps %d bytes", i+1, kept)
			}
		}
		for i, m := range []*leasetest.Mount{reader, writer} {
			c := files[2+i]
			overwrite(m, c.Dir, c.For, []byte("new"))
			if data, ok := reader.SmallFile(reader.Scope(), c); ok && !bytes.HasPrefix(data, []byte("new")) {
				t.Errorf("after a write by mount %d, the file begins with %.3x", m.ID, data)
			}
		}
		if kept := reader.Stats().FetchedAhead; kept > 0 {
			t.Errorf("%d bytes outlast the lease", kept)
		}
	})
}

// A fetch that hangs delays a read only briefly.
func TestSmallFileDoesNotWaitForFetch(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, writer *leasetest.Mount) {
		files := fillDir(writer, "d", 10, 1)
		readAll(reader, files[:1], 1)
		c.Hold(reader.ID, 2)
		began := time.Now()
		if missed := readAll(reader, files[1:2], 1); missed != 1 || time.Since(began) > 100*time.Millisecond {
			t.Errorf("%d misses in %v", missed, time.Since(began))
		}
	})
}

// LE12: a holder that is cut off hears of no change, so it stops using its files with its term.
func TestSmallFileOfSilentHolder(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, writer *leasetest.Mount) {
		files := fillDir(writer, "d", 3, 1)
		readAll(reader, files[:2], 1)
		c.Hold(1, reader.ID)
		c.Hold(2, reader.ID)
		overwrite(writer, files[2].Dir, files[2].For, []byte("n"))
		if data, ok := reader.SmallFile(reader.Scope(), files[2]); ok {
			t.Errorf("the file has %q", data)
		}
	})
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
