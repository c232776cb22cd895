package fusefs

import (
	"math"
	"unique"

	"dfs/internal/fs/history"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/internal/linux/mountpoint"
)

// upgradeState is the state that a Server passes to its successor in a live upgrade: the node IDs
// and handles that the kernel holds, and the outstanding obligations to it. The successor reads
// everything else from the Store.
type upgradeState struct {
	mount     mountpoint.Mount
	handshake initHandshake
	requests  [][]byte // postponed, without a reply so far

	nextNode nodeID
	nodes    []savedNode // if an inode has several nodes, the newest is last
	released []ids.Ino

	nextHandle uint64
	handles    []savedHandle
	lockOwners []savedLockOwner
	tickets    uint64

	pins    history.SavedPins
	stale   []ids.Ino // files that may have stale cached pages
	changed []ids.Ino // the notifier's pending attribute invalidations
	names   []savedName
}

type savedNode struct {
	nodeKey
	id          nodeID
	lookups     uint64
	dentry      dentry
	newest      bool // the node is in nodeTable.live
	quota       uint64
	size        int64 // kernelCacheState.minSize
	wasLocked   bool  // lockOwners.used
	writeErrors writeErrors
}

type savedHandle struct {
	number                   uint64
	node                     nodeID
	flags                    uint32
	direct, appendOnly, maps bool
	failed                   errs.Kind
	synced                   uint64
	run                      runState
	locked                   []uint64
	dir                      *savedStream
}

type savedStream struct {
	dots  [2]uint64
	at    hlc.Timestamp
	next  uint64
	last  string
	marks []string
}

// savedLockOwner is an owner that may hold locks on a file, with the handle of its latest lock
// request.
type savedLockOwner struct {
	node          nodeID
	owner, handle uint64
}

type savedName struct {
	entryKey
	moved bool
}

// HandoverFormat is the version of Handover.State. Increment it on any change to that encoding, to
// Server.options, or to what the kernel may cache. A Server takes over only from a Server with the
// same version.
const HandoverFormat = 2

// maxSavedLen bounds lists and names. The kernel sets no limit, but the decoder also checks each
// length against the size of its input.
const maxSavedLen = math.MaxInt32

func appendAll[T any](b []byte, list []T, one func(b []byte, v T) []byte) []byte {
	b = codec.AppendUvarints(b, uint64(len(list)))
	for _, v := range list {
		b = one(b, v)
	}
	return b
}

func (c *upgradeState) encode() []byte {
	b := codec.AppendUvarints(make([]byte, 0, 4096+64*len(c.nodes)), HandoverFormat)
	for _, text := range []string{c.mount.Path, c.mount.Type, c.mount.Source, c.mount.ID} {
		b = codec.AppendBytes(b, text)
	}
	b = codec.AppendBytes(codec.AppendBytes(b, c.handshake.request), c.handshake.reply)
	b = appendAll(b, c.requests, codec.AppendBytes[[]byte])
	b = codec.AppendUvarints(b, uint64(c.nextNode))
	b = appendAll(b, c.nodes, func(b []byte, n savedNode) []byte {
		b = codec.AppendUvarints(b, uint64(n.kind), uint64(n.ino), uint64(n.at), uint64(n.parent))
		b = codec.AppendBytes(b, n.name)
		if n.kind == history.Historical {
			t := n.tree.Value()
			b = codec.AppendUvarints(b, uint64(t.LiveDir), uint64(t.Top))
			b = codec.AppendBytes(codec.AppendBytes(b, t.Route), t.Snapshot)
		}
		b = codec.AppendUvarints(b, uint64(n.id), n.lookups, n.dentry.parent)
		b = codec.AppendBytes(b, n.dentry.name)
		b = codec.AppendUvarints(b, n.quota, uint64(n.size), n.writeErrors.failures, uint64(n.writeErrors.lastError),
			n.writeErrors.reported)
		return codec.AppendBool(codec.AppendBool(b, n.newest), n.wasLocked)
	})
	b = codec.AppendList(b, c.released)
	b = codec.AppendUvarints(b, c.nextHandle)
	b = appendAll(b, c.handles, appendHandle)
	b = appendAll(b, c.lockOwners, func(b []byte, l savedLockOwner) []byte {
		return codec.AppendUvarints(b, uint64(l.node), l.owner, l.handle)
	})
	b = codec.AppendUvarints(b, c.tickets)
	b = appendAll(b, c.pins.Resolutions, func(b []byte, m history.SavedResolution) []byte {
		b = codec.AppendBytes(codec.AppendUvarints(b, uint64(m.Process), uint64(m.Dir)), m.Name)
		return codec.AppendUvarints(b, uint64(m.Requested), uint64(m.At), uint64(m.Since), uint64(m.Until))
	})
	b = appendAll(b, c.pins.Pins, func(b []byte, p retention.Pin) []byte {
		return codec.AppendList(codec.AppendBool(codec.AppendUvarints(b, uint64(p.At)), p.All), p.Inos)
	})
	b = codec.AppendList(codec.AppendList(b, c.stale), c.changed)
	return appendAll(b, c.names, func(b []byte, n savedName) []byte {
		return codec.AppendBool(codec.AppendBytes(codec.AppendUvarints(b, uint64(n.parent)), n.name), n.moved)
	})
}

func appendHandle(b []byte, h savedHandle) []byte {
	b = codec.AppendUvarints(b, h.number, uint64(h.node), uint64(h.flags))
	for _, flag := range []bool{h.direct, h.appendOnly, h.maps} {
		b = codec.AppendBool(b, flag)
	}
	b = codec.AppendUvarints(b, uint64(h.failed), h.synced, uint64(h.run))
	b = codec.AppendBool(codec.AppendList(b, h.locked), h.dir != nil)
	if d := h.dir; d != nil {
		b = codec.AppendUvarints(b, d.dots[0], d.dots[1], uint64(d.at), d.next)
		b = appendAll(codec.AppendBytes(b, d.last), d.marks, codec.AppendBytes[string])
	}
	return b
}

// upgradeDecoder decodes the output of upgradeState.encode.
type upgradeDecoder struct{ codec.Decoder }

func decodeUpgradeState(b []byte) (c upgradeState, err error) {
	d := upgradeDecoder{codec.NewDecoder(b)}
	if version := d.Uvarint(); version != HandoverFormat {
		return c, errs.New(errs.NotSupported,
			"decode mount state from another version of dfs: format is %d, want %d", version, HandoverFormat)
	}
	for _, text := range []*string{&c.mount.Path, &c.mount.Type, &c.mount.Source, &c.mount.ID} {
		*text = d.String(maxSavedLen)
	}
	c.handshake = initHandshake{request: d.Bytes(smallReply), reply: d.Bytes(smallReply)}
	c.requests = codec.List(d.Count(maxSavedLen), func() []byte { return d.Bytes(maxIO + headRoom) })
	c.nextNode = nodeID(d.Uvarint())
	c.nodes = codec.List(d.Count(maxSavedLen), d.node)
	c.released = d.inos()
	c.nextHandle = d.Uvarint()
	c.handles = codec.List(d.Count(maxSavedLen), d.handle)
	c.lockOwners = codec.List(d.Count(maxSavedLen), func() savedLockOwner {
		return savedLockOwner{nodeID(d.Uvarint()), d.Uvarint(), d.Uvarint()}
	})
	c.tickets = d.Uvarint()
	c.pins.Resolutions = codec.List(d.Count(maxSavedLen), func() history.SavedResolution {
		return history.SavedResolution{
			Process: d.Uint32(), Dir: ids.Ino(d.Uvarint()), Name: d.name(),
			Requested: d.time(), At: d.time(), Since: d.time(), Until: d.time(),
		}
	})
	c.pins.Pins = codec.List(d.Count(maxSavedLen), func() retention.Pin {
		return retention.Pin{At: d.time(), All: d.Bool(), Inos: d.inos()}
	})
	c.stale, c.changed = d.inos(), d.inos()
	c.names = codec.List(d.Count(maxSavedLen), func() savedName {
		return savedName{entryKey{ids.Ino(d.Uvarint()), d.name()}, d.Bool()}
	})
	if !d.Done() {
		return upgradeState{}, errs.New(errs.Corrupt, "decode mount state: malformed data")
	}
	return c, nil
}

func (d *upgradeDecoder) time() hlc.Timestamp { return hlc.Timestamp(d.Uvarint()) }
func (d *upgradeDecoder) name() string        { return d.String(maxSavedLen) }

func (d *upgradeDecoder) inos() []ids.Ino {
	return codec.List(d.Count(maxSavedLen), func() ids.Ino { return ids.Ino(d.Uvarint()) })
}

func (d *upgradeDecoder) node() (n savedNode) {
	kind := d.Byte()
	d.Require(kind <= byte(history.Anchor))
	n.nodeKey = nodeKey{
		kind: history.Kind(kind), ino: ids.Ino(d.Uvarint()), at: d.time(), parent: ids.Ino(d.Uvarint()), name: d.name(),
	}
	if n.kind == history.Historical {
		n.tree = unique.Make(history.Tree{
			LiveDir: ids.Ino(d.Uvarint()), Top: ids.Ino(d.Uvarint()), Route: d.name(), Snapshot: d.name(),
		})
	}
	n.id, n.lookups = nodeID(d.Uvarint()), d.Uvarint()
	n.dentry = dentry{d.Uvarint(), d.name()}
	n.quota, n.size = d.Uvarint(), int64(d.Uvarint())
	n.writeErrors = writeErrors{d.Uvarint(), errs.Kind(d.Uint32()), d.Uvarint()}
	n.newest, n.wasLocked = d.Bool(), d.Bool()
	return n
}

func (d *upgradeDecoder) handle() (h savedHandle) {
	h.number, h.node, h.flags = d.Uvarint(), nodeID(d.Uvarint()), d.Uint32()
	h.direct, h.appendOnly, h.maps = d.Bool(), d.Bool(), d.Bool()
	h.failed, h.synced = errs.Kind(d.Uint32()), d.Uvarint()
	run := d.Byte()
	d.Require(run <= byte(runWrote))
	h.run = runState(run)
	h.locked = codec.List(d.Count(maxSavedLen), d.Uvarint)
	if d.Bool() {
		h.dir = &savedStream{dots: [2]uint64{d.Uvarint(), d.Uvarint()}, at: d.time(), next: d.Uvarint(), last: d.name()}
		h.dir.marks = codec.List(d.Count(maxSavedLen), d.name)
	}
	return h
}
