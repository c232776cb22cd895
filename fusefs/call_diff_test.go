package fusefs

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/tests/testenv"
)

// changeRandomly makes one change below root, which may fail.
func changeRandomly(rng *rand.Rand, root string) {
	pick := func() string {
		p := root + "/" + []string{"top", "top", "top", "top", "out"}[rng.IntN(5)]
		for {
			p += "/" + string(rune('a'+rng.IntN(3)))
			if info, err := os.Lstat(p); err != nil || !info.IsDir() || rng.IntN(4) == 0 {
				return p
			}
		}
	}
	a, b, text := pick(), pick(), []byte(strings.Repeat("xy"[rng.IntN(2):], 1+rng.IntN(2)))
	switch rng.IntN(21) {
	case 0, 1, 2, 3, 4:
		_ = os.Mkdir(a, 0o755)
	case 5, 6, 7:
		_ = os.WriteFile(a, text, 0o644)
	case 8, 9, 10:
		_ = unix.Rename(a, b)
	case 11:
		_ = unix.Renameat2(unix.AT_FDCWD, a, unix.AT_FDCWD, b, unix.RENAME_EXCHANGE)
	case 12:
		_ = os.Link(a, b)
	case 13:
		_ = os.Symlink("/missing/"+string(text), a)
	case 14:
		_ = os.Remove(a)
	case 15:
		_ = os.RemoveAll(a)
	case 16:
		_ = os.Chmod(a, 0o700|fs.FileMode(rng.IntN(2)))
	case 17:
		_ = os.Lchown(a, rng.IntN(2), 0)
	case 18:
		_ = unix.Lsetxattr(a, "user.a", append(text, '.'), 0)
	case 19:
		_ = unix.Lutimes(a, make([]unix.Timeval, 2))
	case 20:
		_ = os.Truncate(a, int64(rng.IntN(3)))
	}
}

func changeText(c mountcall.Change) string {
	if c.Action == mountcall.Renamed {
		return fmt.Sprintf("renamed %s %s", c.Old.Path, c.New.Path)
	}
	return fmt.Sprintf("%s %s", c.Action, cmp.Or(c.New, c.Old).Path)
}

func changesText(changes []mountcall.Change) string {
	var lines []string
	for _, c := range changes {
		lines = append(lines, changeText(c))
	}
	return strings.Join(lines, "; ")
}

func (m *testMount) diff(t *testing.T, path string, from, to hlc.Timestamp) (mountcall.DiffReply, error) {
	req := mountcall.DiffRequest{Path: path, From: from, To: to}
	return mountcall.Diff.Do(t.Context(), mountcall.Mount{Dir: m.dir}, req)
}

// Diff agrees with Moments, and is the same after garbage collection. tests/cluster compares it with a model.
func TestDiffOfRandomHistories(t *testing.T) {
	m, rng := mount(t), testenv.Rand(t)
	m.sh(t, "mkdir top out")
	var moments []hlc.Timestamp
	for i := range 16 {
		for range 1 + rng.IntN(40) {
			changeRandomly(rng, m.dir)
		}
		moments = append(moments, m.store.Mark())
		if i%2 == 0 {
			m.sh(t, fmt.Sprint("mkdir @snapshots/s", i))
			moments[i] = m.resolveTime(t, fmt.Sprint("s", i))
		}
	}
	betweenSnapshots := func() (all []mountcall.DiffReply) {
		for i := 0; i < len(moments); i += 2 {
			for j := 0; j < len(moments); j += 2 {
				reply, err := m.diff(t, "top", moments[i], moments[j])
				must(t, err)
				all = append(all, reply)
			}
		}
		return all
	}
	diffs := betweenSnapshots()

	// The tree is the same at any time as at the last of its moments.
	req := mountcall.MomentsRequest{Path: "top", After: moments[0]}
	reply, err := mountcall.Moments.Do(t.Context(), mountcall.Mount{Dir: m.dir}, req)
	must(t, err)
	for i, at := range moments {
		last := moments[0]
		if n, _ := slices.BinarySearch(reply.Moments, at+1); n > 0 {
			last = reply.Moments[n-1]
		}
		missed, err := m.diff(t, "top", last, at)
		must(t, err)
		for _, c := range missed.Changes {
			if !slices.Equal(c.Fields, []string{"links"}) {
				t.Errorf("no moment before round %d has %s %v", i, changeText(c), c.Fields)
			}
		}
	}

	m.store.ExpireHistory()
	m.store.GC()
	for i, got := range betweenSnapshots() {
		if !reflect.DeepEqual(got, diffs[i]) {
			t.Errorf("after garbage collection: %s\nbefore: %s", changesText(got.Changes), changesText(diffs[i].Changes))
		}
	}
	if _, err := m.diff(t, "top", moments[1], moments[0]); !errors.Is(err, errs.BeforeBeginning) {
		t.Errorf("diff from an expired moment: %v", err)
	}
}

func (m *testMount) resolveTime(t *testing.T, text string) hlc.Timestamp {
	t.Helper()
	at, err := mountcall.ResolveTime(t.Context(), mountcall.Target{Mount: mountcall.Mount{Dir: m.dir}}, text)
	must(t, err)
	return at
}

// onThreadOf runs fn on a thread that has a user ID and no capabilities, and ends that thread.
func onThreadOf(t *testing.T, uid int, fn func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread()
		_, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, ^uintptr(0), uintptr(uid), ^uintptr(0))
		if errno != 0 {
			t.Error(errno)
			return
		}
		defer unix.RawSyscall(unix.SYS_SETRESUID, ^uintptr(0), 0, ^uintptr(0))
		fn()
	}()
	<-done
}

// HI2: neither command shows a name from a directory that was closed then, or is now.
func TestLogAndDiffPermissions(t *testing.T) {
	m := mount(t)
	m.sh(t, "mkdir open later; mkdir -m 700 earlier closed; mkdir -m 711 blind; touch earlier/secret closed/secret")
	from := m.store.Mark()
	m.sh(t, `touch open/a later/secret blind/secret; rm earlier/secret; mv closed/secret open/b
		chmod 700 later; chmod 755 earlier`)
	to := m.store.Mark()
	onThreadOf(t, 1002, func() {
		reply, err := m.diff(t, ".", from, to)
		const want = "changed earlier; changed later; added open/a; added open/b [blind closed earlier later] <nil>"
		if got := fmt.Sprint(changesText(reply.Changes), " ", reply.Skipped, err); got != want {
			t.Errorf("diff: got %s, want %s", got, want)
		}
		if _, err := m.diff(t, "later", from, to); !errors.Is(err, errs.AccessDenied) {
			t.Errorf("diff of a closed directory: %v", err)
		}
		for _, req := range []mountcall.LogRequest{
			{Path: "."}, {Path: ".", Deleted: true}, {Path: "open/b"}, {Path: "earlier/secret"}, {Path: "later/secret"},
		} {
			if got := m.logText(t, req); strings.Contains(got, "added "+req.Path) != (req.Path == "open/b") ||
				strings.Contains(got, "secret") {
				t.Errorf("log %+v: %s", req, got)
			}
		}
		if got := m.logText(t, mountcall.LogRequest{Path: "blind/secret"}); got != "added blind/secret 0" {
			t.Errorf("log of a file whose name the caller knows: %s", got)
		}
	})
}

func TestDiffSkipsThinnedFiles(t *testing.T) {
	m := mount(t)
	m.sh(t, "echo 1 >busy; echo 1 >calm")
	from := m.store.Mark()
	m.sh(t, "echo 2 >busy; echo 2 >calm")
	to := m.store.Mark()
	m.store.Trim("busy", to)
	reply, err := m.diff(t, ".", from, to)
	if got := fmt.Sprint(changesText(reply.Changes), reply.Expired, err); got != "modified calm[busy] <nil>" {
		t.Error(got)
	}
}
