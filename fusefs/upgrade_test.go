package fusefs

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/fusefs/internal/kcache"
	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/history"
	"dfs/internal/fs/orphans"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/mountpoint"
	"dfs/tests/testenv"
)

// upgrade hands the mount over to a new Server.
func (m *testMount) upgrade(t testing.TB) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	must(t, m.Pause(ctx))
	h, err := m.HandOver(HandoverFormat)
	must(t, err)
	next, err := TakeOver(m.cfg, h)
	must(t, err)
	m.Server = next
}

// abortUpgrade starts an upgrade and abandons it: either Pause times out, or the mount resumes.
func (m *testMount) abortUpgrade(t testing.TB, timeout time.Duration) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	if m.Pause(ctx) == nil {
		m.Resume()
	}
}

// upgradeDuring alternates completed and aborted upgrades while the client tests that match pattern
// run.
func (m *testMount) upgradeDuring(t *testing.T, pattern string) {
	t.Helper()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		m.client(t, pattern)
	}()
	times := 0
	for tick := time.NewTicker(100 * time.Millisecond); ; times++ {
		select {
		case <-ended:
			tick.Stop()
			t.Logf("%d upgrades", times)
			return
		case <-tick.C:
			m.upgrade(t)
			m.abortUpgrade(t, time.Duration(times%10)*time.Millisecond)
		}
	}
}

// U19: a live upgrade is transparent to applications.
func TestLiveUpgrade(t *testing.T) {
	t.Run("files", func(t *testing.T) { mount(t).upgradeDuring(t, "^TestClientFilesSurviveUpgrade$") })
	t.Run("locks", func(t *testing.T) { mount(t).upgradeDuring(t, "^TestClientLocksSurviveUpgrade$") })
	t.Run("posix", func(t *testing.T) { mount(t).upgradeDuring(t, "^TestClientPosix$") })
	t.Run("posix with a cache", func(t *testing.T) {
		mount(t, func(c *Config) { c.Cache = time.Minute }).upgradeDuring(t, "^TestClientPosix$")
	})
	t.Run("mappings", func(t *testing.T) { mount(t).upgradeDuring(t, "^TestClientAppendsWithMapping$") })
	t.Run("appends", func(t *testing.T) { mount(t).upgradeDuring(t, "^TestClientAppendInPieces$") })
}

// sampleUpgradeState returns a state with every kind of entry.
func sampleUpgradeState() upgradeState {
	past := &savedKey{
		Kind: history.Historical, At: 5, Parent: 2, Name: "not UTF-8: \xff",
		Tree: history.Tree{LiveDir: 1, Route: "x@t=s", Top: 7, SnapshotOf: 1},
	}
	return upgradeState{
		Mount: mountpoint.Mount{Path: "/m", Type: mountpoint.Type, Source: "s", ID: "9"},
		Conn:  conn.Saved{Handshake: conn.Handshake{Request: []byte{1}, Reply: []byte{2}}, Requests: [][]byte{{3, 4}}},
		FS:    vfs.Saved{Tickets: 11, Orphans: orphans.Saved{Before: 10, Kept: []ids.Ino{12}}},
		Cache: kcache.Saved{
			Stale: []ids.Ino{9},
			Names: []kcache.SavedName{{Name: kcache.Name{Dir: 1, Name: "is"}, Moved: true}},
		},
		Pins: history.SavedPins{Resolutions: []history.SavedResolution{{
			Process: 4, Dir: 1, Name: "@t=-" + strings.Repeat("0", 4000) + "1s",
			Requested: 1, At: 2, Since: 3, Until: 4,
		}}},
		NextNode: historicalBit + 2,
		Nodes: []savedNode{
			{ID: 1, Ino: 1, Lookups: 1, Newest: true},
			{ID: 8, Ino: 8, Lookups: 1, Dentry: &kcache.Dentry{Parent: 1, Name: "was"}},
			{ID: 8 + 1<<inoBits, Ino: 8, Lookups: 2, Dentry: &kcache.Dentry{Parent: 1, Name: "is"}, Newest: true},
			{ID: 9, Ino: 9, Newest: true, MinSize: 100, Generation: 5,
				File: &vfs.SavedFile{Quota: 3, WasLocked: true, Failures: 3, Reported: 2, LastError: errs.NoSpace}},
			{ID: historicalBit + 1, Ino: 7, Past: past, Lookups: 1, Newest: true},
		},
		NextHandle: 5,
		Handles: []savedHandle{
			{Number: 1, Node: 9, Cached: &kcache.SavedHandle{Maps: true}, File: vfs.SavedHandle{
				Flags: unix.O_RDWR, LockIno: 9, Failed: errs.NoSpace, ErrorsSeen: 2, Run: 2,
				LockOwners: []uint64{77}, Latest: []uint64{77}, Lost: true,
			}},
			{Number: 2, Node: 8, Dir: &savedStream{Dots: [2]uint64{8, 1}}},
			{Number: 4, Node: historicalBit + 1},
		},
	}
}

// U19: nothing is lost when the state is encoded, restored and saved again.
func TestUpgradeStateRoundTrip(t *testing.T) {
	want := sampleUpgradeState()
	want.Epoch = 2
	want.Pruned = true
	want.Handles[0].File.GapFrom, want.Handles[0].File.GapTo = 5, 10
	want.Handles[0].Cached.Size = &kcache.SavedSize{Least: 100, Likely: 101, Most: 102}
	want.Orphans = map[nodeID]bool{77: true}
	c, err := decodeUpgradeState(want.encode(HandoverFormat))
	if err != nil || !reflect.DeepEqual(c, want) {
		t.Fatalf("decoded %+v, %v", c, err)
	}
	f := newWire(t, cached).f
	next := newUnmounted(t.Context(), f.cfg)
	must(t, next.restore(&c))
	got := next.save()
	got.Mount, got.Conn = want.Mount, want.Conn
	got.Pins.Pins = nil // they follow from the handles
	slices.SortFunc(got.Handles, func(a, b savedHandle) int { return cmp.Compare(a.Number, b.Number) })
	for _, nodes := range [][]savedNode{got.Nodes, want.Nodes} {
		slices.SortFunc(nodes, func(a, b savedNode) int { return cmp.Compare(a.ID, b.ID) })
	}
	if !reflect.DeepEqual(*got, want) {
		t.Errorf("saved %+v\nwant %+v", *got, want)
	}
}

// U19: upgrade state survives a round trip through encoding, restoring and saving. Invalid input is
// rejected without a panic.
func FuzzUpgradeState(f *testing.F) {
	sample := sampleUpgradeState()
	if _, err := decodeUpgradeState(sample.encode(HandoverFormat)); err != nil {
		f.Fatalf("U19: %v", err)
	}
	f.Add(sample.encode(HandoverFormat))
	f.Add([]byte{HandoverFormat})
	store := vfstest.NewStore(f)
	f.Fuzz(func(t *testing.T, b []byte) {
		c, err := decodeUpgradeState(b)
		if err != nil {
			return
		}
		if again, err := decodeUpgradeState(c.encode(HandoverFormat)); err != nil || !reflect.DeepEqual(again, c) {
			t.Fatalf("%+v, decoded again %+v, %v", c, again, err)
		}
		next := newUnmounted(t.Context(), Config{Store: store}.withDefaults())
		if next.restore(&c) != nil {
			return
		}
		saved := next.save()
		if len(saved.Nodes) != len(c.Nodes) || len(saved.Handles) != len(c.Handles) {
			t.Fatalf("U19: restored %d nodes and %d handles, saved %d and %d", len(c.Nodes), len(c.Handles),
				len(saved.Nodes), len(saved.Handles))
		}
	})
}

// A new Server inherits the INIT negotiation, so the reply must not change. If this test fails,
// increment HandoverFormat.
func TestHandoverFormat(t *testing.T) {
	if !proc.SeesAllThreads() {
		testenv.Unavailable(t, "the reply differs outside of the initial PID namespace")
	}
	w := newWire(t)
	all := binary.NativeEndian.AppendUint32(nil, 7)
	for _, v := range []uint32{45, 1 << 20, math.MaxUint32, math.MaxUint32} {
		all = binary.NativeEndian.AppendUint32(all, v)
	}
	_, reply := w.call(conn.OpInit, 0, append(all, make([]byte, 44)...))
	const agreed = "11: 070000001c000000000010007ff45470800060000000100000000000000100001009000001" +
		"000000000000000000000000000000000000000000000000000000"
	if got := fmt.Sprintf("%d: %x", HandoverFormat, reply); got != agreed {
		t.Errorf("U19: INIT reply = %q, want %q", got, agreed)
	}
}

func TestClientFilesSurviveUpgrade(t *testing.T) {
	if clientDir == "" {
		t.Skip("runs in a child process")
	}
	must(t, os.Chdir(clientDir))
	must(t, os.Mkdir("d", 0o755))
	const entries = 1000
	for i := range entries {
		write(t, fmt.Sprintf("d/file-%04d", i), "")
	}
	must(t, os.Chdir("d"))
	f, err := os.Create("gone")
	must(t, err)
	must(t, os.Remove("gone"))
	dir, err := os.Open(".")
	must(t, err)
	var listed []string
	var wrote bytes.Buffer
	for i := 0; ; i++ {
		line := fmt.Sprintf("%09d\n", i)
		wrote.WriteString(line)
		_, err := f.WriteString(line)
		must(t, err)
		names, err := dir.Readdirnames(5)
		listed = append(listed, names...)
		if err != nil {
			break
		}
		write(t, fmt.Sprint("late-", i), "")
	}
	// POSIX leaves open whether a listing has the names that were added after it began.
	listed = slices.DeleteFunc(listed, func(name string) bool { return strings.HasPrefix(name, "late-") })
	slices.Sort(listed)
	if len(listed) != entries || len(slices.Compact(listed)) != entries {
		t.Errorf("U3: %d names of %d are listed", len(listed), entries)
	}
	got := make([]byte, wrote.Len()+1)
	n, _ := f.ReadAt(got, 0)
	if !bytes.Equal(got[:n], wrote.Bytes()) {
		t.Errorf("unlinked open file has %d bytes, want %d", n, wrote.Len())
	}
	if dir, err := unix.Getwd(); err != nil || dir != filepath.Join(clientDir, "d") {
		t.Errorf("the working directory is %q, %v", dir, err)
	}
	must(t, errors.Join(f.Close(), dir.Close()))
}

func TestClientLocksSurviveUpgrade(t *testing.T) {
	if clientDir == "" {
		t.Skip("runs in a child process")
	}
	path := filepath.Join(clientDir, "f")
	write(t, path, "")
	var files [3]*os.File
	for i := range files {
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		must(t, err)
		defer f.Close()
		files[i] = f
	}
	lock := func(f *os.File, typ int16, how int) error {
		return unix.FcntlFlock(f.Fd(), how, &unix.Flock_t{Type: typ})
	}
	must(t, unix.Flock(int(files[2].Fd()), unix.LOCK_EX))
	for round := range 60 {
		has, waits := files[round%2], files[(round+1)%2]
		if round == 0 {
			must(t, lock(has, unix.F_WRLCK, unix.F_OFD_SETLK))
		}
		had := make(chan error)
		go func() { had <- lock(waits, unix.F_WRLCK, unix.F_OFD_SETLKW) }()
		look := time.NewTimer(20 * time.Millisecond)
		select {
		case err := <-had:
			t.Fatalf("U10: round %d: conflicting lock request did not block: %v", round, err)
		case <-look.C:
		}
		if err := unix.Flock(int(has.Fd()), unix.LOCK_EX|unix.LOCK_NB); err != unix.EWOULDBLOCK {
			t.Fatalf("U10: round %d: conflicting flock: %v, want EWOULDBLOCK", round, err)
		}
		must(t, lock(has, unix.F_UNLCK, unix.F_OFD_SETLK))
		must(t, <-had)
	}
}

// U19: if requests in flight do not finish, Pause fails and the old Server keeps serving.
func TestPauseTimeout(t *testing.T) {
	m := mount(t)
	write(t, filepath.Join(m.dir, "f"), "text")
	m.store.ReplicasDown.Store(true)
	reader := exec.Command("cat", filepath.Join(m.dir, "f"))
	must(t, reader.Start())
	defer reader.Wait()
	defer reader.Process.Kill()
	eventually(t, "the read blocks", func() bool { return m.store.BlockedReads.Load() > 0 })
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if err := m.Pause(ctx); errs.KindOf(err) != errs.Unavailable {
		t.Errorf("U19: %v", err)
	}
	m.sh(t, "echo new >g; ls -l")
	m.store.ReplicasDown.Store(false)
}

// Aborting the mount is safe during Pause and Resume.
func TestAbortDuringPause(t *testing.T) {
	rng := testenv.Rand(t)
	for range 25 {
		m := mount(t)
		ended := inBackground(func() {
			time.Sleep(time.Duration(rng.IntN(3000)) * time.Microsecond)
			if err := mountpoint.Abort(m.dir); err != nil {
				t.Error(err)
			}
		})
		for m.Pause(t.Context()) == nil {
			m.Resume()
		}
		<-ended
		_ = m.Wait()
	}
}
