package lease_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/router/routertest"
)

func textOf(file ids.Ino, size int) []byte { return bytes.Repeat([]byte{byte(file)}, size) }

func (m *mount) overwrite(dir, file ids.Ino, data []byte) {
	m.intend(contentsOf(dir, file))
	defer m.Release(contentsOf(dir, file))
	m.do(ids.ShardOf(file, shards), contents.Write{Ino: file}.Encode(), data)
}

// fillDir creates a directory with files of one size.
func (m *mount) fillDir(name any, count, size int) (files []namespace.Claim) {
	dir := m.create(ids.RootIno, fmt.Sprint(name), namespace.Directory)
	for i := range count {
		files = append(files, contentsOf(dir, m.create(dir, fmt.Sprint(i), namespace.Regular)))
	}
	for _, c := range files {
		m.overwrite(dir, c.For, textOf(c.For, size))
	}
	return files
}

// readAll opens and reads files of one size, and returns how many the mount had not fetched.
func (m *mount) readAll(files []namespace.Claim, size int) (missed int) {
	m.t.Helper()
	for _, c := range files {
		if m.Remaining(c) == 0 {
			m.Missed(m.scope(), listingOf(c.Dir), ids.RootIno)
			m.mustGet(c)
		}
		must(0, m.Sharer().Cache(m.scope(), namespace.FileRef{Home: c.Dir, Ino: c.For}))
		data, ok := m.SmallFile(m.scope(), c)
		if !ok {
			missed++
		} else if !bytes.Equal(data, textOf(c.For, size)) {
			m.t.Fatalf("file %d has %d bytes: %.8x", c.For, len(data), data)
		}
		if kept := m.Stats().FetchedAhead; kept > 8<<20 {
			m.t.Fatalf("the mount keeps %d bytes", kept)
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
		run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *mount) {
			var files []namespace.Claim
			for d := range c.dirs {
				files = append(files, writer.fillDir(d, c.files, c.size)...)
			}
			if c.shuffled {
				rand.New(rand.NewPCG(1, 2)).Shuffle(len(files), func(i, j int) {
					files[i], files[j] = files[j], files[i]
				})
			}
			missed := reader.readAll(files, c.size)
			requests := missed + int(reader.router.Requests())
			t.Logf("%+v: %d requests, %d misses", c, requests, missed)
			if requests > c.limit {
				t.Errorf("%+v: %d requests", c, requests)
			}
		})
	}
}

// Random reads in many directories make the mount fetch only a bounded amount in vain.
func TestRandomReadsFetchLittle(t *testing.T) {
	run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *mount) {
		const size = 32 << 10
		var files []namespace.Claim
		for d := range 150 {
			files = append(files, writer.fillDir(d, 20, size)...)
		}
		rand.New(rand.NewPCG(1, 2)).Shuffle(len(files), func(i, j int) { files[i], files[j] = files[j], files[i] })
		files = files[:600]
		reader.readAll(files, size)
		if fetched, read := reader.Stats().FetchedBytes, uint64(len(files)*size); fetched > 2*read {
			t.Errorf("the mount has fetched %d KiB for programs that read %d KiB", fetched>>10, read>>10)
		}
	})
}

// LE12: a fetched file shows no old bytes after a change through either mount. One read fetches
// nothing, and two fetch little.
func TestSmallFileChanges(t *testing.T) {
	run(t, func(t *testing.T, _ *routertest.Cluster, reader, writer *mount) {
		files := writer.fillDir("d", 100, 4096)
		for i, most := range []int{0, 256 << 10} {
			reader.readAll(files[i:i+1], 4096)
			synctest.Wait()
			if kept := reader.Stats().FetchedAhead; kept > most || kept < most/2 {
				t.Errorf("after read %d, the mount keeps %d bytes", i+1, kept)
			}
		}
		for i, m := range []*mount{reader, writer} {
			c := files[2+i]
			m.overwrite(c.Dir, c.For, []byte("new"))
			if data, ok := reader.SmallFile(reader.scope(), c); ok && !bytes.HasPrefix(data, []byte("new")) {
				t.Errorf("after a write by mount %d, the file begins with %.3x", m.id, data)
			}
		}
		if kept := reader.Stats().FetchedAhead; kept > 0 {
			t.Errorf("%d bytes outlast the lease", kept)
		}
	})
}

// A fetch that hangs delays a read only briefly.
func TestSmallFileDoesNotWaitForFetch(t *testing.T) {
	run(t, func(t *testing.T, c *routertest.Cluster, reader, writer *mount) {
		files := writer.fillDir("d", 10, 1)
		reader.readAll(files[:1], 1)
		c.Hold(reader.id, 2)
		began := time.Now()
		if missed := reader.readAll(files[1:2], 1); missed != 1 || time.Since(began) > 100*time.Millisecond {
			t.Errorf("%d misses in %v", missed, time.Since(began))
		}
	})
}

// LE12: a holder that is cut off hears of no change, so it stops using its files with its term.
func TestSmallFileOfSilentHolder(t *testing.T) {
	run(t, func(t *testing.T, c *routertest.Cluster, reader, writer *mount) {
		files := writer.fillDir("d", 3, 1)
		reader.readAll(files[:2], 1)
		c.Hold(1, reader.id)
		c.Hold(2, reader.id)
		writer.overwrite(files[2].Dir, files[2].For, []byte("n"))
		if data, ok := reader.SmallFile(reader.scope(), files[2]); ok {
			t.Errorf("the file has %q", data)
		}
	})
}
