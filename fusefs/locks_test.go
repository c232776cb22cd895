package fusefs

import (
	"context"
	"encoding/binary"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// lockIn encodes a struct fuse_lk_in that covers the whole file.
func lockIn(fh, owner uint64, typ uint32, flags uint32) []byte {
	b := binary.NativeEndian.AppendUint64(nil, fh)
	b = binary.NativeEndian.AppendUint64(b, owner)
	b = binary.NativeEndian.AppendUint64(b, 0)
	b = binary.NativeEndian.AppendUint64(b, namespace.MaxLockEnd)
	for _, v := range []uint32{typ, 77, flags, 0} {
		b = binary.NativeEndian.AppendUint32(b, v)
	}
	return b
}

// newLockedFile returns a wire with an open file on which another node holds an exclusive lock.
func newLockedFile(t *testing.T) (w *wire, node, fh uint64, theirs namespace.LockOwner) {
	w = newWire(t)
	create := binary.NativeEndian.AppendUint32(nil, unix.O_RDWR)
	create = append(binary.NativeEndian.AppendUint32(create, 0o100644), make([]byte, 8)...)
	status, reply := w.call(opCreate, 1, append(create, "f\x00"...))
	if status != 0 {
		t.Fatal(status)
	}
	node, fh = binary.NativeEndian.Uint64(reply), binary.NativeEndian.Uint64(reply[128:])
	theirs = namespace.LockOwner{Node: vfstest.Other, Incarnation: 3, ID: 1}
	w.store.MustFrom(vfstest.Other, ids.Namespace, namespace.SetLock{
		Ino: ids.Ino(node), Lock: namespace.Lock{Owner: theirs, Exclusive: true, End: namespace.MaxLockEnd, PID: 9},
	}.Encode())
	return w, node, fh, theirs
}

func (w *wire) lockHolders(ino uint64) (holders []namespace.LockOwner) {
	res := w.store.Must(ids.Namespace, namespace.TestLock{
		Ino: ids.Ino(ino), Lock: namespace.Lock{Exclusive: true, End: namespace.MaxLockEnd},
	}.Encode())
	if lock, err := namespace.DecodeLockResult(res.Body); err == nil && !lock.Granted {
		holders = append(holders, lock.Holder.Owner)
	}
	return holders
}

// U10: a remote lock conflicts with local requests. A waiter acquires the lock when it is released,
// unless a signal has interrupted the wait.
func TestLocksOfOtherNodes(t *testing.T) {
	w, node, fh, theirs := newLockedFile(t)
	if status, _ := w.call(opSetlk, node, lockIn(fh, 5, syscall.F_RDLCK, 0)); status != -int32(unix.EAGAIN) {
		t.Fatalf("U10: SETLK: %d", status)
	}
	if status, reply := w.call(opGetlk, node, lockIn(fh, 5, syscall.F_RDLCK, 0)); status != 0 ||
		binary.NativeEndian.Uint32(reply[16:]) != syscall.F_WRLCK || binary.NativeEndian.Uint32(reply[20:]) != 0 {
		t.Fatalf("U10: GETLK: %d %x", status, reply)
	}
	wait := func(signal bool) error {
		cancel, done := make(chan struct{}), make(chan error)
		h := w.f.handles.get(fh)
		want := lockRequest{
			h: h, ino: ids.Ino(node), lock: namespace.Lock{Owner: w.f.locks.lockOwner(5), End: namespace.MaxLockEnd},
		}
		w.f.locks.waiting.Add(1)
		defer w.f.locks.waiting.Add(-1)
		h.n.mutableFile().lockOwners.add(t.Context(), 5, h)
		h.addLockOwner(5)
		go func() { done <- w.f.locks.waitLock(context.Background(), cancel, &want, true) }()
		eventually(t, "the request is queued", func() bool {
			r, _ := w.store.ReadLatest(context.Background(), ids.Namespace)
			return namespace.IsWaiting(r, ids.Ino(node), want.lock.Owner, w.f.locks.tickets.Load())
		})
		if signal {
			close(cancel)
		} else {
			w.store.MustFrom(vfstest.Other, ids.Namespace, namespace.ReleaseNode{Node: vfstest.Other, Incarnation: 3}.Encode())
			w.f.locks.onApply(namespace.ReleaseNode{}.Encode()) // a wire registers no OnApply callback
		}
		return <-done
	}
	if err := wait(true); errs.KindOf(err) != errs.Interrupted {
		t.Fatalf("U10: interrupted wait returned %v", err)
	}
	if holders := w.lockHolders(node); len(holders) != 1 || holders[0] != theirs {
		t.Fatalf("U10: held by %v", holders)
	}
	if err := wait(false); err != nil {
		t.Fatalf("U10: %v", err)
	}
	if holders := w.lockHolders(node); len(holders) != 1 || holders[0].ID != 5 {
		t.Fatalf("U10: held by %v", holders)
	}
	flush := append(binary.NativeEndian.AppendUint64(nil, fh), make([]byte, 8)...)
	if status, _ := w.call(opFlush, node, binary.NativeEndian.AppendUint64(flush, 6)); status != 0 ||
		len(w.lockHolders(node)) != 1 {
		t.Fatalf("U10: FLUSH of another process: %d, held by %v", status, w.lockHolders(node))
	}
	if status, _ := w.call(opFlush, node, binary.NativeEndian.AppendUint64(flush, 5)); status != 0 ||
		len(w.lockHolders(node)) != 0 {
		t.Fatalf("U10: FLUSH: %d, held by %v", status, w.lockHolders(node))
	}
}

// U10: only the conflicting locks of a long-unreachable node are revoked.
func TestLocksOfUnreachableNode(t *testing.T) {
	w, node, fh, theirs := newLockedFile(t)
	other := namespace.Lock{Owner: theirs, Flock: true, Exclusive: true, End: namespace.MaxLockEnd}
	w.store.MustFrom(vfstest.Other, ids.Namespace, namespace.SetLock{Ino: ids.Ino(node), Lock: other}.Encode())
	w.store.OtherSilent.Store(true)
	if status, _ := w.call(opSetlk, node, lockIn(fh, 5, syscall.F_WRLCK, 0)); status != 0 {
		t.Fatalf("U10: SETLK: %d", status)
	}
	if holders := w.lockHolders(node); len(holders) != 1 || holders[0].ID != 5 {
		t.Fatalf("U10: held by %v", holders)
	}
	w.store.OtherSilent.Store(false)
	if status, _ := w.call(opSetlk, node, lockIn(fh, 6, syscall.F_WRLCK, 1)); status != -int32(unix.EAGAIN) {
		t.Fatalf("U10: flock: %d", status)
	}
	w.store.OtherSilent.Store(true)
	if status, _ := w.call(opSetlkw, node, lockIn(fh, 6, syscall.F_WRLCK, 1)); status != 0 {
		t.Fatalf("U10: blocking flock: %d", status)
	}
}

// U10: closing a handle releases its locks, and a new mount releases those of the previous one.
func TestCloseAndRemountReleaseLocks(t *testing.T) {
	w, node, fh, theirs := newLockedFile(t)
	w.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Unlock{
		Ino: ids.Ino(node), Owner: theirs, End: namespace.MaxLockEnd,
	}.Encode())
	if status, _ := w.call(opSetlk, node, lockIn(fh, 5, syscall.F_WRLCK, 0)); status != 0 {
		t.Fatal(status)
	}
	if status, _ := w.call(opSetlk, node, lockIn(fh, 6, syscall.F_WRLCK, 1)); status != 0 {
		t.Fatalf("U10: flock while an fcntl lock is held: %d", status)
	}
	if status, _ := w.call(opSetlk, node, lockIn(fh, 7, syscall.F_WRLCK, 1)); status != -int32(unix.EAGAIN) {
		t.Fatalf("U10: flock: %d", status)
	}
	w.call(opRelease, node, append(binary.NativeEndian.AppendUint64(nil, fh), make([]byte, 16)...))
	if holders := w.lockHolders(node); len(holders) != 0 {
		t.Fatalf("U10: held by %v", holders)
	}
	old := w.f.locks.lockOwner(8)
	w.store.Must(ids.Namespace, namespace.SetLock{
		Ino: ids.Ino(node), Lock: namespace.Lock{Owner: old, Exclusive: true, End: 9},
	}.Encode())
	newFilesystem(context.Background(), w.f.cfg).locks.run(context.Background())
	if holders := w.lockHolders(node); len(holders) != 0 {
		t.Fatalf("U10: held by %v", holders)
	}
}

// U10: a late RELEASE does not drop a lock that the process has since taken through a new handle.
func TestReleaseFreesNoNewLock(t *testing.T) {
	w, node, first, theirs := newLockedFile(t)
	w.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Unlock{
		Ino: ids.Ino(node), Owner: theirs, End: namespace.MaxLockEnd,
	}.Encode())
	lock := func(fh uint64) {
		t.Helper()
		if status, _ := w.call(opSetlk, node, lockIn(fh, 5, syscall.F_WRLCK, 0)); status != 0 {
			t.Fatal(status)
		}
	}
	release := func(fh uint64) {
		w.call(opRelease, node, append(binary.NativeEndian.AppendUint64(nil, fh), make([]byte, 16)...))
	}
	lock(first)
	flush := append(binary.NativeEndian.AppendUint64(nil, first), make([]byte, 8)...)
	if status, _ := w.call(opFlush, node, binary.NativeEndian.AppendUint64(flush, 5)); status != 0 ||
		len(w.lockHolders(node)) != 0 {
		t.Fatalf("U10: FLUSH: %d, held by %v", status, w.lockHolders(node))
	}
	status, reply := w.call(opOpen, node, binary.NativeEndian.AppendUint64(nil, unix.O_RDWR))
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

// U10: an unlock that fails at close, because the process is being killed or a soft mount has no
// quorum, is retried in the background.
func TestUnlockIsRetried(t *testing.T) {
	w, node, fh, theirs := newLockedFile(t)
	w.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Unlock{
		Ino: ids.Ino(node), Owner: theirs, End: namespace.MaxLockEnd,
	}.Encode())
	h := w.f.handles.get(fh)
	killed, kill := context.WithCancel(t.Context())
	kill()
	for name, end := range map[string]func(){
		"killed": func() {
			if err := w.f.locks.onFlush(killed, h, 5); err == nil {
				t.Error("U10: a killed caller waited for the unlock")
			}
		},
		"FLUSH without quorum": func() {
			w.store.NoQuorum.Store(true)
			flush := append(binary.NativeEndian.AppendUint64(nil, fh), make([]byte, 8)...)
			if status, _ := w.call(opFlush, node,
				binary.NativeEndian.AppendUint64(flush, 5)); status != -int32(unix.EIO) {
				t.Errorf("U10: FLUSH: %d", status)
			}
		},
		"RELEASE without quorum": func() {
			w.store.NoQuorum.Store(true)
			w.f.locks.onRelease(h)
		},
	} {
		if status, _ := w.call(opSetlk, node, lockIn(fh, 5, syscall.F_WRLCK, 0)); status != 0 {
			t.Fatalf("U10: SETLK: %d", status)
		}
		end()
		w.store.NoQuorum.Store(false)
		eventually(t, name+": the lock is free", func() bool { return len(w.lockHolders(node)) == 0 })
	}
	w.store.NoQuorum.Store(true)
	h.n.mutableFile().lockOwners.add(t.Context(), 5, h)
	if err := w.f.locks.onFlush(t.Context(), h, 5); err == nil {
		t.Error("U10: unlock succeeded without quorum")
	}
	w.store.NoQuorum.Store(false)
	if status, _ := w.call(opSetlk, node, lockIn(fh, 5, syscall.F_WRLCK, 0)); status != 0 {
		t.Fatalf("U10: SETLK: %d", status)
	}
	eventually(t, "background unlocks finish", func() bool {
		w.f.nodes.mu.Lock()
		defer w.f.nodes.mu.Unlock()
		return h.n.opens == 1
	})
	if holders := w.lockHolders(node); len(holders) != 1 {
		t.Error("U10: a retried unlock dropped a lock that was acquired later")
	}
}

// U10: a process that is killed while waiting does not acquire the lock later, regardless of when
// its file is closed.
func TestKilledWaiterGetsNoLock(t *testing.T) {
	w, node, fh, theirs := newLockedFile(t)
	h := w.f.handles.get(fh)
	killed, kill := context.WithCancel(t.Context())
	want := lockRequest{
		h: h, ino: ids.Ino(node), lock: namespace.Lock{
			Owner: w.f.locks.lockOwner(5), Exclusive: true, End: namespace.MaxLockEnd,
		},
	}
	want.registerOwner(t.Context())
	done := make(chan error)
	go func() { done <- w.f.locks.waitLock(killed, killed.Done(), &want, true) }()
	waits := func() bool {
		r, _ := w.store.ReadLatest(t.Context(), ids.Namespace)
		return namespace.IsWaiting(r, ids.Ino(node), want.lock.Owner, w.f.locks.tickets.Load())
	}
	eventually(t, "the request is queued", waits)
	kill()
	if err := <-done; errs.KindOf(err) != errs.Interrupted {
		t.Fatalf("U10: killed: %v", err)
	}
	eventually(t, "the request leaves the queue", func() bool { return !waits() })
	w.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Unlock{
		Ino: ids.Ino(node), Owner: theirs, End: namespace.MaxLockEnd,
	}.Encode())
	if holders := w.lockHolders(node); len(holders) != 0 {
		t.Errorf("U10: held by %v", holders)
	}
}

// U10: if a soft mount starts without quorum, locking becomes available once quorum returns.
func TestLockStartupIsRetried(t *testing.T) {
	w := newWire(t)
	w.store.NoQuorum.Store(true)
	f := newFilesystem(t.Context(), w.f.cfg)
	go f.locks.run(t.Context())
	eventually(t, "the first attempt is rejected", func() bool { return w.store.Refused.Load() > 0 })
	w.store.NoQuorum.Store(false)
	<-f.locks.ready
}
