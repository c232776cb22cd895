package fusefs

import (
	"encoding/binary"
	"runtime/debug"
	"strings"
	"syscall"

	"dfs/internal/ids"
	"dfs/namespace"
)

func stack() string { return string(debug.Stack()) }

// inline says whether the answer to a request needs no waiting: neither for the order of operations nor for
// writes that are not delivered yet. A reader thread answers such a request itself (U6).
func (f *filesystem) canServeInline(h header, request []byte) bool {
	contents := true // of the file are looked at
	switch h.opcode {
	case opForget, opBatchForget, opInterrupt, opInit, opPoll, opDestroy:
		return true
	case opLookup:
		// Names with @ may lead into the past, which may have to be waited for.
		if len(request) <= inHeaderSize || request[inHeaderSize] == '@' {
			return false
		}
	case opReadlink, opGetxattr, opListxattr, opOpendir, opReaddir, opReleasedir:
		contents = false
	case opGetattr, opStatx, opRead, opLseek:
	case opReaddirplus:
		if f.cfg.Cache > 0 { // then it tells of files, and somebody may be writing to them
			return false
		}
		contents = false
	case opOpen:
		if len(request) < inHeaderSize+4 || binary.NativeEndian.Uint32(request[inHeaderSize:])&syscall.O_TRUNC != 0 {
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
		return false // who asks for attributes may have to wait
	}
	n := f.nodes.find(h.node)
	if n == nil || !n.live() || contents && !n.file().writes.idle() || !f.stateReady(h, request, n.ino, contents) {
		return false
	}
	if h.opcode == opGetattr || h.opcode == opStatx {
		// Asked last: what NowReady vouches for is noted. The kernel may have to be told to forget pages first.
		return !f.pages.isStale(n)
	}
	return true
}

// settled says that the answer to a request depends on nothing that is under way.
func (f *filesystem) stateReady(h header, request []byte, ino ids.Ino, contents bool) bool {
	if f.store.NowReady() {
		return true
	}
	if !f.store.NowReady(ids.Namespace) {
		return false
	}
	if h.opcode == opLookup { // what it leads to is told as well
		name := string(request[inHeaderSize : len(request)-1])
		found, _, err := namespace.Lookup(f.store.Applied(ids.Namespace), ino, name)
		if err != nil {
			return !strings.Contains(name, "@") && name != "." && name != ".."
		}
		ino = found
	}
	return !contents || f.store.NowReady(f.store.DataShard(ino))
}

// untouched says that nothing was written through the handle of a FLUSH or RELEASE since its last close mark, and that
// nobody has locks of the file.
func (f *filesystem) isCleanHandle(request []byte) bool {
	if len(request) < inHeaderSize+8 {
		return false
	}
	h := f.handles.get(binary.NativeEndian.Uint64(request[inHeaderSize:]))
	return h != nil && h.progress() == runNone && h.n.file().lockOwners.count.Load() == 0
}
