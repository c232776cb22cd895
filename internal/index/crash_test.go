package index

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

func openSmall(t testing.TB, fs vfs.FS, beforeFlush func() error) KV {
	t.Helper()
	kv, err := OpenPebble("index", PebbleConfig{
		FS: fs, MemtableBytes: 64 << 10, BufferBytes: 8 << 10, BlockCacheBytes: 1 << 20, BeforeFlush: beforeFlush,
	})
	if err != nil {
		t.Fatal(err)
	}
	return kv
}

// commitNumbered commits a random Tx that also stores its number n and a large value to force
// flushes.
func commitNumbered(t *testing.T, x *Index, m model, rng *rand.Rand, n int) {
	t.Helper()
	at := hlc.Timestamp(10 * n)
	tx := x.Begin()
	randomTx(t, tx, m, rng, at)
	tx.SetMeta("number", strconv.AppendInt(nil, int64(n), 10))
	tx.Writer(7, at).Put(fmt.Appendf(nil, "filler %d", n%50), []byte(strings.Repeat("x", 2000)))
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
}

func number(x *Index) int {
	v, _ := x.Meta("number")
	n, _ := strconv.Atoi(string(v))
	return n
}

// X1, X2, X7: after a crash the store holds a prefix of the transactions. It includes all flushed
// ones and none that is not durable in the log.
func TestCrashLeavesPrefix(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	fs := vfs.NewCrashableMem()
	var committed, durable atomic.Int64
	x := New(openSmall(t, fs, func() error { durable.Store(committed.Load()); return nil }), Config{})
	m := make(model)
	snapshots := []model{{}} // indexed by transaction number
	flushed, crashes := 0, 0
	for n := 1; n <= 160; n++ {
		// An operation is logged before it is committed.
		committed.Store(int64(n))
		commitNumbered(t, x, m, rng, n)
		snapshots = append(snapshots, m.clone())
		switch rng.IntN(20) {
		case 0:
			if err := x.Flush(); err != nil {
				t.Fatal(err)
			}
			flushed = n
		case 1, 2:
			crashes++
			checkCrash(t, fs, snapshots, flushed, n, &durable)
		}
	}
	if crashes < 5 {
		t.Fatalf("only %d crashes", crashes)
	}
	if err := x.Close(); err != nil {
		t.Fatal(err)
	}
}

func checkCrash(t *testing.T, fs *vfs.MemFS, snapshots []model, flushed, committed int, durable *atomic.Int64) {
	t.Helper()
	seed := uint64(committed)
	for _, percent := range []int{0, 50, 100} {
		crashed := fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: rand.New(rand.NewPCG(seed, 1))})
		logged := int(durable.Load())
		x := New(openSmall(t, crashed, nil), Config{})
		n := number(x)
		if n < flushed || n > committed {
			t.Fatalf("X2: the store has %d transactions; flushed %d, committed %d", n, flushed, committed)
		}
		if n > logged {
			t.Fatalf("X7: the store has %d transactions, the log %d", n, logged)
		}
		rng := rand.New(rand.NewPCG(seed, 2))
		for range 10 {
			sub, at := randomSub(rng), hlc.Timestamp(rng.Int64N(int64(10*n)+10))
			snapshots[n].check(t, x.At(sub, at), rng, sub, at)
		}
		if err := x.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// Flushed rows and the newest timestamps survive reopening.
func TestReopen(t *testing.T) {
	fs, rng, m := vfs.NewMem(), rand.New(rand.NewPCG(3, 4)), make(model)
	for n := 1; n <= 5; n++ {
		x := New(openSmall(t, fs, nil), Config{})
		if number(x) != n-1 {
			t.Fatalf("opened with %d transactions, want %d", number(x), n-1)
		}
		commitNumbered(t, x, m, rng, n)
		if x.Newest(7) != hlc.Timestamp(10*n) || x.Newest(300) != 0 {
			t.Fatalf("newest is %d and %d", x.Newest(7), x.Newest(300))
		}
		if err := errors.Join(x.Flush(), x.Close()); err != nil {
			t.Fatal(err)
		}
		x = New(openSmall(t, fs, nil), Config{})
		if x.Newest(7) != hlc.Timestamp(10*n) {
			t.Fatalf("Newest = %d after reopening", x.Newest(7))
		}
		for range 20 {
			sub, at := randomSub(rng), hlc.Timestamp(rng.IntN(10*n+10))
			m.check(t, x.At(sub, at), rng, sub, at)
		}
		if err := x.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

// Mem.Crash preserves exactly the flushed state.
func TestMemCrash(t *testing.T) {
	kv := NewMem()
	x := New(kv, Config{})
	put(t, x, 10, "k", "flushed")
	if err := x.Flush(); err != nil {
		t.Fatal(err)
	}
	put(t, x, 20, "k", "lost")
	crashed := New(kv.Crash(), Config{})
	wantGet(t, crashed, 30, "k", "flushed")
	if crashed.Newest(1) != 10 {
		t.Fatalf("newest is %d", crashed.Newest(1))
	}
	put(t, crashed, 20, "k", "again")
	wantGet(t, x, 30, "k", "lost")
	wantGet(t, New(kv.Crash(), Config{}), 30, "k", "flushed")
	wantGet(t, crashed, 30, "k", "again")
}

// failingFS fails every disk mutation once the count in left is used up.
type failingFS struct {
	vfs.FS
	left atomic.Int64
	err  error
}

type failingFile struct {
	vfs.File
	fs *failingFS
}

func (fs *failingFS) fail() error {
	if fs.left.Add(-1) < 0 {
		return fs.err
	}
	return nil
}

func (fs *failingFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	if err := fs.fail(); err != nil {
		return nil, err
	}
	f, err := fs.FS.Create(name, c)
	return &failingFile{f, fs}, err
}

func (fs *failingFS) OpenDir(name string) (vfs.File, error) {
	f, err := fs.FS.OpenDir(name)
	return &failingFile{f, fs}, err
}

func (fs *failingFS) Remove(name string) error {
	if err := fs.fail(); err != nil {
		return err
	}
	return fs.FS.Remove(name)
}

func (fs *failingFS) Rename(from, to string) error {
	if err := fs.fail(); err != nil {
		return err
	}
	return fs.FS.Rename(from, to)
}

func (f *failingFile) Write(p []byte) (int, error) {
	if err := f.fs.fail(); err != nil {
		return 0, err
	}
	return f.File.Write(p)
}

func (f *failingFile) Sync() error {
	if err := f.fs.fail(); err != nil {
		return err
	}
	return f.File.Sync()
}

func (f *failingFile) SyncData() error { return f.Sync() }

// X2: whichever disk mutation fails, the index reports the error and rejects further commits
// without hanging or panicking, and the disk holds a prefix.
func TestFailEveryDiskMutation(t *testing.T) {
	for _, c := range []struct {
		err  error
		kind errs.Kind
	}{{syscall.ENOSPC, errs.NoSpace}, {syscall.EIO, errs.IO}} {
		for n := int64(0); ; n += 1 + n/5 {
			mem := vfs.NewCrashableMem()
			fs := &failingFS{FS: mem, err: c.err}
			fs.left.Store(n)
			kv, err := OpenPebble("index", PebbleConfig{
				FS: fs, MemtableBytes: 64 << 10, BufferBytes: 8 << 10, BlockCacheBytes: 1 << 20,
			})
			if err != nil {
				if !errors.Is(err, c.kind) {
					t.Fatalf("open with change %d failing: %v, want %v", n, err, c.kind)
				}
				continue
			}
			snapshots, err := workUntilFailure(t, kv)
			if err == nil {
				break // the workload has fewer than n mutations
			}
			if !errors.Is(err, c.kind) {
				t.Fatalf("change %d failed: %v, want %v", n, err, c.kind)
			}
			for _, percent := range []int{0, 50, 100} {
				rng := rand.New(rand.NewPCG(uint64(n), 1))
				crashed := mem.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: rng})
				x := New(openSmall(t, crashed, nil), Config{})
				sub, at := randomSub(rng), hlc.Timestamp(10*number(x))
				snapshots[number(x)].check(t, x.At(sub, at), rng, sub, at)
				if err := x.Close(); err != nil {
					t.Fatal(err)
				}
			}
		}
	}
}

// workUntilFailure commits until an error occurs, checks that the error is sticky and that reads
// still work, and closes the store.
func workUntilFailure(t *testing.T, kv KV) (snapshots []model, err error) {
	rng, m := rand.New(rand.NewPCG(9, 9)), make(model)
	snapshots = []model{{}}
	x := New(kv, Config{CacheBytes: -1})
	for n := 1; n <= 150; n++ {
		at := hlc.Timestamp(10 * n)
		tx := x.Begin()
		tx.SetMeta("number", strconv.AppendInt(nil, int64(n), 10))
		w := tx.Writer(7, at)
		for i := range 3 {
			key := fmt.Sprintf("key %d", (n+i*7)%50)
			w.Put([]byte(key), fmt.Appendf(nil, "%2000d", n))
			m.put(7, key, version{at: at, value: fmt.Sprintf("%2000d", n)})
		}
		if err = tx.Commit(); err != nil {
			break
		}
		snapshots = append(snapshots, m.clone())
		if n%40 == 0 {
			if err = x.Flush(); err != nil {
				break
			}
		}
	}
	if err != nil {
		last := hlc.Timestamp(10 * (len(snapshots) - 1))
		snapshots[len(snapshots)-1].check(t, x.At(7, last), rng, 7, last)
		tx := x.Begin()
		tx.Writer(7, hlc.Latest).Put([]byte("more"), nil)
		if again := tx.Commit(); !errors.Is(again, errs.KindOf(err)) || x.Err() == nil {
			t.Fatalf("commit after %v: %v", err, again)
		}
		if again := x.Flush(); !errors.Is(again, errs.KindOf(err)) {
			t.Fatalf("flush after %v: %v", err, again)
		}
	}
	// The last Tx may be on disk although it was reported as failed.
	snapshots = append(snapshots, m.clone())
	_ = x.Close()
	return snapshots, err
}

// X7: after the log fails to sync, the index writes nothing to disk.
func TestFailingBeforeFlush(t *testing.T) {
	fs := vfs.NewCrashableMem()
	broken := false
	kv := openSmall(t, fs, func() error {
		if broken {
			return errs.New(errs.IO, "log sync failed")
		}
		return nil
	})
	x := New(kv, Config{})
	put(t, x, 10, "k", "old")
	if err := x.Flush(); err != nil {
		t.Fatal(err)
	}
	broken = true
	put(t, x, 20, "k", "new")
	if err := x.Flush(); !errors.Is(err, errs.IO) || !strings.Contains(err.Error(), "log sync failed") {
		t.Fatalf("flush: %v", err)
	}
	wantGet(t, x, 20, "k", "new")
	crashed := New(openSmall(t, fs.CrashClone(vfs.CrashCloneCfg{
		UnsyncedDataPercent: 100, RNG: rand.New(rand.NewPCG(1, 1)),
	}), nil), Config{})
	wantGet(t, crashed, 20, "k", "old")
	if err := crashed.Close(); err != nil {
		t.Fatal(err)
	}
	if err := x.Close(); !errors.Is(err, errs.IO) {
		t.Fatalf("close: %v", err)
	}
}

func TestPebbleConfigValidate(t *testing.T) {
	_, err := OpenPebble("index", PebbleConfig{BlockCacheBytes: 1, MemtableBytes: 1, MaxOpenFiles: 1})
	for _, field := range []string{"BlockCacheBytes", "MemtableBytes", "MaxOpenFiles"} {
		if err == nil || !strings.Contains(err.Error(), field) {
			t.Errorf("%s is not reported: %v", field, err)
		}
	}
}

// Opening a path that is not an index fails with an error that names it.
func TestOpenPebbleErrors(t *testing.T) {
	fs := vfs.NewMem()
	f, err := fs.Create("index", vfs.WriteCategoryUnspecified)
	if err != nil {
		t.Fatal(err)
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := OpenPebble("index", PebbleConfig{FS: fs}); err == nil || !strings.Contains(err.Error(), "index") {
		t.Fatalf("%v", err)
	}
}

// A checkpoint contains all earlier commits, flushed or not, and no later ones.
func TestCheckpoint(t *testing.T) {
	dir := t.TempDir()
	kv, err := OpenPebble(dir+"/index", PebbleConfig{})
	if err != nil {
		t.Fatal(err)
	}
	x := New(kv, Config{})
	defer x.Close()
	put(t, x, 10, "k", "old")
	if err := kv.Checkpoint(dir + "/copy"); err != nil {
		t.Fatal(err)
	}
	put(t, x, 20, "k", "new")
	if err := x.Flush(); err != nil {
		t.Fatal(err)
	}
	other, err := OpenPebble(dir+"/copy", PebbleConfig{})
	if err != nil {
		t.Fatal(err)
	}
	y := New(other, Config{})
	defer y.Close()
	wantGet(t, y, 30, "k", "old")
	wantGet(t, x, 30, "k", "new")
}

// On a real file system, an index is locked while open and survives reopening.
func TestPebbleOnDisk(t *testing.T) {
	dir := t.TempDir()
	kv, err := OpenPebble(dir, PebbleConfig{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := OpenPebble(dir, PebbleConfig{}); err == nil || !strings.Contains(err.Error(), dir) {
		t.Fatalf("opened twice: %v", err)
	}
	x := New(kv, Config{})
	put(t, x, 10, "k", "v")
	if err := errors.Join(x.Flush(), x.Close()); err != nil {
		t.Fatal(err)
	}
	if kv, err = OpenPebble(dir, PebbleConfig{}); err != nil {
		t.Fatal(err)
	}
	x = New(kv, Config{})
	wantGet(t, x, 10, "k", "v")
	if err := x.Close(); err != nil {
		t.Fatal(err)
	}
}

// stallingFS blocks compactions at their first write and counts their writes.
type stallingFS struct {
	vfs.FS
	once   sync.Once
	began  chan struct{}
	hold   chan struct{}
	writes atomic.Int64
}

type stallingFile struct {
	vfs.File
	fs *stallingFS
}

func (fs *stallingFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, c)
	if err == nil && c == "pebble-compaction" {
		f = &stallingFile{f, fs}
	}
	return f, err
}

func (f *stallingFile) Write(p []byte) (int, error) {
	f.fs.once.Do(func() { close(f.fs.began) })
	<-f.fs.hold
	f.fs.writes.Add(1)
	return f.File.Write(p)
}

// X2: Close does not wait for a compaction to finish, and loses no flushed rows.
func TestCloseDuringCompaction(t *testing.T) {
	mem := vfs.NewMem()
	fs := &stallingFS{FS: mem, began: make(chan struct{}), hold: make(chan struct{})}
	kv, err := OpenPebble("index", PebbleConfig{FS: fs, MemtableBytes: 1 << 20, BlockCacheBytes: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	rng := rand.New(rand.NewPCG(1, 2))
	for table := range 4 {
		var changes []Change
		for i := range 2000 {
			value := make([]byte, 100)
			for j := range value {
				value[j] = byte(rng.Uint32())
			}
			changes = append(changes, Change{Key: fmt.Appendf(nil, "%05d.%d", i, table), Value: value})
		}
		if err := errors.Join(kv.Apply(changes), kv.Flush()); err != nil {
			t.Fatal(err)
		}
	}
	<-fs.began
	closed := make(chan error)
	go func() { closed <- kv.Close() }()
	for late := time.Now().Add(10 * time.Second); kv.Err() == nil && time.Now().Before(late); {
		runtime.Gosched()
	}
	close(fs.hold)
	if err := <-closed; err != nil {
		t.Fatal(err)
	}
	if n := fs.writes.Load(); n > 2 {
		t.Errorf("closing waited for %d writes of a compaction", n)
	}
	if kv, err = OpenPebble("index", PebbleConfig{FS: mem}); err != nil {
		t.Fatal(err)
	}
	for table := range 4 {
		if _, ok, err := kv.Get(fmt.Appendf(nil, "01999.%d", table)); !ok || err != nil {
			t.Errorf("X2: flushed row is missing: %v", err)
		}
	}
	if err := kv.Close(); err != nil {
		t.Error(err)
	}
}

// Close aborts compactions instead of letting them continue in memory.
func TestCloseEndsCompactions(t *testing.T) {
	for round := range uint64(10) {
		kv, err := OpenPebble("index", PebbleConfig{
			FS: vfs.NewMem(), MemtableBytes: 64 << 10, BufferBytes: 8 << 10, BlockCacheBytes: 1 << 20,
		})
		if err != nil {
			t.Fatal(err)
		}
		rng := rand.New(rand.NewPCG(round, 1))
		for range 200 {
			var changes []Change
			for range 50 {
				changes = append(changes, Change{
					Key: binary.BigEndian.AppendUint64([]byte("k"), rng.Uint64()), Value: make([]byte, 100),
				})
			}
			if err := kv.Apply(changes); err != nil {
				t.Fatal(err)
			}
		}
		if err := kv.Close(); err != nil {
			t.Fatal(err)
		}
		if files, err := kv.disk.fs.memory.List("index"); err == nil &&
			slices.ContainsFunc(files, func(f string) bool { return strings.HasSuffix(f, tableSuffix) }) {
			t.Fatalf("round %d: sstables were created after Close: %v", round, files)
		}
	}
}
