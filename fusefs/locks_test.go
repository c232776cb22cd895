package fusefs

import (
	"context"
	"encoding/binary"
	"fmt"
	"syscall"
	"testing"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
)

// lockIn encodes a struct fuse_lk_in that covers the whole file.
func lockIn(fh, owner uint64, typ uint32, flags uint32) []byte {
	b := binary.NativeEndian.AppendUint64(nil, fh)
	b = binary.NativeEndian.AppendUint64(b, owner)
	b = binary.NativeEndian.AppendUint64(b, 0)
	b = binary.NativeEndian.AppendUint64(b, locks.MaxEnd)
	for _, v := range []uint32{typ, 77, flags, 0} {
		b = binary.NativeEndian.AppendUint32(b, v)
	}
	return b
}

// newLockedFile returns a wire with an open file on which another node holds an exclusive lock.
func newLockedFile(t *testing.T) (w *wire, node, fh uint64, theirs locks.Owner) {
	w = newWire(t)
	create := binary.NativeEndian.AppendUint32(nil, unix.O_RDWR)
	create = append(binary.NativeEndian.AppendUint32(create, 0o100644), make([]byte, 8)...)
	status, reply := w.call(conn.OpCreate, 1, append(create, "f\x00"...))
	if status != 0 {
		t.Fatal(status)
	}
	node, fh = binary.NativeEndian.Uint64(reply), binary.NativeEndian.Uint64(reply[128:])
	theirs = locks.Owner{Node: vfstest.Other, Incarnation: 3, ID: 1}
	w.store.MustFrom(vfstest.Other, ids.Namespace, locks.SetLock{
		Ino: ids.Ino(node), Lock: locks.Lock{Owner: theirs, Exclusive: true, End: locks.MaxEnd, PID: 9},
	}.Encode())
	return w, node, fh, theirs
}

func (w *wire) lockHolders(ino uint64) (holders []locks.Owner) {
	res := w.store.Must(ids.Namespace, locks.TestLock{
		Ino: ids.Ino(ino), Lock: locks.Lock{Exclusive: true, End: locks.MaxEnd},
	}.Encode())
	if lock, err := locks.DecodeResult(res.Body); err == nil && !lock.Granted {
		holders = append(holders, lock.Holder.Owner)
	}
	return holders
}

// U10: a remote lock conflicts with local requests. A waiter acquires the lock when it is released,
// unless a signal has interrupted the wait.
func TestLocksOfOtherNodes(t *testing.T) {
	w, node, fh, theirs := newLockedFile(t)
	if status, _ := w.call(conn.OpSetlk, node, lockIn(fh, 5, syscall.F_RDLCK, 0)); status != -int32(unix.EAGAIN) {
		t.Fatalf("U10: SETLK: %d", status)
	}
	if status, reply := w.call(conn.OpGetlk, node, lockIn(fh, 5, syscall.F_RDLCK, 0)); status != 0 ||
		binary.NativeEndian.Uint32(reply[16:]) != syscall.F_WRLCK || binary.NativeEndian.Uint32(reply[20:]) != 0 {
		t.Fatalf("U10: GETLK: %d %x", status, reply)
	}
	w.f.subscribe()
	wait := func(signal bool) fuse.Status {
		cancel, done := make(chan struct{}), make(chan fuse.Status)
		in := fuse.LkIn{Fh: fh, Owner: 5, Lk: fuse.FileLock{Typ: syscall.F_RDLCK, End: locks.MaxEnd}}
		ticket := w.f.fs.Save().Tickets + 1
		go func() { done <- w.f.SetLkw(cancel, &in) }()
		eventually(t, "the request is queued", func() bool {
			owner := locks.Owner{Node: vfstest.Self, Incarnation: 1, ID: 5}
			return locks.IsWaiting(w.store.Rows(ids.Namespace), ids.Ino(node), owner, ticket)
		})
		if signal {
			close(cancel)
		} else {
			w.store.MustFrom(vfstest.Other, ids.Namespace,
				locks.ReleaseNode{Node: vfstest.Other, Incarnation: 3}.Encode())
		}
		return <-done
	}
	if status := wait(true); status != fuse.EINTR {
		t.Fatalf("U10: interrupted wait returned %v", status)
	}
	if holders := w.lockHolders(node); len(holders) != 1 || holders[0] != theirs {
		t.Fatalf("U10: held by %v", holders)
	}
	if status := wait(false); !status.Ok() {
		t.Fatalf("U10: %v", status)
	}
	if holders := w.lockHolders(node); len(holders) != 1 || holders[0].ID != 5 {
		t.Fatalf("U10: held by %v", holders)
	}
	flush := append(binary.NativeEndian.AppendUint64(nil, fh), make([]byte, 8)...)
	if status, _ := w.call(conn.OpFlush, node, binary.NativeEndian.AppendUint64(flush, 6)); status != 0 ||
		len(w.lockHolders(node)) != 1 {
		t.Fatalf("U10: FLUSH of another process: %d, held by %v", status, w.lockHolders(node))
	}
	if status, _ := w.call(conn.OpFlush, node, binary.NativeEndian.AppendUint64(flush, 5)); status != 0 ||
		len(w.lockHolders(node)) != 0 {
		t.Fatalf("U10: FLUSH: %d, held by %v", status, w.lockHolders(node))
	}
}

// U10: only the conflicting locks of a long-unreachable node are revoked.
func TestLocksOfUnreachableNode(t *testing.T) {
	w, node, fh, theirs := newLockedFile(t)
	other := locks.Lock{Owner: theirs, Flock: true, Exclusive: true, End: locks.MaxEnd}
	w.store.MustFrom(vfstest.Other, ids.Namespace, locks.SetLock{Ino: ids.Ino(node), Lock: other}.Encode())
	w.store.OtherSilent.Store(true)
	if status, _ := w.call(conn.OpSetlk, node, lockIn(fh, 5, syscall.F_WRLCK, 0)); status != 0 {
		t.Fatalf("U10: SETLK: %d", status)
	}
	if holders := w.lockHolders(node); len(holders) != 1 || holders[0].ID != 5 {
		t.Fatalf("U10: held by %v", holders)
	}
	w.store.OtherSilent.Store(false)
	if status, _ := w.call(conn.OpSetlk, node, lockIn(fh, 6, syscall.F_WRLCK, 1)); status != -int32(unix.EAGAIN) {
		t.Fatalf("U10: flock: %d", status)
	}
	w.store.OtherSilent.Store(true)
	if status, _ := w.call(conn.OpSetlkw, node, lockIn(fh, 6, syscall.F_WRLCK, 1)); status != 0 {
		t.Fatalf("U10: blocking flock: %d", status)
	}
}

// U10: closing a handle releases its locks, and a new mount releases those of the previous one.
func TestCloseAndRemountReleaseLocks(t *testing.T) {
	w, node, fh, theirs := newLockedFile(t)
	w.store.MustFrom(vfstest.Other, ids.Namespace, locks.Unlock{
		Ino: ids.Ino(node), Owner: theirs, End: locks.MaxEnd,
	}.Encode())
	if status, _ := w.call(conn.OpSetlk, node, lockIn(fh, 5, syscall.F_WRLCK, 0)); status != 0 {
		t.Fatal(status)
	}
	if status, _ := w.call(conn.OpSetlk, node, lockIn(fh, 6, syscall.F_WRLCK, 1)); status != 0 {
		t.Fatalf("U10: flock while an fcntl lock is held: %d", status)
	}
	if status, _ := w.call(conn.OpSetlk, node, lockIn(fh, 7, syscall.F_WRLCK, 1)); status != -int32(unix.EAGAIN) {
		t.Fatalf("U10: flock: %d", status)
	}
	w.call(conn.OpRelease, node, append(binary.NativeEndian.AppendUint64(nil, fh), make([]byte, 16)...))
	if holders := w.lockHolders(node); len(holders) != 0 {
		t.Fatalf("U10: held by %v", holders)
	}
	old := locks.Owner{Node: vfstest.Self, Incarnation: 1, ID: 8}
	w.store.Must(ids.Namespace, locks.SetLock{
		Ino: ids.Ino(node), Lock: locks.Lock{Owner: old, Exclusive: true, End: 9},
	}.Encode())
	newUnmounted(context.Background(), w.f.cfg).fs.Start(context.Background())
	if holders := w.lockHolders(node); len(holders) != 0 {
		t.Fatalf("U10: held by %v", holders)
	}
}

// U10: a late RELEASE does not drop a lock that the process has since taken through a new handle.
func TestReleaseFreesNoNewLock(t *testing.T) {
	w, node, first, theirs := newLockedFile(t)
	w.store.MustFrom(vfstest.Other, ids.Namespace, locks.Unlock{
		Ino: ids.Ino(node), Owner: theirs, End: locks.MaxEnd,
	}.Encode())
	lock := func(fh uint64) {
		t.Helper()
		if status, _ := w.call(conn.OpSetlk, node, lockIn(fh, 5, syscall.F_WRLCK, 0)); status != 0 {
			t.Fatal(status)
		}
	}
	release := func(fh uint64) {
		w.call(conn.OpRelease, node, append(binary.NativeEndian.AppendUint64(nil, fh), make([]byte, 16)...))
	}
	lock(first)
	flush := append(binary.NativeEndian.AppendUint64(nil, first), make([]byte, 8)...)
	if status, _ := w.call(conn.OpFlush, node, binary.NativeEndian.AppendUint64(flush, 5)); status != 0 ||
		len(w.lockHolders(node)) != 0 {
		t.Fatalf("U10: FLUSH: %d, held by %v", status, w.lockHolders(node))
	}
	status, reply := w.call(conn.OpOpen, node, binary.NativeEndian.AppendUint64(nil, unix.O_RDWR))
	if status != 0 {
		t.Fatal(status)
	}
	second := binary.NativeEndian.Uint64(reply)
	lock(second)
	release(first)
	if len(w.lockHolders(node)) != 1 {
		t.Fatal("U10: RELEASE of the old handle dropped the new lock")
	}
	release(second)
	if holders := w.lockHolders(node); len(holders) != 0 {
		t.Fatalf("U10: held by %v", holders)
	}
}

// U10: a RELEASE counts although the kernel still holds it back behind those of many other files.
func TestLockEndsBehindManyReleases(t *testing.T) { mount(t).client(t, "^TestClientManyReleases$") }

func TestClientManyReleases(t *testing.T) {
	if clientDir == "" {
		t.Skip("runs in a child process")
	}
	open := func(i int) int { // read-only, so that close(2) sends no FLUSH
		fd, err := unix.Open(fmt.Sprint(clientDir, "/", i), unix.O_RDONLY|unix.O_CREAT, 0o644)
		must(t, err)
		return fd
	}
	held := make([]int, 6*conn.MaxBackground)
	other := open(len(held) - 1)
	defer unix.Close(other)
	for i := range held {
		held[i] = open(i)
		must(t, unix.Flock(held[i], unix.LOCK_EX))
	}
	for _, fd := range held {
		must(t, unix.Close(fd))
	}
	must(t, unix.Flock(other, unix.LOCK_EX|unix.LOCK_NB))
}
