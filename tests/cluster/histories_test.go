package cluster

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"
	"github.com/klauspost/compress/zstd"
	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/cli/history"
	"dfs/internal/fs/fsstore"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/sched"
	"dfs/tests/histories"
	"dfs/tests/residue"
	"dfs/tests/testenv"
)

// GS60 GS61 GS62 GS64 GS65: TestRandomHistoryWithBackup makes a history of package histories on two nodes and a client,
// with two groups and a backup. The backup must have the retained moments too. Once it has been renewed as the
// manual says, it must have nothing that was purged.
func TestRandomHistoryWithBackup(t *testing.T) {
	t.Setenv(fsstore.TinyChunksEnv, "1")
	for seed := range testenv.Seeds(t, 1, 1) {
		c := start(t, "--nodes", "2", "--replicas", "1", "--clients", "1")
		live := &liveCluster{cluster: c, TB: t, rng: rand.New(rand.NewPCG(seed, 0))}
		live.mounts = []string{c.path(1), c.path(2), filepath.Join(c.dir, "client1")}
		c.dfs("retention", "set", "--all", "forever", "--yes", "--data", c.dataDir(1))
		run(t, c.path(1), "mkdir", histories.Dirs...)
		b := newBackup(t, c)

		h := histories.Run(live, histories.Config{
			Seed: seed, Steps: 80, AllKinds: true, Policy: histories.Forever, Keeps: []time.Duration{2 * time.Second},
			Patience: 2 * time.Minute,
		})
		t.Logf("%+v", h.Counts)

		b.command("sync")
		b.whileMounted(func(m mountReader) { h.CheckCopy(m, true) })
		b.command("sync", "--full")
		b.command("expire", "--yes")
		cells := 0
		b.decrypt(func(object string, data []byte) { cells += h.CheckErased(object, data) })
		if cells == 0 {
			t.Error("the search has found no data in the backup")
		}
		restored := start(t, "--nodes", "1")
		restored.dfs("backup", "restore", b.target, "--identity", b.keyFile, "--data", restored.dataDir(1))
		h.CheckCopy(mountReader(restored.path(1)), false)
		residue.Walk(t, restored.dataDir(1), func(path string, data []byte) { h.CheckErased(path, data) })
	}
}

func (c *cluster) dataDir(n int) string { return filepath.Join(c.dir, fmt.Sprint("node", n), "data") }

// A backup is that of a cluster, in a directory.
type backup struct {
	*cluster
	target, keyFile string
	key             *age.X25519Identity
}

func newBackup(t *testing.T, c *cluster) backup {
	key, err := age.GenerateX25519Identity()
	b := backup{c, t.TempDir(), filepath.Join(t.TempDir(), "key.txt"), key}
	if err == nil {
		err = os.WriteFile(b.keyFile, fmt.Appendln(nil, key), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	b.command("init", b.target, "--recipient", key.Recipient().String(), "--interval", "1s")
	b.command("sync")
	return b
}

func (b backup) command(args ...string) {
	b.dfs(slices.Concat([]string{"backup"}, args, []string{"--data", b.dataDir(1)})...)
}

// whileMounted calls fn with a dfs backup mount.
func (b backup) whileMounted(fn func(mountReader)) {
	dir := b.t.TempDir()
	cmd := exec.Command(binary, "backup", "mount", b.target, dir, "--identity", b.keyFile)
	cmd.Stderr = b.t.Output()
	if err := cmd.Start(); err != nil {
		b.t.Fatal(err)
	}
	defer func() {
		_ = cmd.Process.Signal(syscall.SIGTERM) // Wait reports a process that has ended
		if err := cmd.Wait(); err != nil {
			b.t.Errorf("dfs backup mount: %v", err)
			mountpoint.Detach(dir)
		}
	}()
	b.poll("the backup is mounted", func() bool {
		_, err := os.Stat(filepath.Join(dir, histories.Dirs[0]))
		return err == nil
	})
	fn(mountReader(dir))
}

// decrypt calls fn with the bytes of each object. It opens the encrypted ones as docs/backup-format.md does.
func (b backup) decrypt(fn func(object string, data []byte)) {
	const header, trailer = 13, 8
	err := filepath.WalkDir(b.target, func(path string, entry fs.DirEntry, err error) error {
		var data []byte
		if err == nil && entry.Type().IsRegular() {
			data, err = os.ReadFile(path)
		}
		if errors.Is(err, fs.ErrNotExist) { // the backup goes on
			return nil
		}
		if err == nil && len(data) > header+trailer && bytes.HasPrefix(data[header:], []byte("age-")) {
			data, err = b.open(data[header : len(data)-trailer])
		}
		fn(path, data)
		return err
	})
	if err != nil {
		b.t.Fatal(err)
	}
}

func (b backup) open(encrypted []byte) ([]byte, error) {
	compressed, err := age.Decrypt(bytes.NewReader(encrypted), b.key)
	if err != nil {
		return nil, err
	}
	plain, err := zstd.NewReader(compressed)
	if err != nil {
		return nil, err
	}
	defer plain.Close()
	return io.ReadAll(plain)
}

// withKind gives the error of a system call the kind that the model goes by.
func withKind(err error) error {
	for errno, kind := range map[error]errs.Kind{
		unix.ENOENT: errs.NotFound, unix.ESTALE: errs.Stale, unix.EEXIST: errs.Exists, unix.EXDEV: errs.CrossDevice,
		unix.EDQUOT: errs.OverQuota,
	} {
		if errors.Is(err, errno) {
			return errs.Wrap(kind, err, "a system call")
		}
	}
	return err
}

// A mountReader is the directory of a mount. It implements histories.Reader.
type mountReader string

func (m mountReader) path(v histories.View, p string) string {
	switch {
	case v.Snapshot != "":
		below, _ := filepath.Rel(v.Dir, p) // both are relative
		return filepath.Join(string(m), v.Dir, "@snapshots", v.Snapshot, below)
	case v.At != 0:
		return filepath.Join(string(m), mountcall.TimestampName(v.At), p)
	}
	return filepath.Join(string(m), p)
}

func (m mountReader) Read(v histories.View, p string) ([]byte, error) {
	data, err := os.ReadFile(m.path(v, p))
	return data, withKind(err)
}

func (m mountReader) List(v histories.View, dir string) (map[string]uint64, error) {
	entries, err := os.ReadDir(m.path(v, dir))
	files := map[string]uint64{}
	for _, entry := range entries {
		var st unix.Stat_t
		if entry.Type().IsRegular() && v == (histories.View{}) { // the inodes of history have other numbers
			err = cmp.Or(err, unix.Stat(m.path(v, filepath.Join(dir, entry.Name())), &st))
		}
		if entry.Type().IsRegular() {
			files[entry.Name()] = st.Ino
		}
	}
	return files, withKind(err)
}

// A liveCluster implements histories.Cluster, without faults.
type liveCluster struct {
	testing.TB
	mountReader // the mount of the current job

	cluster *cluster
	mounts  []string
	rng     *rand.Rand
}

func (c *liveCluster) at(p string) string { return c.path(histories.View{}, p) }

func (c *liveCluster) Begin() { c.mountReader = mountReader(c.mounts[c.rng.IntN(len(c.mounts))]) }

// Sync takes the time from the clock, which all processes share.
func (c *liveCluster) Sync() (hlc.Timestamp, error) {
	root, err := os.Open(c.at("."))
	if err != nil {
		return 0, err
	}
	defer root.Close()
	err = cmp.Or(unix.Syncfs(int(root.Fd())), root.Sync())
	return hlc.FromTime(time.Now()), withKind(err)
}

func (c *liveCluster) Note() hlc.Timestamp { return hlc.FromTime(time.Now()) }

func (c *liveCluster) Pass(d time.Duration) { time.Sleep(min(d, time.Second) + d/60) }
func (c *liveCluster) Wait(d time.Duration) { time.Sleep(d) }

func (c *liveCluster) Monotonic() time.Duration { return sched.SinceBoot() }

func (c *liveCluster) Clocks() (earliest, latest hlc.Timestamp) {
	now := hlc.FromTime(time.Now())
	return now, now
}

func (c *liveCluster) Upgraded() bool        { return true }
func (c *liveCluster) Troubled() bool        { return false }
func (c *liveCluster) Recover()              {}
func (c *liveCluster) Calm() (resume func()) { return func() {} }

func (c *liveCluster) Scan(fn func(where string, data []byte)) {
	for n := 1; n <= 2; n++ {
		residue.Walk(c.TB, c.cluster.dataDir(n), fn)
	}
}

// Rewritten returns false, because a node does not tell how much it has defragmented.
func (c *liveCluster) Rewritten() (bytes int64, known bool) { return 0, false }

func (c *liveCluster) Open(p string, create bool) (histories.File, error) {
	flags := os.O_RDWR
	if create {
		flags |= os.O_CREATE | os.O_EXCL
	}
	f, err := os.OpenFile(c.at(p), flags, 0o644)
	return liveFile{f, c, c.mountReader}, withKind(err)
}

func (c *liveCluster) Link(from, to string) error   { return withKind(os.Link(c.at(from), c.at(to))) }
func (c *liveCluster) Rename(from, to string) error { return withKind(os.Rename(c.at(from), c.at(to))) }
func (c *liveCluster) Remove(p string) error        { return withKind(unix.Unlink(c.at(p))) }

// A liveFile implements histories.File.
type liveFile struct {
	file    *os.File
	cluster *liveCluster
	mount   mountReader
}

func (f liveFile) Ino() uint64 {
	info, err := f.file.Stat()
	if err != nil {
		f.cluster.Fatal(err)
	}
	return info.Sys().(*syscall.Stat_t).Ino
}

func (f liveFile) WriteAt(data []byte, off int64) error {
	_, err := f.file.WriteAt(data, off)
	return withKind(err)
}

func (f liveFile) Truncate(size int64) error { return withKind(f.file.Truncate(size)) }

func (f liveFile) Punch(off, length int64) error {
	return withKind(unix.Fallocate(int(f.file.Fd()), unix.FALLOC_FL_PUNCH_HOLE|unix.FALLOC_FL_KEEP_SIZE, off, length))
}

func (f liveFile) CopyFrom(src histories.File, srcOff, off, length int64) error {
	from := src.(liveFile).file
	_, err := from.Seek(srcOff, io.SeekStart)
	if err == nil {
		_, err = f.file.Seek(off, io.SeekStart)
	}
	if err == nil {
		_, err = io.CopyN(f.file, from, length) // with copy_file_range(2)
	}
	return withKind(err)
}

func (f liveFile) ReadAll() ([]byte, error) {
	data, err := io.ReadAll(io.NewSectionReader(f.file, 0, 1<<30))
	return data, withKind(err)
}

func (f liveFile) Resume() error {
	f.cluster.mountReader = f.mount
	return nil
}

func (f liveFile) Close() error { return withKind(f.file.Close()) }

func (c *liveCluster) Snapshot(dir, name string) error {
	return withKind(os.Mkdir(c.at(filepath.Join(dir, "@snapshots", name)), 0o755))
}

func (c *liveCluster) RemoveSnapshot(dir, name string) error {
	return withKind(unix.Rmdir(c.at(filepath.Join(dir, "@snapshots", name))))
}

func (c *liveCluster) SetKeep(dir string, keep time.Duration) error {
	text := cmp.Or(map[time.Duration]string{0: "none", histories.Forever: "cluster"}[keep], keep.String())
	c.cluster.dfs("retention", "set", c.at(dir), "--keep", text, "--yes")
	return nil
}

func (c *liveCluster) SetQuota(dir string, q histories.Quota) error {
	args := []string{"quota", "set", c.at(dir), "--yes", "--size", fmt.Sprint(q.Size, "B")}
	if q.History != 0 {
		args = append(args, "--history", fmt.Sprint(q.History, "B"))
	}
	c.cluster.dfs(args...)
	return nil
}

// Restore makes the call of dfs restore itself, because the model needs the kind of an error.
func (c *liveCluster) Restore(p string, at hlc.Timestamp) error {
	ctx := context.Background()
	root, err := mountcall.ResolveDir(c.at("."))
	if err != nil {
		return err
	}
	_, err = mountcall.Restore.Do(ctx, root.Mount, mountcall.RestoreRequest{Path: p, At: at})
	return err
}

func (c *liveCluster) Complete(at hlc.Timestamp) (hlc.Timestamp, error) {
	root, err := mountcall.ResolveDir(c.at("."))
	if err != nil {
		return 0, err
	}
	reply, err := history.FindLag(context.Background(), root, at)
	if err != nil {
		return 0, err
	}
	return cmp.Or(reply.Lag, &mountcall.Lag{Moment: at}).Moment, nil
}

// Purge purges an empty file instead of a path that history does not have. The nodes then erase all the same.
func (c *liveCluster) Purge(p string) (histories.PurgeResult, error) {
	out, err := runDFS("purge", "--yes", "--wait", "0s", c.at(p))
	isUnknown := err != nil && strings.Contains(out, "no regular file")
	if isUnknown {
		c.cluster.write(1, "empty", "")
		out, err = runDFS("purge", "--yes", "--wait", "0s", c.at("empty"))
	}
	hasSpared := strings.Contains(out, "may be incomplete")
	if err != nil && !hasSpared {
		return histories.PurgeResult{}, fmt.Errorf("%w: %s", err, out)
	}
	return histories.PurgeResult{Incomplete: isUnknown || hasSpared}, nil
}

// report runs a command on the root, and decodes its JSON.
func (c *liveCluster) report(out any, args ...string) error {
	return json.Unmarshal([]byte(c.cluster.dfs(append(args, "--json", c.at("."))...)), out)
}

func (c *liveCluster) Erased() (bool, error) {
	type record struct{ Pending []int }
	var records []record
	err := c.report(&records, "purge", "--list")
	return !slices.ContainsFunc(records, func(r record) bool { return len(r.Pending) > 0 }), err
}

func (c *liveCluster) Usage() (histories.Usage, error) {
	var du []history.Space
	var retention struct{ History control.History }
	if err := cmp.Or(c.report(&du, "du", "--summarize"), c.report(&retention, "retention")); err != nil {
		return histories.Usage{}, err
	}
	return histories.Usage{
		Live: du[0].Live, History: du[0].History, Snapshots: du[0].Snapshots,
		Budgeted: retention.History.Bytes, BudgetedSnapshots: retention.History.Snapshots,
	}, nil
}

func (c *liveCluster) Charged(dir string) (int64, error) {
	var quotas []history.Quota
	err := c.report(&quotas, "quota")
	for _, q := range quotas {
		if q.Path == c.at(dir) {
			return int64(q.Bytes), nil
		}
	}
	return 0, cmp.Or(err, error(errs.NotFound))
}
