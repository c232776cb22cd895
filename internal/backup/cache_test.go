package backup

import (
	"bytes"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/backup/archive"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
)

const (
	pageBytes = 4 << 10
	// roundTrip is what a request of a meteredView takes, in virtual time.
	roundTrip = 20 * time.Millisecond
)

// A meteredView counts what a view downloads.
type meteredView struct {
	*archive.View
	t        *testing.T
	began    time.Time
	loadTime int // in round trips

	mu       sync.Mutex
	packs    map[string]int // how often each was downloaded
	bytes    int
	warnings []error
}

func (m *model) meteredView(change func(*archive.Archive)) *meteredView {
	s := m.store.clone()
	v := &meteredView{t: m.T, began: time.Now(), packs: map[string]int{}}
	s.beforeRead = func(name string) error {
		time.Sleep(roundTrip)
		v.mu.Lock()
		defer v.mu.Unlock()
		if strings.Contains(name, "/data/") {
			v.packs[name]++
			v.bytes += len(s.objects[name])
		}
		return nil
	}
	a := open(s)
	a.Warn = func(err error) {
		v.mu.Lock()
		defer v.mu.Unlock()
		v.warnings = append(v.warnings, err)
	}
	if change != nil {
		change(a)
	}
	v.View = openView(m.T, a, 0)
	v.loadTime = int(time.Since(v.began) / roundTrip)
	v.began = time.Now()
	return v
}

func withCache(bytes int) func(*archive.Archive) {
	return func(a *archive.Archive) { a.CacheBytes = int64(bytes) }
}

// read checks a range of a file.
func (v *meteredView) read(f file, off, length int) {
	got := make([]byte, length)
	n, err := v.ReadFile(v.t.Context(), f.ino, v.At, int64(off), got)
	if err != nil || !bytes.Equal(got[:n], f.data[off:min(off+length, len(f.data))]) {
		v.t.Errorf("inode %d has %d bytes at %d, or wrong ones: %v", f.ino, n, off, err)
	}
}

// copy reads a file from its beginning to its end.
func (v *meteredView) copy(f file, step int) {
	for off := 0; off < len(f.data); off += step {
		v.read(f, off, step)
	}
}

// cost returns the round trips that the reads have taken, and what they have downloaded once read-ahead has ended.
func (v *meteredView) cost() (trips, requests, bytes int) {
	trips = int(time.Since(v.began) / roundTrip)
	time.Sleep(time.Second)
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, count := range v.packs {
		requests += count
	}
	return trips, requests, v.bytes
}

// overwrite is like write, but keeps no copy of the old contents.
func (m *model) overwrite(f file, off, length int) {
	data := m.random(length)
	copy(f.data[off:], data)
	m.submitWrite(contents.Write{Ino: f.ino, Off: int64(off)}, data)
}

func (m *model) newFile(dir ids.Ino, name string, size int) file {
	return file{m.makeInode(dir, name, unix.S_IFREG|0o644), make([]byte, size)}
}

// A database has pages in the pack of every round.
func TestViewOfDatabase(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		const rounds, pages = 300, 1200
		m.startBackup(settings)
		db := m.newFile(ids.RootIno, "db", pages*pageBytes)
		order := m.rng.Perm(pages)
		for batch := range slices.Chunk(order, pages/rounds) {
			for _, page := range batch {
				m.overwrite(db, page*pageBytes, pageBytes)
			}
			m.sync(false)
		}
		whole := m.store.size("/data/")

		v := m.meteredView(nil)
		v.copy(db, pageBytes)
		if trips, _, bytes := v.cost(); bytes != whole || trips > rounds/6 || v.loadTime > rounds/10 {
			t.Errorf("a copy takes %d + %d round trips, and downloads %d of %d bytes", v.loadTime, trips, bytes, whole)
		}

		v = m.meteredView(nil)
		v.read(db, 0, len(db.data))
		if trips, _, _ := v.cost(); trips > rounds/20 {
			t.Errorf("one large read takes %d round trips", trips)
		}

		v = m.meteredView(nil)
		for _, page := range m.rng.Perm(pages)[:50] {
			v.read(db, page*pageBytes, pageBytes)
		}
		if _, requests, _ := v.cost(); requests > 50 {
			t.Errorf("50 random pages cost %d packs", requests)
		}

		v = m.meteredView(nil)
		v.copy(file{db.ino, db.data[:30*pageBytes]}, pageBytes)
		if _, requests, _ := v.cost(); requests > 60 {
			t.Errorf("the first 30 pages cost %d packs", requests)
		}

		v = m.meteredView(func(a *archive.Archive) { a.TempDir = filepath.Join(t.TempDir(), "missing") })
		v.copy(file{db.ino, db.data[:64*pageBytes]}, 32*pageBytes)
		if v.cost(); len(v.warnings) != 1 {
			t.Errorf("without a temporary directory, there are %d warnings", len(v.warnings))
		}
	})
}

// The packs of two databases exceed the cache. A cache of whole packs would download one for most pages.
func TestViewOfDatabasesThatExceedCache(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		const rounds, pages = 20, 400
		m.startBackup(settings)
		dbs := []file{m.newFile(ids.RootIno, "a", pages*pageBytes), m.newFile(ids.RootIno, "b", pages*pageBytes)}
		log := m.newFile(ids.RootIno, "log", 64<<10)
		for batch := range slices.Chunk(m.rng.Perm(pages), pages/rounds) {
			for _, page := range batch {
				m.overwrite(dbs[0], page*pageBytes, pageBytes)
				m.overwrite(dbs[1], page*pageBytes, pageBytes)
			}
			for range 3 {
				m.overwrite(log, 0, len(log.data))
			}
			m.sync(false)
		}
		size := pages * pageBytes
		for _, c := range []struct{ readers, cache, passes int }{{1, 2 * size, 1}, {1, size / 2, 4}, {2, size, 4}} {
			cost := func(cache int) (requests int) {
				v := m.meteredView(withCache(cache))
				var readers sync.WaitGroup
				for _, db := range dbs[:c.readers] {
					readers.Go(func() { v.copy(db, 64<<10) })
				}
				readers.Wait()
				_, requests, _ = v.cost()
				return requests
			}
			if got, least := cost(c.cache), cost(0); got > c.passes*least*6/5 {
				t.Errorf("%+v: %d downloads of %d packs", c, got, least)
			}
		}
	})
}

// A tree has grown over many rounds, and a program copies one half of it.
func TestViewOfTree(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		const dirs, perDir = 10, 12
		m.startBackup(settings)
		var trees [2][dirs][]file
		for half := range trees {
			top := m.makeInode(ids.RootIno, fmt.Sprint("half", half), unix.S_IFDIR|0o755)
			var inos []ids.Ino
			for d := range dirs {
				inos = append(inos, m.makeInode(top, fmt.Sprint("dir", d), unix.S_IFDIR|0o755))
			}
			for i, k := range m.rng.Perm(dirs * perDir / (1 + 5*half)) {
				f := m.newFile(inos[k%dirs], fmt.Sprint("file", k), 100)
				m.overwrite(f, 0, len(f.data))
				trees[half][k%dirs] = append(trees[half][k%dirs], f)
				if half == 0 || i%5 == 0 {
					m.sync(false)
				}
			}
		}
		m.sync(false)

		v := m.meteredView(nil)
		for _, d := range m.rng.Perm(dirs) {
			for _, f := range trees[0][d] {
				v.copy(f, pageBytes)
			}
		}
		if trips, requests, _ := v.cost(); requests != dirs*perDir || trips > requests/5 {
			t.Errorf("%d files take %d round trips, and %d requests", dirs*perDir, trips, requests)
		}

		v = m.meteredView(nil)
		for _, files := range trees[0][:3] {
			v.copy(files[0], pageBytes)
		}
		if _, requests, _ := v.cost(); requests != 3 {
			t.Errorf("3 files cost %d packs", requests)
		}
	})
}

// Each pack has a file of every directory, and the packs exceed the cache.
func TestViewOfTreeThatExceedsCache(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		const dirs, rounds = 40, 12
		m.startBackup(settings)
		var inos []ids.Ino
		for d := range dirs {
			inos = append(inos, m.makeInode(ids.RootIno, fmt.Sprintf("dir%02d", d), unix.S_IFDIR|0o755))
		}
		var tree [dirs][]file
		for round := range rounds {
			for d, dir := range inos {
				tree[d] = append(tree[d], m.newFile(dir, fmt.Sprintf("file%02d", round), pageBytes))
				m.overwrite(tree[d][round], 0, pageBytes)
			}
			m.sync(false)
		}
		v := m.meteredView(withCache(dirs * rounds * pageBytes / 2))
		for _, f := range slices.Concat(tree[:]...) {
			v.copy(f, pageBytes)
		}
		if _, requests, _ := v.cost(); requests > 5*len(v.packs) {
			t.Errorf("%d downloads of %d packs", requests, len(v.packs))
		}
	})
}
