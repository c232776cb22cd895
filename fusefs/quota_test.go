package fusefs

import (
	"context"
	"encoding/binary"
	"os"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// newQuotaFile returns a wire with a quota of limit bytes on the root, and an open file of used
// bytes.
func newQuotaFile(t *testing.T, limit, used int) (w *wire, node, fh uint64) {
	w = newWire(t)
	w.store.Must(ids.Namespace, namespace.SetQuota{
		Dir: ids.RootIno, Limits: namespace.Limits{Bytes: uint64(limit)},
	}.Encode())
	create := binary.NativeEndian.AppendUint32(nil, unix.O_RDWR|unix.O_APPEND)
	create = append(binary.NativeEndian.AppendUint32(create, 0o100644), make([]byte, 8)...)
	status, reply := w.call(opCreate, 1, append(create, "f\x00"...))
	if status != 0 {
		t.Fatal(status)
	}
	node, fh = binary.NativeEndian.Uint64(reply), binary.NativeEndian.Uint64(reply[128:])
	ino := ids.Ino(node)
	w.store.Must(w.store.DataShard(ino), contents.Write{
		Ino: ino, Quota: ids.Quota(w.f.nodes.find(node).quota.Load()),
	}.Encode(), make([]byte, used))
	return w, node, fh
}

// An append is charged in full whatever its offset, because the kernel's file size may be stale.
func TestAppendIsCharged(t *testing.T) {
	w, node, fh := newQuotaFile(t, 100, 90)
	write := func(off uint64, flags uint32) int32 {
		b := binary.NativeEndian.AppendUint64(nil, fh)
		b = binary.NativeEndian.AppendUint64(b, off)
		b = append(binary.NativeEndian.AppendUint32(b, 20), make([]byte, 12)...)
		b = binary.NativeEndian.AppendUint32(b, flags)
		status, _ := w.call(opWrite, node, append(b, make([]byte, 4+20)...))
		return status
	}
	if status := write(0, unix.O_RDWR); status != 0 {
		t.Errorf("overwrite: status %d, want success", status)
	}
	if status := write(0, unix.O_RDWR|unix.O_APPEND); status != -int32(unix.EDQUOT) {
		t.Errorf("appending 20 bytes to 90 of 100: %d", status)
	}
}

// A non-fatal signal does not interrupt the wait for deleted files to free quota.
func TestSignalDuringQuotaWait(t *testing.T) {
	w, node, fh := newQuotaFile(t, 100, 100)
	w.call(opRelease, node, append(binary.NativeEndian.AppendUint64(nil, fh), make([]byte, 16)...))
	id := ids.Quota(w.f.nodes.find(node).quota.Load())
	w.store.Must(ids.Namespace, namespace.Unlink{Parent: ids.RootIno, Name: "f"}.Encode())
	signal := make(chan struct{})
	close(signal)
	ctx := w.f.caller(signal, &fuse.InHeader{Caller: fuse.Caller{Pid: uint32(os.Getpid())}})
	defer ctx.End()
	looks := 0
	if freed, err := w.f.quotas.awaitReclaim(ctx, id, func() bool { looks++; return looks == 2 }); !freed {
		t.Errorf("gave up before the quota was freed: %v", err)
	}
}

// Writes in flight count against the quota. The pieces of one asynchronous write all arrive before
// any of them is applied.
func TestWritesInFlightAreCharged(t *testing.T) {
	const piece = 128 << 10
	for _, fit := range []int{2, 32} { // too small and large enough for a local share of the quota
		w, node, _ := newQuotaFile(t, fit*piece, 0)
		n := w.f.nodes.find(node)
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		w.store.Hold(true)
		admitted := 0
		var next func() error
		next = func() error {
			return w.f.quotas.checkQuota(ctx, n, piece, 0, 0, func() error {
				admitted++
				if admitted > fit {
					return nil
				}
				return next()
			})
		}
		if err := next(); err == nil || admitted == 0 {
			t.Errorf("%d pieces were admitted where %d fit: %v", admitted, fit, err)
		}
		cancel()
		w.store.Hold(false)
	}
}
