package fusefs

import (
	"encoding/binary"
	"strings"
	"syscall"

	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// canServeInline reports whether a request can be served without waiting for the delivery of
// operations or pending writes. The reader serves such a request without giving up its slot (U6).
func (f *filesystem) canServeInline(h header, request []byte) bool {
	contents := true // the request reads the file's data shard
	switch h.opcode {
	case opForget, opBatchForget, opInterrupt, opInit, opPoll, opDestroy:
		return true
	case opLookup:
		// Time travel lookups may block.
		if len(request) <= inHeaderSize || request[inHeaderSize] == '@' {
			return false
		}
	case opReadlink, opGetxattr, opListxattr, opOpendir, opReaddir, opReleasedir:
		contents = false
	case opGetattr, opStatx, opRead, opLseek:
	case opReaddirplus:
		if f.cfg.Cache > 0 { // the reply then has attributes of files, which may have pending writes
			return false
		}
		contents = false
	case opOpen:
		if len(request) < inHeaderSize+4 || f.openSubmits(binary.NativeEndian.Uint32(request[inHeaderSize:])) {
			return false
		}
	case opRelease, opFlush:
		if !f.isCleanHandle(request) {
			return false
		}
	default:
		return false
	}
	if contents && h.opcode != opRead && f.pages.appends.Load() > 0 {
		return false // attribute requests may have to wait for the append
	}
	n := f.nodes.find(h.node)
	if n == nil || !n.live() || contents && !n.file().writes.idle() || !f.stateReady(h, request, n.ino, contents) {
		return false
	}
	if h.opcode == opGetattr || h.opcode == opStatx {
		// A stale file needs an invalidation first. Check that last, when every change that
		// CanReadLatest covers has been marked.
		return !f.pages.isStale(n)
	}
	return true
}

// openSubmits reports whether an OPEN with these flags submits an operation that may have to wait.
func (f *filesystem) openSubmits(flags uint32) bool {
	return flags&syscall.O_TRUNC != 0 || flags&openForExec != 0 && !f.store.Local()
}

// stateReady reports whether the subgroups that a request reads are local and have no operations in
// flight.
func (f *filesystem) stateReady(h header, request []byte, ino ids.Ino, contents bool) bool {
	if h.opcode == opRelease || h.opcode == opFlush || f.store.CanReadLatest() {
		return true
	}
	if !f.store.CanReadLatest(ids.Namespace) {
		return false
	}
	if h.opcode == opLookup { // the reply includes the target's attributes
		name := string(request[inHeaderSize : len(request)-1])
		found, _, err := namespace.Lookup(f.store.Applied(ids.Namespace), ino, name)
		if err != nil {
			return !strings.Contains(name, "@") && name != "." && name != ".."
		}
		ino = found
	}
	if !contents || f.store.CanReadLatest(f.store.DataShard(ino)) {
		return true
	}
	inode, err := namespace.Stat(f.store.Applied(ids.Namespace), ino)
	return err == nil && inode.Type() != namespace.Regular
}

// isCleanHandle reports whether the handle of a FLUSH or RELEASE has no open write run and its file
// has no local lock owners.
func (f *filesystem) isCleanHandle(request []byte) bool {
	if len(request) < inHeaderSize+8 {
		return false
	}
	h := f.handles.get(binary.NativeEndian.Uint64(request[inHeaderSize:]))
	return h != nil && h.progress() == runNone && h.n.file().lockOwners.count.Load() == 0
}
