package fusefs

import (
	"context"
	"encoding/binary"
	"os"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/ids"
	"dfs/internal/objects"
	"dfs/namespace"
)

// limited is a wire whose root has a quota, and an open file in it with so many bytes.
func limited(t *testing.T, limit, used int) (w *wire, node, fh uint64) {
	w = newWire(t)
	w.store.must(ids.Namespace, namespace.SetQuota{Dir: ids.RootIno, Limits: namespace.Limits{Bytes: uint64(limit)}}.Encode())
	create := binary.NativeEndian.AppendUint32(nil, unix.O_RDWR|unix.O_APPEND)
	create = append(binary.NativeEndian.AppendUint32(create, 0o100644), make([]byte, 8)...)
	status, reply := w.call(opCreate, 1, append(create, "f\x00"...))
	if status != 0 {
		t.Fatal(status)
	}
	node, fh = binary.NativeEndian.Uint64(reply), binary.NativeEndian.Uint64(reply[128:])
	ino := ids.Ino(node)
	w.store.must(w.store.DataShard(ino), objects.Write{Ino: ino, Quota: ids.Quota(w.f.nodes.find(node).quota.Load())}.Encode(), make([]byte, used))
	return w, node, fh
}

// What is appended is new, wherever the kernel takes the end of the file to be: another node may have appended before.
func TestAppendIsCharged(t *testing.T) {
	w, node, fh := limited(t, 100, 90)
	write := func(off uint64, flags uint32) int32 {
		b := binary.NativeEndian.AppendUint64(nil, fh)
		b = binary.NativeEndian.AppendUint64(b, off)
		b = append(binary.NativeEndian.AppendUint32(b, 20), make([]byte, 12)...)
		b = binary.NativeEndian.AppendUint32(b, flags)
		status, _ := w.call(opWrite, node, append(b, make([]byte, 4+20)...))
		return status
	}
	if status := write(0, unix.O_RDWR); status != 0 {
		t.Errorf("overwriting takes no room: %d", status)
	}
	if status := write(0, unix.O_RDWR|unix.O_APPEND); status != -int32(unix.EDQUOT) {
		t.Errorf("appending 20 bytes to 90 of 100: %d", status)
	}
}

// A signal that does not kill the caller does not end the wait for the room of removed files.
func TestSignalWhileRoomIsAwaited(t *testing.T) {
	w, node, fh := limited(t, 100, 100)
	w.call(opRelease, node, append(binary.NativeEndian.AppendUint64(nil, fh), make([]byte, 16)...))
	id := ids.Quota(w.f.nodes.find(node).quota.Load())
	w.store.must(ids.Namespace, namespace.Unlink{Parent: ids.RootIno, Name: "f"}.Encode())
	signal := make(chan struct{})
	close(signal)
	ctx := w.f.caller(signal, &fuse.InHeader{Caller: fuse.Caller{Pid: uint32(os.Getpid())}})
	defer ctx.end()
	looks := 0
	if !w.f.quotas.awaitReclaim(ctx, id, func() bool { looks++; return looks == 2 }) {
		t.Error("there is no room though there would be")
	}
}

// The pieces of one asynchronous write arrive together, before any of them is counted.
func TestWritesInFlightAreCharged(t *testing.T) {
	const piece = 128 << 10
	for _, fit := range []int{2, 32} { // without and with a share
		w, node, _ := limited(t, fit*piece, 0)
		n := w.f.nodes.find(node)
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		w.store.hold(true)
		admitted := 0
		var next func() error
		next = func() error {
			return w.f.quotas.checkQuota(ctx, n, piece, 0, 0, func() error {
				if admitted++; admitted > fit {
					return nil
				}
				return next()
			})
		}
		if err := next(); err == nil || admitted == 0 {
			t.Errorf("%d pieces were admitted where %d fit: %v", admitted, fit, err)
		}
		cancel()
		w.store.hold(false)
	}
}
